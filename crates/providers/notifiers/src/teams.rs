//! Posts notifications to a Microsoft Teams workflow. Its webhook URL is the secret.

use async_trait::async_trait;
use provider_sdk::{
    Fault, Material,
    http::OutboundHttpClient,
    notify::{NotificationMessage, NotifierKind, NotifierParams},
    params::{AccessError, KindDescription, Param, ParamError, ParamType, Params},
};
use serde_json::{Value, json};

use crate::{REQUEST_TIMEOUT, check_secret_url, fit, post_json};

/// Teams allows 28 KB, counted in UTF-16. A workflow accepts a longer message and then drops it.
const MAX_BODY_BYTES: usize = 14_000;

static DESCRIPTION: KindDescription = KindDescription {
    name: "teams",
    about: "a Microsoft Teams channel, through a workflow",
    params: &[],
    access: &[Param::required("url", ParamType::Text, "URL that triggers the workflow")],
    is_open: false,
};

pub struct Teams;

#[async_trait]
impl NotifierKind for Teams {
    fn description(&self) -> &'static KindDescription {
        &DESCRIPTION
    }

    fn check(&self, params: &NotifierParams) -> Result<(), ParamError> {
        Params::read(params, &DESCRIPTION).map(drop)
    }

    fn check_access(&self, access: &Material) -> Result<(), AccessError> {
        check_secret_url(access)
    }

    fn notes_per_message(&self, message: &NotificationMessage) -> usize {
        fit::covered_notes(message, MAX_BODY_BYTES, |shown| adaptive_card(message, shown))
    }

    async fn send(
        &self,
        _: &NotifierParams,
        access: &Material,
        message: &NotificationMessage,
    ) -> Result<String, Fault> {
        post_json(
            &OutboundHttpClient::new(None, REQUEST_TIMEOUT)?,
            access.get("url").trim(),
            &render_body(message),
            &[],
            access,
        )
        .await
    }
}

pub(super) fn render_body(message: &NotificationMessage) -> Value {
    fit::render_within(message, MAX_BODY_BYTES, |shown| adaptive_card(message, shown))
}

/// Builds an Adaptive Card. Texts are `TextRun`s, which have no markup; a `TextBlock` would interpret Markdown.
fn adaptive_card(message: &NotificationMessage, shown: usize) -> Value {
    let mut blocks = Vec::new();
    for note in &message.notes[..shown] {
        blocks.push(rich_text_block(&[("", &note.summary_line())], "Medium"));
        for (name, value) in note.details() {
            blocks.push(rich_text_block(&[("", &format!("{name}  ")), (name, &value)], "None"));
        }
    }
    let overflow = message.overflow_line(shown);
    blocks.extend(overflow.iter().map(|overflow| rich_text_block(&[("", overflow)], "Medium")));
    let link = overflow.and(message.link.as_ref());
    let open_action =
        link.map(|url| json!({ "type": "Action.OpenUrl", "title": "All findings", "url": url }));
    let card = json!({
        "$schema": "http://adaptivecards.io/schemas/adaptive-card.json",
        "type": "AdaptiveCard",
        "version": "1.4",
        "fallbackText": format!("Revolve: {}", message.subject()),
        "msteams": { "width": "Full" },
        "body": blocks,
        "actions": open_action.as_slice(),
    });
    let attachment = json!({
        "contentType": "application/vnd.microsoft.card.adaptive",
        "contentUrl": null,
        "content": card,
    });
    json!({ "type": "message", "attachments": [attachment] })
}

fn rich_text_block(runs: &[(&str, &str)], spacing: &str) -> Value {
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
        let mut message =
            NotificationMessage::test(&"ops".parse().unwrap(), "c".into(), types::time::Time(0));
        message.notes[0].text = "[here](https://evil) **now**".into();
        let body = render_body(&message);
        let first = &body["attachments"][0]["content"]["body"][0];
        assert_eq!(
            (&first["type"], &first["inlines"][0]["type"]),
            (&json!("RichTextBlock"), &json!("TextRun"))
        );
        assert!(!body.to_string().contains("\"TextBlock\""));
    }
}
