//! People are identified by their provider account, not their address. Also covers the client secret of a sign-in.

use super::{Machine, access::token, keys, machine::sealed, name};
use crate::{
    access::token::{ProviderAccount, Role, TokenTerms},
    caps,
    command::{
        ApproveGrant, Command, IssueToken, PutSignIn, RaiseLevel, RecordDeparture, RemoveSignIn,
        RequestGrant, RevealGrant, RevokeToken,
    },
    features::people::person::Person,
    level::Level,
    name::GrantId,
    outcome::CommandEffect,
    refusal::Code,
    resource::sign_in::GroupLimits,
    resource::sign_in::SignInFlow,
    sealed::SecretLocation,
    time::{Span, Time},
};

const ID: GrantId = GrantId(1);

fn machine() -> Machine {
    let mut machine = Machine::with_target();
    machine.ok(RaiseLevel { to: Level::NEWEST });
    machine
}

pub(super) fn account(subject: &str, address: &str) -> ProviderAccount {
    ProviderAccount { provider: "corp".into(), subject: subject.into(), address: address.into() }
}

fn issue(machine: &Machine, account: ProviderAccount) -> IssueToken {
    IssueToken {
        principal: machine.state.principal_of(&account),
        terms: TokenTerms::SignedIn { account: Some(account), groups: Vec::new() },
        ..token(&format!("t-{}", machine.state.tokens().len()), Role::Operator)
    }
}

pub(super) fn sign_in(machine: &mut Machine, account: ProviderAccount) -> String {
    let command = issue(machine, account);
    machine.ok(command.clone());
    command.principal
}

fn request(machine: &mut Machine, by: &str) {
    let (role, ticket, reason) = ("reader".into(), "INC-7".into(), "stuck".into());
    machine.ok_by(
        by,
        RequestGrant {
            target: name("db"),
            role,
            duration: Span::hours(1),
            ticket,
            reason,
            starts: None,
            without_approver: false,
        },
    );
}

pub(super) fn departure(owner: &str, has_left: bool) -> RecordDeparture {
    RecordDeparture { owner: owner.into(), has_left, reason: "why".into() }
}

fn signed_in(machine: &Machine) -> Vec<&str> {
    let live = machine.state.tokens().values().filter(|token| token.revoked.is_none());
    live.map(|token| token.principal.as_str()).collect()
}

#[test]
fn a_new_address_does_not_let_anybody_approve_their_own_request() {
    let mut machine = machine();
    assert_eq!(sign_in(&mut machine, account("1", "ada@corp")), "ada@corp");
    request(&mut machine, "ada@corp");
    assert_eq!(sign_in(&mut machine, account("1", "lovelace@corp")), "lovelace@corp");
    machine.refused_by("lovelace@corp", Code::OwnGrant, ApproveGrant { id: ID });
    // They are still the requester, so only the stage prevents the reveal.
    machine.refused_by("lovelace@corp", Code::WrongStage, RevealGrant { id: ID });
    sign_in(&mut machine, account("2", "bob@corp"));
    machine.ok_by("bob@corp", ApproveGrant { id: ID });
}

#[test]
fn the_next_holder_of_an_address_inherits_nothing() {
    let mut machine = machine();
    sign_in(&mut machine, account("1", "ada@corp"));
    request(&mut machine, "ada@corp");
    for _ in 0..2 {
        assert_eq!(sign_in(&mut machine, account("2", "Ada@corp")), "Ada@corp#2");
        assert_eq!(sign_in(&mut machine, account("1", "ada@corp")), "ada@corp");
    }
    machine.refused_by("Ada@corp#2", Code::NotTheRequester, RevealGrant { id: ID });
    // It may be the same person with a new account.
    machine.refused_by("Ada@corp#2", Code::OwnGrant, ApproveGrant { id: ID });
    sign_in(&mut machine, account("2", "other@corp"));
    machine.refused_by("other@corp", Code::OwnGrant, ApproveGrant { id: ID });
    assert_eq!(sign_in(&mut machine, account("3", "ada@corp#2")), "ada@corp#2#2");
    assert_eq!(sign_in(&mut machine, account("4", "ada@corp")), "ada@corp#3");
}

#[test]
fn one_address_at_two_providers_is_one_person() {
    let mut machine = machine();
    let elsewhere = |subject| ProviderAccount { provider: "other".into(), ..account(subject, "ada@corp") };
    sign_in(&mut machine, account("1", "ada@corp"));
    assert_eq!(sign_in(&mut machine, elsewhere("x")), "ada@corp");
    assert_eq!(sign_in(&mut machine, account("2", "ada@corp")), "ada@corp#2");
    assert_eq!(sign_in(&mut machine, elsewhere("y")), "ada@corp#2");
}

#[test]
fn two_accounts_that_sign_in_at_once_do_not_share_a_name() {
    let mut machine = machine();
    let late = IssueToken { name: name("late"), ..issue(&machine, account("2", "ada@corp")) };
    sign_in(&mut machine, account("1", "ada@corp"));
    machine.refused(Code::Conflict, late);
}

#[test]
fn the_addresses_of_an_account_are_capped() {
    let mut machine = machine();
    for number in 0..caps::MAX_ACCOUNT_ADDRESSES {
        sign_in(&mut machine, account("1", &format!("ada-{number}@corp")));
    }
    machine.refused(Code::TooLong, issue(&machine, account("1", "more@corp")));
    sign_in(&mut machine, account("1", "ada-0@corp"));
}

#[test]
fn a_person_leaves_and_returns_with_all_their_names() {
    for reported_name in ["ada@corp", "Lovelace@corp"] {
        let mut machine = machine();
        for (subject, address) in [("1", "ada@corp"), ("1", "lovelace@corp"), ("2", "bob@corp")] {
            sign_in(&mut machine, account(subject, address));
        }
        request(&mut machine, "ada@corp");
        machine.ok(departure(reported_name, true));
        assert_eq!(signed_in(&machine), ["bob@corp"]);
        assert!(machine.state.grants().get(&ID).unwrap().ended.is_some());
        assert!(machine.state.has_left("ada@corp") && machine.state.has_left("lovelace@corp"));
        assert!(machine.state.departure_name_of(&account("1", "third@corp")).is_some());
        machine.ok(departure(reported_name, false));
        assert_eq!(machine.state.departure_name_of(&account("1", "third@corp")), None);
    }
}

#[test]
fn a_departure_by_address_also_revokes_its_next_holder() {
    let mut machine = machine();
    sign_in(&mut machine, account("1", "ada@corp"));
    sign_in(&mut machine, account("2", "ada@corp"));
    machine.ok(departure("ada@corp", true));
    assert_eq!(signed_in(&machine), [""; 0]);
}

fn corp() -> PutSignIn {
    PutSignIn {
        name: name("corp"),
        issuer: "https://id.example".into(),
        client_id: "revolve".into(),
        scope: "openid".into(),
        name_claim: "email".into(),
        groups_claim: "groups".into(),
        roles: [("platform".to_owned(), Role::Operator)].into(),
        lasts: Span::hours(8),
        keys: String::new(),
        client_secret: None,
        flow: None,
        limits: Vec::new(),
    }
}

#[test]
fn a_session_ends_when_its_sign_in_no_longer_gives_its_role() {
    let mut wider = corp();
    wider.roles.insert("security".into(), Role::Approver);
    let lowered = PutSignIn { roles: [("platform".to_owned(), Role::Auditor)].into(), ..corp() };
    let limits =
        vec![GroupLimits { group: "platform".into(), environments: Vec::new(), owners: vec!["shop".into()] }];
    let changes: [(Command, bool); 5] = [
        (wider.into(), false),
        (PutSignIn { limits, ..corp() }.into(), true),
        (lowered.into(), true),
        (PutSignIn { issuer: "https://other.example".into(), ..corp() }.into(), true),
        (RemoveSignIn { name: name("corp") }.into(), true),
    ];
    for (change, ends_session) in changes {
        let mut machine = machine();
        for provider in ["corp", "other"] {
            machine.ok(PutSignIn { name: name(provider), ..corp() });
            let session = IssueToken {
                principal: provider.into(),
                terms: TokenTerms::SignedIn { account: None, groups: vec!["platform".into()] },
                ..token(&format!("signed-in.{provider}"), Role::Operator)
            };
            machine.ok_by(&format!("sign-in/{provider}"), session);
        }
        machine.ok(change);
        assert_eq!(signed_in(&machine), if ends_session { vec!["other"] } else { vec!["corp", "other"] });
    }
}

#[test]
fn an_admins_session_can_be_revoked_without_a_permanent_admin_token() {
    let mut machine = machine();
    machine.ok_by("sign-in/corp", token("signed-in.1", Role::Admin));
    machine.ok(RevokeToken { name: name("signed-in.1"), reason: "stolen".into() });
    assert!(signed_in(&machine).is_empty());
}

#[test]
fn changing_the_issuer_or_client_id_drops_the_client_secret() {
    let location = SecretLocation::SignIn(name("corp"));
    let with_secret = || PutSignIn { client_secret: Some(sealed(7)), ..corp() };
    assert_eq!(Command::from(corp()).level(), Level::SECOND);
    assert_eq!(Command::from(with_secret()).level(), Level::THIRD);
    for other in [
        PutSignIn { issuer: "https://other.example".into(), ..corp() },
        PutSignIn { client_id: "other".into(), ..corp() },
    ] {
        let mut machine = machine();
        machine.ok(with_secret());
        assert_eq!(machine.ok(corp()), CommandEffect::Unchanged);
        assert_eq!(machine.state.sealed_value_at(&location), Some(&sealed(7)));
        machine.ok(other);
        assert_eq!(machine.state.sealed_value_at(&location), None);
    }
}

#[test]
fn a_client_secret_is_resealed_under_a_new_data_key() {
    let mut machine = machine();
    machine.ok(keys::add_data_key(1));
    machine.ok(PutSignIn { client_secret: Some(keys::sealed_under(1, 5)), ..corp() });
    machine.ok(keys::add_data_key(2));
    assert_eq!(machine.state.count_sealed_under(1), 1);
    let reseal = Command::from(keys::reseal_values(&machine.state, 1, 2));
    assert_eq!(reseal.level(), Level::THIRD);
    machine.ok(reseal);
    assert_eq!((machine.state.count_sealed_under(1), machine.state.count_sealed_under(2)), (0, 1));
}

#[test]
fn stored_encodings_are_stable() {
    let terms = TokenTerms::SignedIn { account: Some(account("1", "a")), groups: vec!["g".into()] };
    assert_eq!(postcard::to_vec(&terms).unwrap(), b"\x03\x01\x04corp\x011\x01a\x01\x01g");
    let accounts = [("corp".to_owned(), "1".to_owned())].into();
    let person = Person { address: "a".into(), holder: 2, accounts, seen: Time(5) };
    assert_eq!(postcard::to_vec(&person).unwrap(), b"\x01a\x02\x01\x04corp\x011\x05");
    assert_eq!(postcard::to_vec(&[SignInFlow::Device, SignInFlow::Browser]).unwrap(), [0, 1]);
}
