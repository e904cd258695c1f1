//! Converts response messages to the documents that the HTTP API returns.

use crate::{
    Change, Changes, GrantReference, IssuedToken, Page, RevocationResult, RotationReference, Timestamp,
    grant::PrintedEnvelope, page::HistoryPage,
};
use api::v1;

/// A document that implements either `From<Message>` or `From<&Message>`. The compiler infers `Passing`, which only
/// keeps the two implementations apart.
pub trait FromMessage<Message, Passing> {
    fn from_message(message: Message) -> Self;
}

pub enum ByValue {}
pub enum ByReference {}

impl<Document: From<Message>, Message> FromMessage<Message, ByValue> for Document {
    fn from_message(message: Message) -> Self {
        Self::from(message)
    }
}

impl<Document: for<'a> From<&'a Message>, Message> FromMessage<Message, ByReference> for Document {
    fn from_message(message: Message) -> Self {
        Self::from(&message)
    }
}

pub fn to_document<Document: FromMessage<Message, Passing>, Message, Passing>(message: Message) -> Document {
    Document::from_message(message)
}

/// Converts rows to a page, which is the last one if `next_page_token` is empty.
#[must_use]
pub fn to_page<Document: FromMessage<Message, Passing>, Message, Passing>(
    rows: Vec<Message>,
    next_page_token: String,
) -> Page<Document> {
    let next = Some(next_page_token).filter(|token| !token.is_empty());
    Page { items: rows.into_iter().map(Document::from_message).collect(), next }
}

/// Like [`to_page`], for a list from which old entries are pruned.
#[must_use]
pub fn to_history_page<Document: FromMessage<Message, Passing>, Message, Passing>(
    rows: Vec<Message>,
    next_page_token: String,
    pruned: Option<v1::PrunedHistory>,
) -> HistoryPage<Document> {
    let Page { items, next } = to_page(rows, next_page_token);
    HistoryPage { items, next, pruned: pruned.as_ref().map(Into::into) }
}

impl From<v1::ApplyResponse> for Changes {
    fn from(reply: v1::ApplyResponse) -> Self {
        Self { changes: reply.changes.iter().map(Change::from).collect() }
    }
}

impl From<v1::TriggerScheduleResponse> for RotationReference {
    fn from(reply: v1::TriggerScheduleResponse) -> Self {
        Self { rotation: reply.rotation }
    }
}

impl From<v1::CreateRevocationResponse> for RevocationResult {
    fn from(reply: v1::CreateRevocationResponse) -> Self {
        Self { id: reply.id, revisions: reply.revisions }
    }
}

impl From<v1::LockIdentityResponse> for RevocationResult {
    fn from(reply: v1::LockIdentityResponse) -> Self {
        Self { id: reply.id, revisions: reply.revisions }
    }
}

impl From<v1::RequestGrantResponse> for GrantReference {
    fn from(reply: v1::RequestGrantResponse) -> Self {
        Self { id: reply.id }
    }
}

impl From<v1::SealEnvelopeResponse> for GrantReference {
    fn from(reply: v1::SealEnvelopeResponse) -> Self {
        Self { id: reply.id }
    }
}

impl From<v1::PrintEnvelopeResponse> for PrintedEnvelope {
    fn from(reply: v1::PrintEnvelopeResponse) -> Self {
        Self { text: reply.text }
    }
}

impl From<v1::CreateJoinTokenResponse> for IssuedToken {
    fn from(reply: v1::CreateJoinTokenResponse) -> Self {
        Self { name: reply.name, token: reply.token.into(), expires: Timestamp(reply.expires_ms) }
    }
}
