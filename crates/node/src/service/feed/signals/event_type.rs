//! Maps feed events to CAEP and RISC event types.

use api::v1::{self, EventKind};
use model::feed::event::ReasonCode;

/// The event types that a receiver can request.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum SignalEventType {
    CredentialChange,
    SessionRevoked,
    CredentialCompromise,
}

impl SignalEventType {
    pub const ALL: [Self; 3] = [Self::CredentialChange, Self::SessionRevoked, Self::CredentialCompromise];

    pub const fn uri(self) -> &'static str {
        match self {
            Self::CredentialChange => "https://schemas.openid.net/secevent/caep/event-type/credential-change",
            Self::SessionRevoked => "https://schemas.openid.net/secevent/caep/event-type/session-revoked",
            Self::CredentialCompromise => {
                "https://schemas.openid.net/secevent/risc/event-type/credential-compromise"
            }
        }
    }

    /// Returns the preferred type among `enabled` that can represent an event.
    pub fn for_event(event: &v1::Event, enabled: &[Self]) -> Option<Self> {
        let candidates: &[Self] = match event.kind() {
            _ if is_key_compromise(event) => {
                &[Self::CredentialChange, Self::SessionRevoked, Self::CredentialCompromise]
            }
            EventKind::CredentialRevoked => &[Self::CredentialChange, Self::SessionRevoked],
            EventKind::GrantEnded => &[Self::SessionRevoked, Self::CredentialChange],
            EventKind::CredentialRotated
            | EventKind::CredentialRestored
            | EventKind::HoldLifted
            | EventKind::Unspecified => &[Self::CredentialChange],
        };
        candidates.iter().copied().find(|kind| enabled.contains(kind))
    }

    /// Whether the event is sent as both a RISC and a CAEP token, because the receiver may support only one of them.
    pub(super) fn needs_companion(event: &v1::Event, enabled: &[Self]) -> bool {
        is_key_compromise(event) && enabled.contains(&Self::CredentialCompromise) && enabled.len() > 1
    }
}

/// Returns the event types that a stream delivers: the supported ones among `requested`, or all if that is empty.
pub fn delivered_event_types(requested: &[String]) -> Vec<SignalEventType> {
    let is_requested =
        |kind: &SignalEventType| requested.is_empty() || requested.iter().any(|uri| uri == kind.uri());
    SignalEventType::ALL.into_iter().filter(is_requested).collect()
}

fn is_key_compromise(event: &v1::Event) -> bool {
    event.kind() == EventKind::CredentialRevoked && event.reason_code == ReasonCode::KeyCompromise.as_str()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_revocation_is_sent_as_a_type_that_the_receiver_requested() {
        let selected_type = |requested: &[SignalEventType], kind: EventKind, reason: ReasonCode| {
            let requested: Vec<String> = requested.iter().map(|kind| kind.uri().to_owned()).collect();
            let event =
                v1::Event { kind: kind.into(), reason_code: reason.as_str().into(), ..Default::default() };
            let enabled = delivered_event_types(&requested);
            (SignalEventType::for_event(&event, &enabled), SignalEventType::needs_companion(&event, &enabled))
        };
        use SignalEventType::{CredentialChange, CredentialCompromise, SessionRevoked};
        let (revoked, compromised, superseded) =
            (EventKind::CredentialRevoked, ReasonCode::KeyCompromise, ReasonCode::Superseded);
        assert_eq!(selected_type(&[], revoked, compromised), (Some(CredentialChange), true));
        assert_eq!(
            selected_type(&[SessionRevoked, CredentialCompromise], revoked, compromised),
            (Some(SessionRevoked), true)
        );
        assert_eq!(selected_type(&[CredentialChange], revoked, compromised), (Some(CredentialChange), false));
        assert_eq!(
            selected_type(&[CredentialCompromise], revoked, compromised),
            (Some(CredentialCompromise), false)
        );
        assert_eq!(selected_type(&[], revoked, superseded), (Some(CredentialChange), false));
        assert_eq!(selected_type(&[SessionRevoked], revoked, superseded), (Some(SessionRevoked), false));
        assert_eq!(selected_type(&[CredentialCompromise], revoked, superseded), (None, false));
        assert_eq!(
            selected_type(&[], EventKind::GrantEnded, ReasonCode::BreakGlassEnded),
            (Some(SessionRevoked), false)
        );
        assert_eq!(selected_type(&[SessionRevoked], EventKind::CredentialRotated, superseded), (None, false));
    }
}
