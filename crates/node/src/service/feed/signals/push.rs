//! Push delivery (RFC 8935).

use std::collections::BTreeMap;

use model::{feed::receipt::Receipt, resource::signals::Delivery, sealed::associated};
use provider_sdk::http::Http;
use workers::channel::{set, set::Answer, webhook::DeliveryError};

use super::{Recipient, SignalContent};
use crate::keys::{KeyError, Keyring};

/// Posts the tokens for `content` whose types the receiver has requested. The message counts as received if one token
/// is accepted. `responses` holds the results of earlier attempts by `jti`, so that only tokens without one are resent.
pub(in super::super) async fn push(
    keys: &Keyring,
    http: &Http,
    to: Recipient<'_>,
    content: &SignalContent<'_>,
    checkpoint: String,
    responses: &mut BTreeMap<String, Answer>,
) -> Result<Receipt, DeliveryError> {
    let Delivery::Push { url, authorization } = &to.stream.settings.delivery else {
        return Err(DeliveryError::new("its receiver asks by itself now".to_owned()));
    };
    let key_error = |error: KeyError| DeliveryError::new(error.to_string());
    let (consumer, associated_data) = (&to.row.name, associated::stream(&to.row.name));
    let secret = authorization.as_ref().map(|sealed| keys.open(to.state, sealed, &associated_data));
    let secret = secret.transpose().map_err(key_error)?;
    for head in [content.token(to), content.companion(to)].into_iter().flatten() {
        if responses.contains_key(&head.jti) {
            continue;
        }
        let token = content.sign(&head, keys, to).map_err(key_error)?;
        let response = set::post(http, url, secret.as_ref(), token, checkpoint.clone()).await?;
        match &response {
            Answer::Taken(status) if status.as_u16() == 202 => {}
            Answer::Taken(status) => {
                tracing::debug!(%consumer, status = status.as_u16(), "a receiver accepted an event with a status other than 202");
            }
            Answer::Refused(why) => {
                tracing::warn!(%consumer, message = head.jti, why, "a receiver rejected an event");
            }
        }
        responses.insert(head.jti, response);
    }
    let mut receipt = Receipt::Received;
    for response in responses.values() {
        match response {
            Answer::Taken(_) => return Ok(Receipt::Received),
            Answer::Refused(detail) => receipt = Receipt::Failed { detail: detail.clone() },
        }
    }
    Ok(receipt)
}
