//! `revolve gate check`: what a gate would do with its configuration, without listening.

use api::v1;
use gate::config::{Callers, Config, Listener, LoginSource};
use serde_json::json;

use crate::{
    app::App,
    exit::{CommandError, Exit, Outcome},
};

pub async fn run(app: &App, config: &Config, offline: bool) -> Outcome {
    gate::config::find_programs(&config.listeners).map_err(|problem| CommandError::usage(problem, ""))?;
    let client = app.client()?;
    let listeners = || config.listeners.iter().map(|(listener, _)| listener);
    let mut consumer = None;
    if !offline {
        let credentials: Vec<String> =
            listeners().filter_map(Listener::credential).map(str::to_owned).collect();
        let request = v1::ReviewRequest { credentials: credentials.clone(), ..Default::default() };
        let review = client.review(request).await.map_err(super::of_cluster)?;
        if let Some(name) =
            credentials.iter().find(|name| review.credentials.iter().all(|it| it.name != **name))
        {
            return Err(CommandError::refused(
                format!(
                    "credential `{name}` does not exist, or consumer `{}` does not subscribe to it",
                    review.gate
                ),
                "add it to the consumer's `subscription`",
            ));
        }
        consumer = Some(review.gate);
    }
    let (mut text, mut rows) = (String::new(), Vec::new());
    for (listener, protocol) in &config.listeners {
        let (name, protocol, login, callers) =
            (&listener.name, protocol.name(), login(listener), callers(listener));
        let place =
            listener.listen.map_or_else(|| "standard input".to_owned(), |address| address.to_string());
        text.push_str(&format!("{name}: {protocol} on {place}, for {callers}, with {login}\n"));
        rows.push(json!({
            "name": name, "protocol": protocol, "listen": listener.listen, "callers": callers, "login": login,
        }));
    }
    text.push_str(&match &consumer {
        Some(name) => format!("The cluster takes the gate as consumer `{name}`.\n"),
        None => "The cluster was not asked.\n".to_owned(),
    });
    if consumer.is_some() && listeners().any(|it| matches!(it.callers, Callers::Proven { .. })) {
        text.push_str(
            "Not checked: `lease` and `identities` of the listeners. A mistake shows when a caller comes.\n",
        );
    }
    app.output.text(&json!({ "consumer": consumer, "listeners": rows }), &text)?;
    Ok(Exit::Done)
}

fn login(listener: &Listener) -> String {
    match &listener.login {
        LoginSource::None => "no login".to_owned(),
        LoginSource::Credential(name) => format!("credential {name}"),
        LoginSource::Lease { target, role } => format!("leases of {target}/{role}"),
    }
}

fn callers(listener: &Listener) -> String {
    match &listener.callers {
        Callers::Password { .. } => "a fixed password".to_owned(),
        Callers::Proven { identities } if identities.is_empty() => {
            "the identities of the template".to_owned()
        }
        Callers::Proven { identities } => identities.join(", "),
    }
}
