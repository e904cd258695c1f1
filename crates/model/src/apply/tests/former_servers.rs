//! The servers that a target named before its address changed.

use super::{
    Machine,
    machine::{alternating, credential, sealed, target},
    name,
};
use crate::{
    command::{ForgetOldServers, PutCredential, PutTarget, RaiseLevel, ReleaseCredential},
    level::Level,
    refusal::Code,
    time::Span,
};

fn declare_at(machine: &mut Machine, host: &str) {
    machine.wait(Span::seconds(1));
    machine.ok(PutTarget { params: [("host".into(), host.into())].into(), admin: None, ..target("db") });
}

fn former_servers(machine: &Machine, version: u32) -> Vec<(String, bool)> {
    let servers = machine.state.former_servers_of(&name("db"), machine.version(version).created);
    servers.map(|server| (server.address.clone(), server.has_same_access)).collect()
}

#[test]
fn an_old_server_is_kept_for_the_logins_that_existed_there_until_it_is_forgotten() {
    let mut machine = Machine::alternating();
    machine.ok(RaiseLevel { to: Level::NEWEST });
    declare_at(&mut machine, "DB.internal");
    assert_eq!(former_servers(&machine, 1), [], "that is the same server");
    declare_at(&mut machine, "new.internal");
    assert_eq!(former_servers(&machine, 1), [("db.internal:5432".to_owned(), true)]);
    machine.wait(Span::seconds(1));
    let id = machine.trigger();
    machine.run(id);
    assert_eq!(former_servers(&machine, 2), []);

    machine.ok(PutTarget { admin: Some(sealed(3)), ..target("db") });
    assert_eq!(
        former_servers(&machine, 1),
        [("new.internal:5432".to_owned(), false)],
        "the original host is back, with another admin secret"
    );
    machine.ok(ForgetOldServers { name: name("db"), reason: "it was shut down".into() });
    assert_eq!(former_servers(&machine, 1), []);
}

#[test]
fn a_credential_does_not_leave_its_former_servers_behind() {
    let mut machine = Machine::alternating();
    machine.ok(RaiseLevel { to: Level::NEWEST });
    declare_at(&mut machine, "new.internal");
    machine.ok(PutTarget { params: [("host".into(), "new.internal".into())].into(), ..target("db2") });
    let moved = || PutCredential { target: name("db2"), ..credential("orders-db", alternating()) };
    machine.refused(Code::InUse, moved());
    machine.ok(ForgetOldServers { name: name("db"), reason: "shut down".into() });
    machine.ok(moved());
}

#[test]
fn a_credential_is_not_released_while_a_former_server_may_accept_it() {
    let release = || ReleaseCredential { name: name("orders-db"), reason: "moved".into() };
    for level in [Level::FIFTH, Level::SIXTH] {
        let mut machine = Machine::alternating();
        machine.ok(RaiseLevel { to: level });
        declare_at(&mut machine, "new.internal");
        if level == Level::SIXTH {
            machine.refused(Code::InUse, release());
            machine.ok(ForgetOldServers { name: name("db"), reason: "shut down".into() });
        }
        machine.ok(release());
    }
}
