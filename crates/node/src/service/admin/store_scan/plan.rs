//! Finds out whether Revolve could rotate a stored login, and with which strategy.

use std::sync::Arc;

use api::v1;
use model::{
    State,
    level::Level,
    name::CredentialName,
    resource::{credential::Strategy, target::Target},
};
use provider_sdk::{Fault, IssueSeverity, Login, Password, ValueOrigin, bundle::Bundle, target::kind_of};
use workers::task::{LoginProbeRequest, TargetCheck};

use super::{
    StoreScan,
    login::{LoginError, OpenedLogin, TIMEOUT, problem},
};
use crate::{error::CallError, service::admin::apply::describe_issue};

pub(super) async fn check(
    scan: Arc<StoreScan>,
    wanted: v1::StoredLogin,
    options: v1::CheckStoredLoginsRequest,
) -> Result<v1::CheckStoredLoginsResponse, CallError> {
    let mut response = v1::CheckStoredLoginsResponse::default();
    match fill_response(&scan, &wanted, &options, &mut response).await {
        Ok(()) => {}
        Err(LoginError::Problem(message)) => response.problems.push(message),
        Err(LoginError::Call(error)) => return Err(error),
    }
    Ok(response)
}

async fn fill_response(
    scan: &StoreScan,
    wanted: &v1::StoredLogin,
    options: &v1::CheckStoredLoginsRequest,
    response: &mut v1::CheckStoredLoginsResponse,
) -> Result<(), LoginError> {
    let state = scan.call.local_state();
    let target = wanted.target.parse().ok().and_then(|name| state.targets().get(&name));
    let target = target.ok_or_else(|| problem(format!("there is no target `{}`", wanted.target)))?;
    if let Some(credential) = state.credential_of_user(target, &wanted.username) {
        response.managed_by = credential.to_string();
        let is_stray =
            |path: &&String| state.credential_in_store(&scan.placement.store.name, path) != Some(credential);
        let copies: Vec<&str> = wanted.paths.iter().filter(is_stray).map(String::as_str).collect();
        if !copies.is_empty() && state.level() >= Level::SIXTH {
            scan.report_copies(credential, &copies).await?;
        }
        response.problems.extend(copies.iter().map(|path| {
            format!("credential `{credential}` rotates this user, but does not write `{path}`: add it to its `stores`")
        }));
        return Ok(());
    }
    let is_admin = |other: &Target| {
        other.params.get("admin_user") == Some(&wanted.username) && other.server_key() == target.server_key()
    };
    if state.targets().values().any(is_admin) {
        return Err(problem("Revolve itself logs in as this user: see `revolve help own-logins`"));
    }
    let opened = OpenedLogin::read(scan, &state, wanted).await?;
    let refusal = opened.find_refusal(scan, options.max_failed_logins).await?;
    response.works = Some(refusal.is_none());
    if let Some(reason) = refusal {
        return Err(problem(reason));
    }
    // Check this before `placements`, to which the keys that another credential writes would look like unrelated ones.
    for path in &wanted.paths {
        if let Some(other) = state.credential_in_store(&scan.placement.store.name, path) {
            return Err(problem(format!(
                "secret `{path}` belongs to credential `{other}`, and can have only one: move this login to its own secret"
            )));
        }
    }
    let (stores, strategy) = (opened.placements(scan)?, choose_strategy(&opened, &options.strategy)?);
    if let Strategy::AlternatingUsers { usernames: [_, second] } = &strategy {
        check_second_user(scan, &state, &opened, second, options.reuse_second_users).await?;
    }
    let check = TargetCheck {
        strategy: Some(strategy.clone()),
        login: Some(identify_login(scan, &opened, &strategy).await?),
        ..opened.check.clone()
    };
    for issue in workers::check(check, Arc::clone(&scan.call.context.tools), TIMEOUT).await? {
        let list = if issue.severity == IssueSeverity::Notice {
            &mut response.notes
        } else {
            &mut response.problems
        };
        list.push(describe_issue(&issue));
    }
    check_writable(scan, &opened, &stores, &strategy).await?;
    response.plan = Some(v1::Credential {
        target: wanted.target.clone(),
        strategy: strategy.as_str().to_owned(),
        usernames: strategy.usernames().into_iter().map(str::to_owned).collect(),
        stores,
        database: opened.database,
        ..Default::default()
    });
    Ok(())
}

/// Names an issued key by its id, as an adoption does. The target needs that to show the key's rights.
async fn identify_login(
    scan: &StoreScan,
    opened: &OpenedLogin,
    strategy: &Strategy,
) -> Result<Login, LoginError> {
    if let Some(key) = &opened.key_pair {
        return Ok(key.login.clone());
    }
    let TargetCheck { target, access, .. } = opened.check.clone();
    if target.is_manual() || kind_of(&target)?.capabilities(&target).origin != ValueOrigin::Issued {
        return Ok(opened.login.clone());
    }
    let request = LoginProbeRequest { target, access, login: opened.login.clone() };
    let tools = Arc::clone(&scan.call.context.tools);
    let key = workers::steps::find_adopted_key(request, strategy.clone(), tools, TIMEOUT)
        .await
        .map_err(problem)?
        .key;
    Ok(Login::new(key.id, opened.login.material.clone()))
}

/// Prefers `overlapping`, which needs no second user. `single-user` interrupts readers, so it must be requested.
fn choose_strategy(opened: &OpenedLogin, requested: &str) -> Result<Strategy, LoginError> {
    let (target, user) = (&opened.check.target, &opened.login.principal);
    let kind = kind_of(target)?;
    let logins = || opened.copies.iter().flat_map(|copy| &copy.logins);
    if kind.capabilities(target).origin == ValueOrigin::Issued
        && opened.key_pair.is_none()
        && logins().any(|login| login.username.is_some())
    {
        return Err(problem(
            "a rotation would replace the user name with the id of a key: declare the credential in YAML",
        ));
    }
    let overlapping = Strategy::Overlapping { username: user.clone() };
    let strategy = match requested {
        "single-user" => Strategy::SingleUser { username: user.clone() },
        "overlapping" => overlapping,
        "" if kind.check_strategy(target, &overlapping).is_ok() => overlapping,
        "" | "alternating-users" => {
            let advice = "choose the strategy `single-user`, which interrupts its readers";
            if logins().any(|login| login.has_fixed_user) {
                return Err(problem(format!(
                    "its readers would not follow a change of the user name: {advice}"
                )));
            }
            if kind.adoptable().is_some_and(|kind| kind.conventions().superuser == user) {
                return Err(problem(format!("alternating would disable the server's superuser: {advice}")));
            }
            Strategy::AlternatingUsers { usernames: [user.clone(), format!("{user}_b")] }
        }
        _ => return Err(problem(format!("the strategy must be one of {}", Strategy::NAMES.join(", ")))),
    };
    kind.check_strategy(target, &strategy).map_err(problem)?;
    Ok(strategy)
}

/// The first rotation sets the second user's password, which would lock out another application of that name.
async fn check_second_user(
    scan: &StoreScan,
    state: &State,
    opened: &OpenedLogin,
    second: &str,
    may_exist: bool,
) -> Result<(), LoginError> {
    if let Some(credential) = state.credential_of_user(&opened.check.target, second) {
        return Err(problem(format!("the second user `{second}` belongs to credential `{credential}`")));
    }
    if may_exist {
        return Ok(());
    }
    let advice = format!("if no application uses `{second}`, add `--reuse-second-users`");
    let logins =
        workers::list_logins(opened.check.clone(), Arc::clone(&scan.call.context.tools), TIMEOUT).await;
    if logins.map_err(|fault| fault.with_advice(&advice))?.iter().any(|name| name == second) {
        return Err(problem(format!("the second user can already log in; {advice}")));
    }
    Ok(())
}

/// Checks that each secret can take the next login, and that the store would accept it.
async fn check_writable(
    scan: &StoreScan,
    opened: &OpenedLogin,
    placements: &[v1::Placement],
    strategy: &Strategy,
) -> Result<(), LoginError> {
    let target = &opened.check.target;
    let name: CredentialName = "new-credential".parse().expect("the name is valid");
    // Use a new password, because Kubernetes reports a conflict with another field manager only for a value that changes.
    let login = Login::new(
        strategy.next_username(Some(&opened.login.principal)),
        Password::generate(&target.secrets),
    );
    let login = opened.key_pair.as_ref().map_or(&login, |key| &key.login);
    let sample = Bundle::new(&name, 1, target, login).map_err(problem)?;
    for (copy, v1::Placement { path, keys, .. }) in opened.copies.iter().zip(placements) {
        let with_path = |fault: Fault| fault.with_context(&format!("secret `{path}`"));
        sample.with_keys(keys).map_err(problem)?.merge_into(Some(&copy.data)).map_err(with_path)?;
        let placement = workers::placement::StorePlacement { keys: keys.clone(), ..scan.placement.clone() };
        scan.call.context.tools.store(&placement).await?.check(path, &sample).await.map_err(with_path)?;
    }
    Ok(())
}
