//! Background for an approver's decision or review: the owners and environments at the target, the role's rights, and
//! the requester's earlier grants.

use std::{
    collections::{BTreeMap, BTreeSet},
    sync::Arc,
};

use document::Tone;
use maud::{Html, html};
use model::{
    State,
    finding::Kind,
    name::TargetName,
    process::grant::{Grant, GrantStage},
    time::Span,
};

use super::{
    rights::{RightsStatus, RoleRightsCache},
    status_badge,
};
use crate::{
    components::{badge, link, render_message, render_time, table},
    error::PageError,
    history::scan_audit_log,
    request::PageRequest,
};

/// Display limits for names in a list, rights of a role, and earlier grants.
const MAX_NAMES: usize = 8;
const MAX_RIGHTS: usize = 30;
const MAX_EARLIER_GRANTS: usize = 5;
const RECENT_PERIOD: Span = Span::days(30);

/// The environments and owners of the identities that have logins at a target.
#[derive(Default)]
pub(super) struct TargetTenants {
    pub(super) environments: BTreeSet<String>,
    owners: BTreeSet<String>,
}

/// Returns the tenants of each of `targets` that has credentials or lease templates.
pub(super) async fn find_tenants(
    request: &PageRequest,
    state: &Arc<State>,
    targets: BTreeSet<TargetName>,
) -> Result<BTreeMap<TargetName, TargetTenants>, PageError> {
    if targets.is_empty() {
        return Ok(BTreeMap::new());
    }
    // This reads no audit records: it only runs the scan of the state on the blocking thread pool.
    scan_audit_log(request, state, move |state, _| {
        let permanent = state.credentials().values().map(|row| (&row.target, &row.identity));
        let leased = state
            .templates()
            .values()
            .flat_map(|row| row.identities.iter().map(|identity| (&row.target, identity)));
        let mut found: BTreeMap<&TargetName, (BTreeSet<&str>, BTreeSet<&str>)> = BTreeMap::new();
        for (target, identity) in permanent.chain(leased).filter(|(target, _)| targets.contains(*target)) {
            let Some(identity) = state.identities().get(identity) else { continue };
            let (environments, owners) = found.entry(target).or_default();
            environments.insert(&identity.environment);
            owners.insert(&identity.owner);
        }
        let owned = |all: BTreeSet<&str>| all.into_iter().map(str::to_owned).collect();
        let tenants = |(environments, owners)| TargetTenants {
            environments: owned(environments),
            owners: owned(owners),
        };
        Ok(found.into_iter().map(|(target, names)| (target.clone(), tenants(names))).collect())
    })
    .await
}

pub(super) fn render_names(names: &BTreeSet<String>) -> Html {
    html! {
        @if names.is_empty() { "unknown" }
        (names.iter().take(MAX_NAMES).map(String::as_str).collect::<Vec<_>>().join(", "))
        @if names.len() > MAX_NAMES { " and " (names.len() - MAX_NAMES) " more" }
    }
}

/// Renders the background of a grant. The target is queried for the role's rights only if `may_decide` is set.
pub(super) async fn render_context(
    request: &PageRequest,
    state: &Arc<State>,
    grant: &Grant,
    may_decide: bool,
) -> Result<Html, PageError> {
    let tenants = find_tenants(request, state, [grant.target.clone()].into()).await?.remove(&grant.target);
    let object = format!("target/{}/{}", grant.target, grant.role);
    let privilege_finding = state
        .findings()
        .values()
        .find(|finding| finding.kind == Kind::PrivilegeGrown && finding.object == object);
    Ok(html! {
        h2 { "Requested access" }
        dl id="opens" {
            @if let Some(tenants) = &tenants {
                dt { "Environment" } dd { strong { (render_names(&tenants.environments)) } }
                dt { "Owners" } dd { (render_names(&tenants.owners)) }
            } @else {
                dt { "Environment" } dd { "Unknown: no identity has a credential or a lease template at this target." }
            }
            @if may_decide { dt { "Privileges" } dd { (render_rights(RoleRightsCache::get_or_fetch(request.context(), &grant.target, &grant.role))) } }
            @if let Some(privilege_finding) = privilege_finding {
                dt { "Changed" } dd { (badge(Tone::Warn, "privileges increased")) " " (render_message(&privilege_finding.text.describe())) ", " (render_time(privilege_finding.since.0, request.now)) }
            }
        }
        (render_earlier_grants(request, state, grant))
    })
}

fn render_rights(status: RightsStatus) -> Html {
    html! {
        @match status {
            RightsStatus::Pending => "Loading the privileges from the target.",
            RightsStatus::NotReported => "The target does not list the privileges of this role. Ask its owners.",
            RightsStatus::Failed(error) => { (badge(Tone::Warn, "unknown")) " Failed to read the privileges: " (render_message(&error)) },
            RightsStatus::Available(rights) if rights.is_empty() => "The target lists no privileges for this role.",
            RightsStatus::Available(rights) => ul.rights {
                @for right in rights.iter().take(MAX_RIGHTS) { li { code { (right) } } }
                @if rights.len() > MAX_RIGHTS { li { "and " (rights.len() - MAX_RIGHTS) " more" } }
            },
        }
    }
}

fn render_earlier_grants(request: &PageRequest, state: &State, row: &Grant) -> Html {
    let before = state.grants().range(..row.id).rev().map(|(_, grant)| grant);
    let previous: Vec<&Grant> =
        before.filter(|grant| state.is_same_person(&grant.requester, &row.requester)).collect();
    let recent = previous.iter().filter(|grant| request.now.since(grant.requested) <= RECENT_PERIOD).count();
    let count = |stage: GrantStage| previous.iter().filter(|grant| grant.stage == stage).count();
    let rows = html! {
        @for grant in previous.iter().take(MAX_EARLIER_GRANTS) {
            tr {
                td { (link(&format!("/ui/grants/{}", grant.id), &grant.id.to_string())) }
                td { (render_time(grant.requested.0, request.now)) }
                td { (grant.role) " at " (grant.target) }
                td { (grant.reason) }
                td { (status_badge(grant)) @if let Some(review) = &grant.review { " " (review.by) ": " (review.note) } }
            }
        }
    };
    html! {
        h2 { "Previous access by " (row.requester) }
        @if previous.is_empty() { p { "There are no previous requests." } }
        @else {
            p {
                (previous.len()) " on record, " (recent) " in the last 30 days: " (count(GrantStage::Denied)) " denied, "
                (count(GrantStage::AwaitingReview)) " not reviewed."
            }
            div.records { (table("Earlier requests", &["Grant", "Requested", "Target", "Reason", "State"], &rows)) }
            @if previous.len() > MAX_EARLIER_GRANTS { p { "and " (previous.len() - MAX_EARLIER_GRANTS) " more" } }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_long_list_of_rights_is_truncated_and_escaped() {
        let rights = (0..MAX_RIGHTS + 2).map(|number| format!("SELECT on <t{number:02}>")).collect();
        let rendered = render_rights(RightsStatus::Available(Arc::new(rights))).into_string();
        assert!(
            rendered.contains("<code>SELECT on &lt;t00&gt;</code>") && rendered.contains("and 2 more"),
            "{rendered}"
        );
    }
}
