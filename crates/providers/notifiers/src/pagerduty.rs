//! PagerDuty Events API v2: triggers one alert per finding and resolves it with the finding.

use async_trait::async_trait;
use provider_sdk::{
    Fault, Material,
    http::{Http, check_url},
    notify::{Message, Note, NotifierKind, Params as Given, text::cut},
    params::{Description, Form, Param, ParamError, Params},
};
use serde_json::{Value, json};
use sha2::{Digest as _, Sha256};

use crate::{REQUEST_TIMEOUT, post};

/// Maximum length of PagerDuty's `dedup_key`. Other short fields are truncated to it too.
const LONGEST_KEY: usize = 255;

static DESCRIPTION: Description = Description {
    name: "pagerduty",
    about: "PagerDuty alerts, resolved when their finding is",
    params: &[
        Param::default(
            "url",
            Form::Text,
            "https://events.pagerduty.com/v2/enqueue",
            "where events are sent; `https://events.eu.pagerduty.com/v2/enqueue` in the EU",
        ),
        Param::default(
            "severity",
            Form::OneOf(&["critical", "error", "warning", "info"]),
            "error",
            "PagerDuty severity of every alert",
        )
        .harmless(),
    ],
    access: &[Param::required("routing_key", Form::Text, "the integration key of the service")],
    is_open: false,
};

pub struct PagerDuty;

struct Settings<'a> {
    url: &'a str,
    severity: &'a str,
}

impl<'a> Settings<'a> {
    fn parse(given: &'a Given) -> Result<Self, ParamError> {
        let params = Params::read(given, &DESCRIPTION)?;
        let url = params.required("url")?;
        check_url(url).map_err(|reason| ParamError::invalid("url", reason))?;
        Ok(Self { url, severity: params.word("severity")?.unwrap_or_default() })
    }
}

#[async_trait]
impl NotifierKind for PagerDuty {
    fn description(&self) -> &'static Description {
        &DESCRIPTION
    }

    fn check(&self, params: &Given) -> Result<(), ParamError> {
        Settings::parse(params).map(drop)
    }

    fn tells_end(&self) -> bool {
        true
    }

    fn takes(&self, _: &Message) -> usize {
        1
    }

    async fn send(&self, params: &Given, access: &Material, message: &Message) -> Result<String, Fault> {
        let settings = Settings::parse(params).map_err(|error| Fault::permanent(error.to_string()))?;
        let (http, key) = (Http::new(None, REQUEST_TIMEOUT)?, access.get("routing_key").trim());
        let mut response = String::new();
        for mut event in events(message, settings.severity) {
            event["routing_key"] = key.into();
            response = post(&http, settings.url, &event, &[]).await?;
        }
        Ok(response)
    }
}

/// Builds the events in order, without the routing key.
pub(super) fn events(message: &Message, severity: &str) -> Vec<Value> {
    let link = message.link.as_ref().map(|link| json!({ "href": link, "text": "All findings" }));
    let trigger = |note: &Note| {
        let mut facts: serde_json::Map<String, Value> =
            note.facts().into_iter().map(|(name, value)| (name.to_owned(), value.into())).collect();
        facts.insert("cause".to_owned(), cut(&note.cause, LONGEST_KEY).into());
        json!({
            "event_action": "trigger",
            "dedup_key": dedup_key(message, &note.key),
            "client": "Revolve",
            "links": link.as_slice(),
            "payload": {
                "summary": note.line(),
                "source": cut(&format!("revolve {}", note.object), LONGEST_KEY),
                "severity": severity,
                "class": note.event,
                "custom_details": facts,
            },
        })
    };
    let resolve = |key: &String| json!({ "event_action": "resolve", "dedup_key": dedup_key(message, key) });
    message.notes.iter().map(trigger).chain(message.over.iter().map(resolve)).collect()
}

fn dedup_key(message: &Message, key: &str) -> String {
    let whole = format!("revolve {} {key}", message.cluster);
    if whole.len() <= LONGEST_KEY { whole } else { format!("revolve {}", hex::encode(Sha256::digest(whole))) }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn an_alert_is_resolved_under_the_key_that_it_was_raised_with() {
        let message = Message::test(&"ops".parse().unwrap(), "c1".into(), model::time::Time(7));
        let [raised, resolved] = &events(&message, "info")[..] else { panic!("two events") };
        assert_eq!(
            (&raised["event_action"], &resolved["event_action"]),
            (&json!("trigger"), &json!("resolve"))
        );
        assert_eq!(raised["dedup_key"], resolved["dedup_key"]);
        assert_eq!(raised["payload"]["severity"], "info");
        assert_eq!(raised["payload"]["custom_details"]["severity"], "notice");
        assert_eq!(raised["payload"]["custom_details"]["cause"], "test");
        let other = Message::test(&"ops".parse().unwrap(), "c2".into(), model::time::Time(7));
        assert_ne!(events(&other, "info")[0]["dedup_key"], raised["dedup_key"], "of another cluster");
    }
}
