//! Not a module of this crate: `record.sh` adds it to 0.5.0, whose model has no test for three of its commands.

use crate::{
    Actor, State,
    access::decision::{DecisionVerdict, PolicyDecision},
    command::{Command, IfUnchanged, RaiseLevel, RecordIssuerRevocation, RecordProvenance, StampedCommand},
    level::Level,
    resource::provenance::Provenance, command::AuthorizationBasis,
    time::Time,
};

/// Sends each command as an admin, and then with an outdated decision or basis.
pub fn history() -> Vec<StampedCommand> {
    let verdict = DecisionVerdict::Allowed { by: String::new() };
    let decision = PolicyDecision { policy_version: 99, verdict, request: "{}".into() };
    let admin = || Actor::from("admin");
    let outdated = || Actor { decision: Some(Box::new(decision.clone())), ..admin() };
    let provenance = Provenance { operator: Some("ann".into()), needs_approval: true, supplier: None };
    let record = RecordProvenance { resources: [("store/vault".to_owned(), (0, provenance))].into() };
    let revoked = RecordIssuerRevocation { recipe: "github-token".into(), detail: "1 value".into() };
    let target = crate::command::PutTarget {
        name: "db".parse().unwrap(),
        provider: "postgres".into(),
        params: [("host".to_owned(), "db.internal".to_owned())].into(),
        admin: None,
        secrets: Default::default(),
        break_glass_roles: Vec::new(),
        network: None,
        profile: None,
        without_approver: None,
    };
    let conditional = |request| {
        let basis = AuthorizationBasis { request, declarations: State::default().declarations_digest() };
        IfUnchanged { basis, command: Box::new(target.clone().into()) }
    };
    let commands: [(Actor, Command); 7] = [
        ("system".into(), RaiseLevel { to: Level::FIFTH }.into()),
        (admin(), conditional(1).into()),
        (admin(), conditional(2).into()),
        (admin(), record.clone().into()),
        (outdated(), record.into()),
        (admin(), revoked.clone().into()),
        (outdated(), revoked.into()),
    ];
    let stamp = |(actor, command)| StampedCommand { at: Time(1_700_000_000_000), actor, command };
    commands.map(stamp).into()
}
