//! Findings about access of teams that looks unintended.

use super::{Finding, Kind, derive::FindingSearch, sanitize_line};

impl<'a> FindingSearch<'a> {
    /// Credentials that are written outside their team's paths, for example because their identity has moved.
    pub(super) fn paths_outside_teams(self) -> impl Iterator<Item = Finding> + 'a {
        let state = self.state;
        let credentials = (!state.teams().is_empty()).then(|| state.credentials().values());
        credentials.into_iter().flatten().filter_map(move |credential| {
            let (name, identity) = (&credential.name, state.identities().get(&credential.identity)?);
            let placement =
                credential.stores.iter().find(|it| state.contradicts_team_paths(&it.store, identity, &it.path))?;
            let owner = self.selected_owner_of(name)?;
            let text = format!(
                "Credential `{name}` is written to `{}` in store `{}`, which is outside the `paths` of `{}`, so \
                 another team may be able to read it. Change that `path` and rotate the credential, or have an \
                 admin add the path to the team's `paths`.",
                sanitize_line(&placement.path),
                placement.store,
                sanitize_line(&owner)
            );
            let (since, next_step) = (state.levels().get(&0)?.since, format!("revolve credential get {name}"));
            let finding = Finding::new(Kind::TeamsUnreviewed, format!("credential/{name}"), since, text, next_step);
            Some(finding.with_owners([owner]))
        })
    }

    /// Access that the upgrade has recorded.
    pub(super) fn teams_unreviewed(self) -> impl Iterator<Item = Finding> + 'a {
        let selector = self.selector;
        let is_for_admins =
            selector.environments.is_empty() && selector.owners.is_empty() && selector.targets.is_empty();
        let rows = is_for_admins.then(|| self.state.teams().marked());
        rows.into_iter().flatten().filter_map(move |(resource, row)| {
            let (kind, name) = resource.split_once('/')?;
            let owners = |count| {
                let owners = row.teams.iter().take(count).map(|team| team.owner.as_str());
                sanitize_line(&Vec::from_iter(owners).join(", "))
            };
            let (problem, field) = match kind {
                "target" => (
                    format!(
                        "Team `{}` can take over any login at target `{name}`, although other teams use \
                         that server too",
                        owners(1)
                    ),
                    "teams",
                ),
                "store" => (format!("Every team can write to any path in store `{name}`"), "teams"),
                _ => (format!("Consumer `{name}` receives the credentials of {}", owners(8)), "otherOwners"),
            };
            let text = format!(
                "{problem}. The upgrade kept this access. As an admin, list only the intended teams in the \
                 {kind}'s `{field}`, and apply it again."
            );
            let (since, next_step) =
                (self.state.levels().get(&0)?.since, format!("revolve {kind} get {name}"));
            Some(Finding::new(Kind::TeamsUnreviewed, resource.to_string(), since, text, next_step))
        })
    }
}
