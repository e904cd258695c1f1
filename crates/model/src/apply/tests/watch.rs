//! Unusual use and rights raise findings, and ordinary ones do not.

use super::{
    Machine,
    access::token,
    conditions::{notification, request},
    findings::{finding_objects, findings_of},
    lease::{self, create_login, issue, issue_lease, template},
    machine::{consumer, credential, identity, single, target},
    name,
};
use crate::{
    access::token::{Role, TokenTerms},
    command::{
        ApproveGrant, IssueToken, PutConsumer, PutIdentity, PutLeaseTemplate, PutTarget, RaiseLevel,
        RevealGrant,
    },
    features::misuse::{TargetAccounts, TargetSession, TargetSurvey},
    finding::Kind,
    level::Level,
    name::GrantId,
    resource::identity::{KeySource, WorkloadAuthentication},
    time::Span,
    timing::Timing,
};

fn machine() -> Machine {
    let mut machine = Machine::alternating();
    machine.ok(RaiseLevel { to: Level::NEWEST });
    machine
}

/// Records a survey. The same one again must write nothing.
fn record_survey(machine: &mut Machine, survey: &TargetSurvey) {
    for command in machine.state.account_changes(&name("db"), survey, machine.now) {
        machine.ok_by("system", command);
    }
    assert_eq!(machine.state.account_changes(&name("db"), survey, machine.now), []);
}

fn sessions(user: &str, clients: &[&str], idle: Span) -> TargetSurvey {
    let sessions =
        clients.iter().map(|client| TargetSession { user: user.into(), client: (*client).into(), idle });
    TargetSurvey { sessions: sessions.collect(), accounts: None }
}

fn accounts(logins: &[&str], rights: &[&str]) -> TargetSurvey {
    let set = |texts: &[&str]| texts.iter().map(ToString::to_string).collect();
    let rights = [("reader".into(), set(rights))].into();
    let accounts = TargetAccounts { logins: set(logins), rights, ..TargetAccounts::default() };
    TargetSurvey { sessions: vec![], accounts: Some(accounts) }
}

fn texts(machine: &Machine, kind: Kind) -> Vec<String> {
    findings_of(machine, kind).into_iter().map(|finding| finding.text).collect()
}

#[test]
fn rights_and_logins_added_after_the_first_survey_are_findings() {
    let mut machine = machine();
    record_survey(&mut machine, &accounts(&["old"], &["SELECT on a", "SELECT on b"]));
    record_survey(&mut machine, &accounts(&["old", "orders_b"], &["SELECT on a"]));
    assert!(machine.state.findings().is_empty());
    record_survey(&mut machine, &accounts(&["orders"], &["SELECT on a", "SELECT on b"]));
    assert_eq!(
        texts(&machine, Kind::PrivilegeGrown),
        ["`reader` at `db` has gained SELECT on b. Check that this access is intended."]
    );
    assert_eq!(finding_objects(&machine, Kind::LoginUnmanaged), ["target/db/orders"]);
    assert_eq!(machine.audit_count("target.watch"), 2);
    machine.ok(credential("taken-over", single()));
    assert_eq!(finding_objects(&machine, Kind::LoginUnmanaged), [""; 0]);
}

#[test]
fn a_grant_after_many_others_is_shown_and_sent() {
    let mut machine = machine();
    machine.ok(super::conditions::notification("ops"));
    let tables: Vec<String> = (0..300).map(|number| format!("SELECT on table_{number:03}")).collect();
    let tables: Vec<&str> = tables.iter().map(String::as_str).collect();
    for count in 0..=30 {
        record_survey(&mut machine, &accounts(&[], &tables[..count]));
    }
    super::conditions::send_pending(&mut machine, "ops");
    let shown = texts(&machine, Kind::PrivilegeGrown).concat();
    assert!(tables[..30].iter().all(|table| shown.contains(table)), "{shown}");

    record_survey(&mut machine, &accounts(&[], &[&tables[..], &["role pg_read_all_data"]].concat()));
    let newest = findings_of(&machine, Kind::PrivilegeGrown).pop().unwrap();
    assert!(newest.text.contains("has gained role pg_read_all_data; SELECT on table_030"), "{newest:?}");
    assert!(newest.text.contains(" more. "), "{newest:?}");
    // Each finding counts only the changes that it lists.
    for text in texts(&machine, Kind::PrivilegeGrown) {
        let listed = text.matches("has gained").count();
        let count = if listed == 1 { " times.".to_owned() } else { format!("this {listed} times.") };
        assert_eq!(text.contains(&count), listed > 1, "{text}");
    }
    assert_eq!(super::conditions::send_pending(&mut machine, "ops"), [newest.key()]);
}

#[test]
fn an_identity_with_a_session_is_not_unused() {
    let mut machine = machine();
    let session = sessions("orders_a", &["10.0.0.1"], Span::hours(1));
    record_survey(&mut machine, &session);
    machine.wait(crate::caps::UNUSED_AFTER);
    machine.run(machine.credential().rotation.unwrap());
    assert_eq!(finding_objects(&machine, Kind::IdentityUnused), ["identity/orders"]);
    record_survey(&mut machine, &session);
    assert_eq!(finding_objects(&machine, Kind::IdentityUnused), [""; 0]);
}

#[test]
fn a_later_grant_does_not_hide_an_earlier_one() {
    let mut machine = machine();
    for rights in [&["a"][..], &["a", "all"], &["a", "all", "b"]] {
        record_survey(&mut machine, &accounts(&["old"], rights));
    }
    let both = "`reader` at `db` has gained all. `reader` at `db` has gained b. Revolve has recorded this \
                2 times. Check that this access is intended.";
    assert_eq!(texts(&machine, Kind::PrivilegeGrown), [both]);
}

#[test]
fn a_login_used_from_more_addresses_than_it_has_instances_is_found_once() {
    let mut machine = machine();
    machine.ok(PutConsumer { instances: 2, ..consumer("api", true) });
    record_survey(&mut machine, &sessions("orders_a", &["a", "b", "b"], Span(0)));
    assert!(machine.state.findings().is_empty());
    record_survey(&mut machine, &sessions("orders_a", &["a", "b", "c"], Span(0)));
    record_survey(&mut machine, &sessions("orders_b", &["a", "b", "c"], Span(0)));
    assert_eq!(
        texts(&machine, Kind::CredentialReused),
        ["`orders_a` at `db` is used from 3 addresses at once (a, b, c), but Revolve expects 2. If you do \
          not know one of them, revoke the login."]
    );
}

#[test]
fn work_outside_the_declared_hours_is_found_and_an_idle_session_is_not() {
    let mut machine = machine();
    let hours = Timing::cron("* 0 * * *", "UTC", machine.now).unwrap();
    machine.ok(PutIdentity { hours: Some(Box::new(hours)), ..identity("orders") });
    record_survey(&mut machine, &sessions("orders_a", &["a"], Span(0)));
    machine.wait(Span::minutes(60));
    record_survey(&mut machine, &sessions("orders_a", &["a"], Span::seconds(10)));
    assert!(machine.state.findings().is_empty());
    record_survey(&mut machine, &sessions("orders_a", &["a"], Span(0)));
    assert_eq!(finding_objects(&machine, Kind::UseOffHours), ["target/db/orders_a"]);
}

#[test]
fn break_glass_use_and_a_missing_second_channel_are_findings() {
    let (mut machine, id) = (machine(), GrantId(1));
    machine.ok(notification("mail"));
    machine.ok(request());
    machine.ok_by("bob", ApproveGrant { id });
    create_login(&mut machine, id);
    machine.ok(RevealGrant { id });
    assert!(machine.state.has_unused_break_glass_at(&name("db")));
    record_survey(&mut machine, &sessions("revolve_bg_1_x", &["laptop"], Span(0)));
    assert!(!machine.state.has_unused_break_glass_at(&name("db")));
    assert_eq!(
        texts(&machine, Kind::BreakglassUsed).pop().unwrap(),
        format!(
            "`alice` is using the emergency login of grant {id} at `db` from laptop. If you did not expect \
             this, stop it with `revolve breakglass end {id} --reason REASON`."
        )
    );
    assert_eq!(finding_objects(&machine, Kind::BreakglassQuiet).len(), 1);
    machine.ok(notification("chat"));
    assert_eq!(finding_objects(&machine, Kind::BreakglassQuiet), [""; 0]);
}

#[test]
fn a_tenfold_lease_rate_is_a_finding_that_names_the_baseline() {
    let mut machine = lease::machine();
    machine.ok(PutLeaseTemplate { at_once: 0, ..template() });
    for leases in [3, 30] {
        machine.wait(Span::minutes(1));
        for _ in 0..leases {
            assert_eq!(finding_objects(&machine, Kind::UseUnusual), [""; 0]);
            issue_lease(&mut machine, issue("t"));
        }
    }
    assert_eq!(
        texts(&machine, Kind::UseUnusual),
        ["Identity `report` took 30 leases within a minute, and its previous maximum was 3. Ask its owner \
          why, and lock the identity with \
          `revolve identity lock report --reason REASON` if nobody expected it."]
    );
}

#[test]
fn a_second_template_and_a_lifted_limit_are_rights_that_grew() {
    let mut machine = lease::machine();
    issue_lease(&mut machine, issue("t"));
    machine.ok(PutLeaseTemplate { at_once: 1, ..template() });
    assert!(machine.state.findings().is_empty());
    machine.ok(PutLeaseTemplate { name: name("write-db"), role: "writer".into(), ..template() });
    machine.ok(template());
    assert_eq!(finding_objects(&machine, Kind::PrivilegeGrown), ["template/write-db", "template/read-db"]);
}

#[test]
fn a_second_template_is_growth_even_for_an_identity_that_is_new_and_unused() {
    let mut machine = lease::machine();
    assert!(machine.state.findings().is_empty());
    machine.ok(PutLeaseTemplate { name: name("write-db"), role: "writer".into(), ..template() });
    assert_eq!(finding_objects(&machine, Kind::PrivilegeGrown), ["template/write-db"]);
}

#[test]
fn a_second_target_at_a_server_is_growth_if_it_adds_break_glass_roles() {
    let mut machine = machine();
    let target_at = |target_name, host: &str, role: &str| PutTarget {
        params: [("host".to_owned(), host.to_owned())].into(),
        break_glass_roles: vec![role.to_owned()],
        ..target(target_name)
    };
    machine.ok(target_at("first", "one.example", "reader"));
    machine.ok(target_at("alike", "one.example", "reader"));
    machine.ok(target_at("elsewhere", "two.example", "admin"));
    machine.ok(target_at("wider", "one.example", "admin"));
    assert_eq!(finding_objects(&machine, Kind::PrivilegeGrown), ["target/wider"]);
}

#[test]
fn an_identity_grows_when_it_accepts_more_proofs() {
    let authentication = WorkloadAuthentication {
        issuer: String::new(),
        audience: String::new(),
        claims: [].into(),
        keys: String::new(),
        certificate: "spiffe://corp/report".into(),
        authorities: "ours".into(),
    };
    let mut machine = lease::machine();
    for authentication in
        [authentication.clone(), WorkloadAuthentication { authorities: "theirs".into(), ..authentication }]
    {
        machine.ok_by("ann", PutIdentity { authentication: Some(authentication), ..identity("report") });
    }
    let both = "`ann` gave identity `report` a way for workloads to get its leases. `ann` gave identity \
                `report` other `authorities`. Revolve has recorded this 2 times. Check that this access is \
                intended.";
    assert_eq!(texts(&machine, Kind::PrivilegeGrown), [both]);
}

#[test]
fn a_new_key_source_needs_level_3_and_is_a_finding() {
    let authentication = Some(WorkloadAuthentication {
        issuer: "https://issuer.example".into(),
        audience: "revolve".into(),
        claims: [("sub".to_owned(), "job".to_owned())].into(),
        keys: String::new(),
        certificate: String::new(),
        authorities: String::new(),
    });
    let before = PutIdentity { authentication, ..identity("job") };
    let source = KeySource { url: "https://keys.example".into(), ..KeySource::default() };
    let after = PutIdentity { keys_from: Some(Box::new(source)), ..before.clone() };
    assert_eq!([&before, &after].map(crate::stored::required_level), [Level(2), Level::THIRD]);
    let mut machine = machine();
    machine.ok_by("ann", before);
    machine.ok_by("ann", after);
    assert_eq!(
        texts(&machine, Kind::PrivilegeGrown),
        ["`ann` gave identity `job` another source of trusted keys. Check that this access is intended."]
    );
}

#[test]
fn one_proof_from_two_addresses_is_found() {
    let mut machine = lease::machine();
    for (number, (proof, from)) in [(1, "a"), (1, "a"), (2, "b"), (1, "b")].into_iter().enumerate() {
        assert!(machine.state.findings().is_empty());
        let terms = TokenTerms::Exchanged { proof: [proof; 32], from: from.into(), claims: [].into() };
        machine.ok(IssueToken {
            identity: Some(name("report")),
            terms,
            ..token(&format!("exchanged.{number}"), Role::Workload)
        });
    }
    assert_eq!(
        texts(&machine, Kind::CredentialReused),
        ["Identity `report` authenticated with the same proof, such as a JWT, from a and from b. If one of \
          these addresses is not the workload's, lock the identity with \
          `revolve identity lock report --reason REASON`."]
    );
}
