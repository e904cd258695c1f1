//! Expiry of tokens and exceptions.

use super::{
    access::token,
    findings::finding_objects,
    lease::{machine, template},
    machine::START,
    name,
};
use crate::{
    access::token::{Role, TokenTerms},
    caps,
    command::{IssueToken, PutLeaseTemplate, RenewToken, RevokeToken},
    finding::Kind,
    resource::credential::RuleException,
    time::Span,
};

fn sliding(text: &str) -> IssueToken {
    IssueToken {
        expires: Some(START.plus(caps::TOKEN_IDLE_TIMEOUT)),
        terms: TokenTerms::Sliding,
        ..token(text, Role::Admin)
    }
}

#[test]
fn a_renewed_token_reaches_the_maximum_lifetime_and_an_idle_one_expires() {
    let mut machine = machine();
    machine.ok(sliding("used"));
    machine.ok(sliding("idle"));
    for _ in 0..10 {
        machine.wait(Span::days(80));
        machine.ok(RenewToken { name: name("used") });
    }
    machine.ok(RenewToken { name: name("idle") });
    let lifetime = |text| machine.state.tokens().get(&name(text)).unwrap().expires.unwrap().since(START);
    assert_eq!([lifetime("used"), lifetime("idle")], [caps::TOKEN_MAX, caps::TOKEN_IDLE_TIMEOUT]);
}

#[test]
fn a_non_expiring_token_is_a_finding_after_the_grace_period() {
    let mut machine = machine();
    machine.ok(token("first", Role::Admin));
    machine.ok(sliding("ada"));
    assert_eq!(finding_objects(&machine, Kind::TokenUnending), [""; 0]);
    machine.wait(caps::NON_EXPIRING_TOKEN_GRACE);
    assert_eq!(finding_objects(&machine, Kind::TokenUnending), ["token/first"]);
    machine.ok(RevokeToken { name: name("first"), reason: "replaced".into() });
    assert_eq!(finding_objects(&machine, Kind::TokenUnending), [""; 0]);
}

#[test]
fn an_exception_for_more_than_a_year_is_found() {
    let mut machine = machine();
    for (days, expected) in [(365, 0), (400, 1)] {
        let exception = Some(RuleException {
            owner: "ann".into(),
            reason: "slow".into(),
            ends: START.plus(Span::days(days)),
        });
        machine.ok(PutLeaseTemplate { exception, ..template() });
        assert_eq!(finding_objects(&machine, Kind::ExceptionUnbounded).len(), expected);
    }
}
