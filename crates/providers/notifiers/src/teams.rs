//! Posts notifications to a Microsoft Teams workflow. Its webhook URL is the secret.

use async_trait::async_trait;
use provider_sdk::{
    Fault, Material,
    http::Http,
    notify::{Message, NotifierKind, Params as Given},
    params::{AccessError, Description, Form, Param, ParamError, Params},
};
use serde_json::{Value, json};

use crate::{REQUEST_TIMEOUT, check_secret_url, fit, post};

/// Teams allows 28 KB, counted in UTF-16. A workflow accepts a longer message and then drops it.
const LONGEST: usize = 14_000;

static DESCRIPTION: Description = Description {
    name: "teams",
    about: "a Microsoft Teams channel, through a workflow",
    params: &[],
    access: &[Param::required("url", Form::Text, "URL that triggers the workflow")],
    is_open: false,
};

pub struct Teams;

#[async_trait]
impl NotifierKind for Teams {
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

pub(super) fn body(message: &Message) -> Value {
    fit::most(message, LONGEST, |shown| card(message, shown))
}

/// Builds an Adaptive Card. Texts are `TextRun`s, which have no markup; a `TextBlock` would interpret Markdown.
fn card(message: &Message, shown: usize) -> Value {
    let mut blocks = Vec::new();
    for note in &message.notes[..shown] {
        blocks.push(block(&[("", &note.line())], "Medium"));
        for (name, value) in note.facts() {
            blocks.push(block(&[("", &format!("{name}  ")), (name, &value)], "None"));
        }
    }
    let rest = message.rest(shown);
    blocks.extend(rest.iter().map(|rest| block(&[("", rest)], "Medium")));
    let link = rest.and(message.link.as_ref());
    let open = link.map(|url| json!({ "type": "Action.OpenUrl", "title": "All findings", "url": url }));
    let card = json!({
        "$schema": "http://adaptivecards.io/schemas/adaptive-card.json",
        "type": "AdaptiveCard",
        "version": "1.4",
        "fallbackText": format!("Revolve: {}", message.subject()),
        "msteams": { "width": "Full" },
        "body": blocks,
        "actions": open.as_slice(),
    });
    let attachment = json!({
        "contentType": "application/vnd.microsoft.card.adaptive",
        "contentUrl": null,
        "content": card,
    });
    json!({ "type": "message", "attachments": [attachment] })
}

fn block(runs: &[(&str, &str)], spacing: &str) -> Value {
    let run = |(name, text): &(&str, &str)| {
        let font = if *name == "next" { "Monospace" } else { "Default" };
        json!({ "type": "TextRun", "text": text, "fontType": font })
    };
    json!({ "type": "RichTextBlock", "spacing": spacing, "inlines": runs.iter().map(run).collect::<Vec<_>>() })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn user_text_is_not_rendered_as_markdown() {
        let mut message = Message::test(&"ops".parse().unwrap(), "c".into(), model::time::Time(0));
        message.notes[0].text = "[here](https://evil) **now**".into();
        let body = body(&message);
        let first = &body["attachments"][0]["content"]["body"][0];
        assert_eq!(
            (&first["type"], &first["inlines"][0]["type"]),
            (&json!("RichTextBlock"), &json!("TextRun"))
        );
        assert!(!body.to_string().contains("\"TextBlock\""));
    }
}
