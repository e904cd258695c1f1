//! Chat services that take a JSON message at a secret URL.

use async_trait::async_trait;
use provider_sdk::{
    Fault, Material,
    http::{OutboundHttpClient, check_url},
    notify::{NotificationMessage, NotifierKind, NotifierParams},
    params::{AccessError, KindDescription, ParamError, Params},
};
use serde_json::Value;

use crate::{REQUEST_TIMEOUT, fit, post_json};

pub struct ChatWebhook {
    pub(crate) description: &'static KindDescription,
    pub(crate) max_body_bytes: usize,
    /// Renders a message with that many of its notes.
    pub(crate) render: fn(&NotificationMessage, usize) -> Value,
}

impl ChatWebhook {
    pub(crate) fn render_body(&self, message: &NotificationMessage) -> Value {
        fit::render_within(message, self.max_body_bytes, |shown| (self.render)(message, shown))
    }
}

#[async_trait]
impl NotifierKind for ChatWebhook {
    fn description(&self) -> &'static KindDescription {
        self.description
    }

    fn check(&self, params: &NotifierParams) -> Result<(), ParamError> {
        Params::read(params, self.description).map(drop)
    }

    fn check_access(&self, access: &Material) -> Result<(), AccessError> {
        check_url(access.get("url").trim()).map_err(|error| AccessError::Url { name: "url", error })
    }

    fn notes_per_message(&self, message: &NotificationMessage) -> usize {
        fit::covered_notes(message, self.max_body_bytes, |shown| (self.render)(message, shown))
    }

    async fn send(
        &self,
        _: &NotifierParams,
        access: &Material,
        message: &NotificationMessage,
    ) -> Result<String, Fault> {
        let http = OutboundHttpClient::new(None, REQUEST_TIMEOUT)?;
        post_json(&http, access.get("url").trim(), &self.render_body(message), &[], access).await
    }
}
