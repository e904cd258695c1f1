//! Push delivery (RFC 8935).

use std::collections::BTreeMap;

use model::{feed::receipt::Receipt, resource::signals::StreamDelivery, sealed::associated};
use provider_sdk::http::OutboundHttpClient;
use workers::channel::{set, set::PushResponse, webhook::DeliveryError};

use super::{SignalContent, SignalRecipient};
use crate::keys::{KeyError, Keyring};

/// Posts the tokens for `content` whose types the receiver has requested. The message counts as received if one token
/// is accepted. `responses` holds the results of earlier attempts by `jti`, so that only tokens without one are resent.
pub(in super::super) async fn push_tokens(
    keys: &Keyring,
    http: &OutboundHttpClient,
    to: SignalRecipient<'_>,
    content: &SignalContent<'_>,
    checkpoint: String,
    responses: &mut BTreeMap<String, PushResponse>,
) -> Result<Receipt, DeliveryError> {
    let StreamDelivery::Push { url, authorization } = &to.stream.settings.delivery else {
        return Err(DeliveryError::new("its receiver asks by itself now".to_owned()));
    };
    let key_error = |error: KeyError| DeliveryError::new(error.to_string());
    let (consumer, associated_data) = (&to.row.name, associated::stream(&to.row.name));
    let secret = authorization.as_ref().map(|sealed| keys.open(to.state, sealed, &associated_data));
    let secret = secret.transpose().map_err(key_error)?;
    for head in [content.primary_token(to), content.companion_token(to)].into_iter().flatten() {
        if responses.contains_key(&head.jti) {
            continue;
        }
        let token = content.sign(&head, keys, to).map_err(key_error)?;
        let response = set::post(http, url, secret.as_ref(), token, checkpoint.clone()).await?;
        match &response {
            PushResponse::Accepted(status) if status.as_u16() == 202 => {}
            PushResponse::Accepted(status) => {
                tracing::debug!(%consumer, status = status.as_u16(), "a receiver accepted an event with a status other than 202");
            }
            PushResponse::Rejected(why) => {
                tracing::warn!(%consumer, message = head.jti, why, "a receiver rejected an event");
            }
        }
        responses.insert(head.jti, response);
    }
    let mut receipt = Receipt::Received;
    for response in responses.values() {
        match response {
            PushResponse::Accepted(_) => return Ok(Receipt::Received),
            PushResponse::Rejected(detail) => receipt = Receipt::Failed { detail: detail.clone() },
        }
    }
    Ok(receipt)
}
