//! Classifies LDAP responses by result code (RFC 4511, appendix A).

use ldap3::{
    LdapError, LdapResult,
    asn1::{PL, parse_tag},
};
use provider_sdk::{Fault, Probe, tls::with_certificate_advice};

pub const SUCCESS: u32 = 0;
const TIME_LIMIT: u32 = 3;
const STRONGER_AUTH: u32 = 8;
pub const REFERRAL: u32 = 10;
const ADMIN_LIMIT: u32 = 11;
const CONFIDENTIALITY: u32 = 13;
pub const NO_SUCH_ATTRIBUTE: u32 = 16;
pub const CONSTRAINT_VIOLATION: u32 = 19;
pub const VALUE_EXISTS: u32 = 20;
pub const NO_SUCH_OBJECT: u32 = 32;
const INVALID_CREDENTIALS: u32 = 49;
pub const INSUFFICIENT_ACCESS: u32 = 50;
const BUSY: u32 = 51;
const UNAVAILABLE: u32 = 52;
const UNWILLING: u32 = 53;
const OTHER: u32 = 80;
pub const ENTRY_EXISTS: u32 = 68;

/// The control with which a server reports how its password policy affected a response.
pub const PASSWORD_POLICY: &str = "1.3.6.1.4.1.42.2.27.8.5.1";
/// The ASN.1 tag of the control's `error` field.
const ERROR_TAG: u64 = 1;
/// The control's error codes (draft-behera-ldap-password-policy, section 6.2).
const EXPIRED: u8 = 0;
const LOCKED: u8 = 1;
const CHANGE_AFTER_RESET: u8 = 2;
/// The control that 389 Directory Server adds to a successful bind if the password must be changed.
const PASSWORD_EXPIRED: &str = "2.16.840.1.113730.3.4.4";

/// What a bind proves about the password.
pub struct BindOutcome {
    pub probe: Probe,
    /// Whether the password is correct, but must be changed before the entry can do anything else.
    pub must_change: bool,
}

impl From<Probe> for BindOutcome {
    fn from(probe: Probe) -> Self {
        Self { probe, must_change: false }
    }
}

pub fn classify_bind(result: &LdapResult) -> BindOutcome {
    let must_change = match policy_error(result) {
        Some(CHANGE_AFTER_RESET) => true,
        Some(EXPIRED | LOCKED) => false,
        Some(_) | None if result.rc == SUCCESS => {
            result.ctrls.iter().any(|control| control.1.ctype == PASSWORD_EXPIRED)
        }
        // Active Directory sends this code only for a correct password.
        Some(_) | None => result.rc == INVALID_CREDENTIALS && windows_error(&result.text) == Some("773"),
    };
    let probe = if must_change {
        Probe::Admitted("the directory demands a password change before it allows anything else".into())
    } else {
        classify_other_bind(result)
    };
    BindOutcome { probe, must_change }
}

fn classify_other_bind(result: &LdapResult) -> Probe {
    let reason = describe_result(result);
    match policy_error(result) {
        // The server reports this only for a correct password.
        Some(EXPIRED) => return Probe::Admitted("it has expired".into()),
        Some(LOCKED) => return Probe::Unknown(Fault::retryable(format!("the account is locked: {reason}"))),
        Some(_) | None if result.rc == SUCCESS => return Probe::Live,
        Some(_) | None => {}
    }
    if result.rc != INVALID_CREDENTIALS {
        return Probe::Unknown(classify_result(result).with_advice("the password was not checked"));
    }
    // Active Directory adds a Windows error code. It sends 530 (wrong time of day), 531 (wrong workstation) and 532
    // (password expired) only for a correct password. It sends 775 without checking the password.
    match windows_error(&result.text) {
        Some("530" | "531" | "532") => Probe::Admitted(reason),
        Some("775") => Probe::Unknown(Fault::retryable(format!("the account is locked: {reason}"))),
        Some(_) | None => Probe::Refused(reason),
    }
}

fn policy_error(result: &LdapResult) -> Option<u8> {
    let control = result.ctrls.iter().find(|control| control.1.ctype == PASSWORD_POLICY)?;
    let (_, sequence) = parse_tag(control.1.val.as_deref()?).ok()?;
    let error = sequence.expect_constructed()?.into_iter().find(|part| part.id == ERROR_TAG)?;
    if let PL::P(code) = error.payload { code.last().copied() } else { None }
}

/// The number in `80090308: LdapErr: DSID-0C090447, comment: AcceptSecurityContext error, data 52e, v3839`.
fn windows_error(text: &str) -> Option<&str> {
    let (_, rest) = text.split_once(" data ")?;
    rest.split([',', ' ']).next()
}

/// Classifies a failed admin bind.
pub fn classify_admin_bind(result: &LdapResult, dn: &str) -> Fault {
    match result.rc {
        UNAVAILABLE => Fault::unreachable(describe_result(result)),
        // 389 Directory Server uses the last two for a locked and a deactivated account.
        INVALID_CREDENTIALS | INSUFFICIENT_ACCESS | CONSTRAINT_VIOLATION | UNWILLING => {
            Fault::wrong_credential(format!(
                "the administrative user `{dn}` is refused: {}",
                describe_result(result)
            ))
        }
        _ => classify_result(result),
    }
}

pub fn classify_result(result: &LdapResult) -> Fault {
    let reason = describe_result(result);
    match result.rc {
        INSUFFICIENT_ACCESS => Fault::rejected(format!("{reason} (a right is missing)")),
        STRONGER_AUTH | CONFIDENTIALITY => Fault::rejected(format!("{reason} (declare `tls: verify-full`)")),
        // A replica. After a failover, the host name may resolve to the primary.
        REFERRAL => Fault::retryable(format!("the server is read-only and refers to another: {reason}")),
        TIME_LIMIT | ADMIN_LIMIT | BUSY | UNAVAILABLE | OTHER => Fault::retryable(reason),
        _ if is_history_conflict(result) => Fault::retryable(reason),
        _ => Fault::rejected(reason),
    }
}

/// Whether OpenLDAP rejected a password change because its history has another one from the same second.
pub fn is_history_conflict(result: &LdapResult) -> bool {
    result.rc == VALUE_EXISTS && result.text.contains("pwdHistory")
}

/// Classifies a failure to connect, before any change was sent.
pub fn classify_connect_error(error: &LdapError) -> Fault {
    if is_tls_error(error) {
        return with_certificate_advice(Fault::permanent(format!("TLS: {error}")));
    }
    if let LdapError::LdapResult { result } = error {
        return classify_result(result);
    }
    if let LdapError::Timeout { .. } = error {
        return Fault::unreachable("timed out waiting for a response");
    }
    Fault::unreachable(error.to_string())
}

/// Whether the handshake failed in TLS rather than in the network.
fn is_tls_error(error: &LdapError) -> bool {
    if let LdapError::Io { source } = error {
        return source.get_ref().is_some_and(|inner| inner.is::<rustls::Error>());
    }
    matches!(error, LdapError::Rustls { .. } | LdapError::DNSName { .. })
}

fn describe_result(result: &LdapResult) -> String {
    let text = result.text.trim_end_matches('\0').trim();
    let name = match result.rc {
        REFERRAL => "referral",
        NO_SUCH_OBJECT => "no such entry",
        INVALID_CREDENTIALS => "invalid credentials",
        INSUFFICIENT_ACCESS => "insufficient access",
        _ if text.is_empty() => "refused",
        _ => "",
    };
    let separator = if name.is_empty() || text.is_empty() { "" } else { ": " };
    format!("{name}{separator}{text} (LDAP result {})", result.rc)
}

#[cfg(test)]
mod tests {
    use ldap3::controls::{Control, RawControl};
    use types::observation::FailureClass;

    use super::*;

    fn result(rc: u32, text: &str) -> LdapResult {
        LdapResult { rc, matched: String::new(), text: text.into(), refs: Vec::new(), ctrls: Vec::new() }
    }

    #[test]
    fn a_bind_is_unknown_unless_the_password_was_checked() {
        let windows = |code: &str| {
            let text = format!("80090308: LdapErr: DSID-0C090447, comment: error, data {code}, v3839\0");
            classify_bind(&result(49, &text))
        };
        assert!(matches!(classify_bind(&result(49, "")).probe, Probe::Refused(_)));
        assert!(matches!(windows("52e").probe, Probe::Refused(_)));
        assert!(matches!(windows("532").probe, Probe::Admitted(_)));
        assert!(windows("773").must_change && !windows("531").must_change);
        assert!(matches!(windows("775").probe, Probe::Unknown(_)));
        assert_eq!(classify_bind(&result(0, "")).probe, Probe::Live);
        for code in [8, 13, 51, 52, 53] {
            assert!(matches!(classify_bind(&result(code, "")).probe, Probe::Unknown(_)), "{code}");
        }
    }

    #[test]
    fn an_expired_password_is_admitted_and_a_locked_account_is_unknown() {
        let probe_of = |rc, error: u8| {
            let val = Some(vec![0x30, 3, 0x81, 1, error]);
            let control = RawControl { ctype: PASSWORD_POLICY.into(), crit: false, val };
            classify_bind(&LdapResult { ctrls: vec![Control(None, control)], ..result(rc, "") })
        };
        assert!(matches!(probe_of(49, EXPIRED).probe, Probe::Admitted(_)));
        assert!(probe_of(0, CHANGE_AFTER_RESET).must_change);
        assert!(matches!(probe_of(49, LOCKED).probe, Probe::Unknown(_)));
        assert!(matches!(probe_of(49, 9).probe, Probe::Refused(_)));
    }

    #[test]
    fn transient_failures_are_distinguished_from_rejections() {
        for (code, class) in [
            (10, FailureClass::Retryable),
            (51, FailureClass::Retryable),
            (50, FailureClass::RejectedByTarget),
            (19, FailureClass::RejectedByTarget),
        ] {
            assert_eq!(classify_result(&result(code, "")).class, class, "{code}");
        }
    }

    #[test]
    fn a_conflict_in_the_password_history_is_retried() {
        let class_of = |text| classify_result(&result(VALUE_EXISTS, text)).class;
        assert_eq!(class_of("modify/add: pwdHistory: value #0 already exists"), FailureClass::Retryable);
        assert_eq!(class_of("modify/add: member: value #0 already exists"), FailureClass::RejectedByTarget);
    }
}
