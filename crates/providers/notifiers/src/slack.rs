//! Posts notifications to a Slack incoming webhook. Its URL is the secret.

use async_trait::async_trait;
use provider_sdk::{
    Fault, Material,
    http::Http,
    notify::{Message, NotifierKind, Params as Given},
    params::{AccessError, Description, Form, Param, ParamError, Params},
};
use serde_json::{Value, json};

use crate::{REQUEST_TIMEOUT, check_secret_url, fit, post};

/// Slack allows 3,000 characters per text. With this limit, a note with three such texts still fits into a message.
const LONGEST_TEXT: usize = 1_500;
/// Slack responds with `msg_blocks_too_long` above about 13,000 characters.
const LONGEST: usize = 12_000;

static DESCRIPTION: Description = Description {
    name: "slack",
    about: "a Slack channel, through an incoming webhook",
    params: &[],
    access: &[Param::required("url", Form::Text, "URL of the incoming webhook")],
    is_open: false,
};

pub struct Slack;

#[async_trait]
impl NotifierKind for Slack {
    fn description(&self) -> &'static Description {
        &DESCRIPTION
    }

    fn check(&self, params: &Given) -> Result<(), ParamError> {
        Params::read(params, &DESCRIPTION).map(drop)
    }

    fn check_access(&self, access: &Material) -> Result<(), AccessError> {
        check_secret_url(access)
    }

    async fn send(&self, _: &Given, access: &Material, message: &Message) -> Result<String, Fault> {
        post(&Http::new(None, REQUEST_TIMEOUT)?, access.get("url").trim(), &body(message), &[]).await
    }
}

/// Puts user text in escaped plain-text blocks, so that Slack reads no markup in it.
pub(super) fn body(message: &Message) -> Value {
    fit::most(message, LONGEST, |shown| {
        let mut blocks = Vec::new();
        for note in &message.notes[..shown] {
            blocks.push(json!({ "type": "section", "text": plain(&note.line()) }));
            let facts = note.facts().into_iter().map(|(name, value)| plain(&format!("{name}: {value}")));
            blocks.push(json!({ "type": "context", "elements": facts.collect::<Vec<_>>() }));
        }
        if let Some(rest) = message.rest(shown) {
            let text = message.link.as_deref().map_or_else(|| plain(&rest), |link| linked(&rest, link));
            blocks.push(json!({ "type": "section", "text": text }));
        }
        json!({ "text": escaped(&format!("Revolve: {}", message.subject())), "blocks": blocks })
    })
}

fn plain(text: &str) -> Value {
    json!({ "type": "plain_text", "emoji": false, "text": escaped(text) })
}

fn linked(text: &str, link: &str) -> Value {
    json!({ "type": "mrkdwn", "text": format!("<{}|{text}>", escaped(&link.replace('|', "%7C"))) })
}

/// Escapes the three characters that Slack uses for markup such as `<!channel>`, and truncates the text.
fn escaped(text: &str) -> String {
    provider_sdk::notify::text::cut_escaped(text, LONGEST_TEXT, |c| match c {
        '&' => Some("&amp;"),
        '<' => Some("&lt;"),
        '>' => Some("&gt;"),
        _ => None,
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn user_text_cannot_mention_a_channel() {
        let mut message = Message::test(&"ops".parse().unwrap(), "c".into(), model::time::Time(0));
        message.notes[0].text = "<!channel> *now* & <https://evil|here>".into();
        let body = body(&message);
        assert_eq!(body["text"], "Revolve: &lt;!channel&gt; *now* &amp; &lt;https://evil|here&gt;");
        assert_eq!(body["blocks"][0]["text"]["type"], "plain_text");
        assert!(!body.to_string().contains('<'));
    }

    #[test]
    fn a_long_message_stays_within_the_block_limit() {
        let mut message = Message::test(&"ops".parse().unwrap(), "c".into(), model::time::Time(0));
        message.notes[0].owners = vec!["somebody".into(); 90];
        message.notes = vec![message.notes[0].clone(); 200];
        let body = body(&message);
        assert!(body["blocks"].as_array().unwrap().len() <= 50);
        assert!(body.to_string().contains("and 180 others: revolve status"));
        assert!(body.to_string().contains("and 87 others"));
    }
}
