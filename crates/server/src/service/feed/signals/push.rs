//! Push delivery (RFC 8935).

use std::collections::BTreeMap;

use model::{feed::receipt::Receipt, resource::signals::Delivery, sealed::associated};
use provider_sdk::http::Http;
use workers::channel::{set, set::Answer, webhook::DeliveryError};

use super::{Recipient, SignalContent};
use crate::keys::{KeyError, Keyring};

/// Posts the tokens for `news`, as far as the receiver has asked for their types. It is received if one of them is taken. `answers`
/// keeps those of earlier attempts by `jti`, so that only what is unanswered is repeated.
pub(in super::super) async fn push(
    keys: &Keyring,
    http: &Http,
    to: Recipient<'_>,
    news: &SignalContent<'_>,
    checkpoint: String,
    answers: &mut BTreeMap<String, Answer>,
) -> Result<Receipt, DeliveryError> {
    let Delivery::Push { url, authorization } = &to.stream.settings.delivery else {
        return Err(DeliveryError::new("its receiver asks by itself now".to_owned()));
    };
    let unsent = |error: KeyError| DeliveryError::new(error.to_string());
    let (consumer, place) = (&to.row.name, associated::stream(&to.row.name));
    let secret = authorization.as_ref().map(|sealed| keys.open(to.state, sealed, &place));
    let secret = secret.transpose().map_err(unsent)?;
    for head in [news.token(to), news.companion(to)].into_iter().flatten() {
        if answers.contains_key(&head.jti) {
            continue;
        }
        let token = news.sign(&head, keys, to).map_err(unsent)?;
        let answer = set::post(http, url, secret.as_ref(), token, checkpoint.clone()).await?;
        match &answer {
            Answer::Taken(status) if status.as_u16() == 202 => {}
            Answer::Taken(status) => {
                tracing::debug!(%consumer, status = status.as_u16(), "a receiver takes events, and should say 202");
            }
            Answer::Refused(why) => {
                tracing::warn!(%consumer, message = head.jti, why, "a receiver rejected an event");
            }
        }
        answers.insert(head.jti, answer);
    }
    let mut receipt = Receipt::Received;
    for answer in answers.values() {
        match answer {
            Answer::Taken(_) => return Ok(Receipt::Received),
            Answer::Refused(detail) => receipt = Receipt::Failed { detail: detail.clone() },
        }
    }
    Ok(receipt)
}
