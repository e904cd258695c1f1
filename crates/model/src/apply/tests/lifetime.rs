//! Tokens and exceptions end.

use super::{
    access::token,
    findings::objects,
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
fn a_token_in_use_lives_for_the_longest_time_and_an_idle_one_ends() {
    let mut machine = machine();
    machine.ok(sliding("used"));
    machine.ok(sliding("idle"));
    for _ in 0..10 {
        machine.wait(Span::days(80));
        machine.ok(RenewToken { name: name("used") });
    }
    machine.ok(RenewToken { name: name("idle") });
    let lived = |text| machine.state.tokens().get(&name(text)).unwrap().expires.unwrap().since(START);
    assert_eq!([lived("used"), lived("idle")], [caps::TOKEN_MAX, caps::TOKEN_IDLE_TIMEOUT]);
}

#[test]
fn the_first_token_is_found_after_a_week_and_gives_way_to_one_that_is_renewed() {
    let mut machine = machine();
    machine.ok(token("first", Role::Admin));
    machine.ok(sliding("ada"));
    assert_eq!(objects(&machine, Kind::TokenUnending), [""; 0]);
    machine.wait(caps::NON_EXPIRING_TOKEN_GRACE);
    assert_eq!(objects(&machine, Kind::TokenUnending), ["token/first"]);
    machine.ok(RevokeToken { name: name("first"), reason: "replaced".into() });
    assert_eq!(objects(&machine, Kind::TokenUnending), [""; 0]);
}

#[test]
fn an_exception_for_more_than_a_year_is_found() {
    let mut machine = machine();
    for (days, found) in [(365, 0), (400, 1)] {
        let exception = Some(RuleException {
            owner: "ann".into(),
            reason: "slow".into(),
            ends: START.plus(Span::days(days)),
        });
        machine.ok(PutLeaseTemplate { exception, ..template() });
        assert_eq!(objects(&machine, Kind::ExceptionUnbounded).len(), found);
    }
}
