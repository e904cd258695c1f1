//! Findings about secrets that were reported as leaked and may still work.

use crate::{
    State,
    features::leaks::fingerprint::LeakSubject,
    finding::{
        Finding, Kind,
        derive::FindingSearch,
        wording::{describe_grant, quote},
    },
    name::{FindingId, LeakId},
};

impl<'a> FindingSearch<'a> {
    pub(crate) fn secrets_leaked(self) -> impl Iterator<Item = Finding> + 'a {
        let state = self.state;
        state.index.features.open_leaks().iter().filter_map(move |id| {
            let leak = state
                .incidents()
                .get(id)
                .filter(|leak| state.secret_status(&leak.found, self.now).0.is_accepted())?;
            let owner = state.leaked_owner(&leak.found).cloned().unwrap_or_default();
            let is_selected = match (state.leaked_identity(&leak.found), state.leaked_target(&leak.found)) {
                (Some(identity), Some(target)) => {
                    self.selects_identity(identity) && self.selector.matches_target(target)
                }
                (None, Some(target)) => self.selected_owners_at(target).is_some(),
                (_, None) => self.selects_person(&owner),
            };
            let text = format!(
                "{} has leaked and may still work. Check whether it is being revoked, and if not, run `revolve \
                 leak revoke --incident {id}`.{}",
                describe_subject(&leak.found.subject),
                quote("It was found here", &leak.location)
            );
            let (object, next_step) = (format!("leak/{id}"), format!("revolve leak get {id}"));
            let finding = Finding::new(Kind::SecretLeaked, object, leak.reported_at, text, next_step);
            is_selected.then(|| finding.with_owners([owner]))
        })
    }
}

impl State {
    /// The finding that asks a person to check a leaked secret that Revolve cannot test.
    pub(crate) fn recorded_leak_finding(&self, id: LeakId) -> Option<FindingId> {
        self.recorded_finding(Kind::SecretLeaked, &format!("leak/{id}")).map(|finding| finding.id)
    }
}

fn describe_subject(subject: &LeakSubject) -> String {
    match subject {
        LeakSubject::Version(credential, number) => format!("Version {number} of `{credential}`"),
        LeakSubject::Grant(id) => format!("The login of {}", describe_grant(*id)),
        LeakSubject::Token { name, .. } => format!("Token `{name}`"),
        LeakSubject::GatePassword(credential, _) => format!("A gate's fixed password for `{credential}`"),
        LeakSubject::Admin(secret) => format!("Revolve's own secret `{secret}`"),
    }
}
