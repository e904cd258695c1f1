//! What an approver needs to decide or review: whose systems the role opens, what it may do, and what this person had before.

use std::{
    collections::{BTreeMap, BTreeSet},
    sync::Arc,
};

use api::document::Tone;
use maud::{Markup, html};
use model::{
    State,
    finding::Kind,
    name::TargetName,
    process::grant::{Grant, GrantStage},
    time::Span,
};

use super::{
    rights::{Answer, RoleRights},
    standing,
};
use crate::dashboard::{
    components::{badge, link, prose, table, when},
    history::scan,
    layout::PageError,
    request::PageRequest,
};

/// The most names in a list, rights of a role, and earlier grants.
const NAMES: usize = 8;
const RIGHTS: usize = 30;
const EARLIER: usize = 5;
const RECENT: Span = Span::days(30);

/// Whose logins a target has.
#[derive(Default)]
pub(super) struct Tenants {
    pub(super) environments: BTreeSet<String>,
    owners: BTreeSet<String>,
}

/// The tenants of those of `targets` that have credentials or lease templates.
pub(super) async fn tenants(
    visit: &PageRequest,
    state: &Arc<State>,
    targets: BTreeSet<TargetName>,
) -> Result<BTreeMap<TargetName, Tenants>, PageError> {
    if targets.is_empty() {
        return Ok(BTreeMap::new());
    }
    scan(visit, state, move |state, _| {
        let standing = state.credentials().values().map(|row| (&row.target, &row.identity));
        let leased =
            state.templates().values().flat_map(|row| row.identities.iter().map(|it| (&row.target, it)));
        let mut found: BTreeMap<&TargetName, (BTreeSet<&str>, BTreeSet<&str>)> = BTreeMap::new();
        for (target, identity) in standing.chain(leased).filter(|(target, _)| targets.contains(*target)) {
            let Some(identity) = state.identities().get(identity) else { continue };
            let (environments, owners) = found.entry(target).or_default();
            environments.insert(&identity.environment);
            owners.insert(&identity.owner);
        }
        let owned = |all: BTreeSet<&str>| all.into_iter().map(str::to_owned).collect();
        let tenants =
            |(environments, owners)| Tenants { environments: owned(environments), owners: owned(owners) };
        found.into_iter().map(|(target, it)| (target.clone(), tenants(it))).collect()
    })
    .await
}

pub(super) fn names(all: &BTreeSet<String>) -> Markup {
    html! {
        @if all.is_empty() { "unknown" }
        (all.iter().take(NAMES).map(String::as_str).collect::<Vec<_>>().join(", "))
        @if all.len() > NAMES { " and " (all.len() - NAMES) " more" }
    }
}

/// `may_decide` says whether the target is asked for the rights of the role.
pub(super) async fn of(
    visit: &PageRequest,
    state: &Arc<State>,
    row: &Grant,
    may_decide: bool,
) -> Result<Markup, PageError> {
    let tenants = tenants(visit, state, [row.target.clone()].into()).await?.remove(&row.target);
    let object = format!("target/{}/{}", row.target, row.role);
    let grown = state.findings().values().find(|it| it.kind == Kind::PrivilegeGrown && it.object == object);
    Ok(html! {
        h2 { "What it opens" }
        dl id="opens" {
            @if let Some(tenants) = &tenants {
                dt { "Environment" } dd { strong { (names(&tenants.environments)) } }
                dt { "Owners" } dd { (names(&tenants.owners)) }
            } @else {
                dt { "Environment" } dd { "Unknown: no identity has a credential or a lease template at this target." }
            }
            @if may_decide { dt { "The role may" } dd { (rights(RoleRights::of(visit.context(), &row.target, &row.role))) } }
            @if let Some(grown) = grown {
                dt { "Changed" } dd { (badge(Tone::Warn, "more rights")) " " (prose(&grown.text)) ", " (when(grown.since.0, visit.now)) }
            }
        }
        (earlier(visit, state, row))
    })
}

fn rights(answer: Answer) -> Markup {
    html! {
        @match answer {
            Answer::Awaited => "The target is being asked. Its answer appears here in a moment.",
            Answer::Untold => "The target does not list the rights of this role. Ask its owners.",
            Answer::Failed(why) => { (badge(Tone::Warn, "unknown")) " The target did not say: " (prose(&why)) },
            Answer::Rights(rights) if rights.is_empty() => "The target lists no rights for it.",
            Answer::Rights(rights) => ul.rights {
                @for right in rights.iter().take(RIGHTS) { li { code { (right) } } }
                @if rights.len() > RIGHTS { li { "and " (rights.len() - RIGHTS) " more" } }
            },
        }
    }
}

fn earlier(visit: &PageRequest, state: &State, row: &Grant) -> Markup {
    let before = state.grants().range(..row.id).rev().map(|(_, it)| it);
    let own: Vec<&Grant> = before.filter(|it| state.is_same_person(&it.requester, &row.requester)).collect();
    let recent = own.iter().filter(|it| visit.now.since(it.requested) <= RECENT).count();
    let count = |stage: GrantStage| own.iter().filter(|it| it.stage == stage).count();
    let rows = html! {
        @for it in own.iter().take(EARLIER) {
            tr {
                td { (link(&format!("/ui/grants/{}", it.id), &it.id.to_string())) }
                td { (when(it.requested.0, visit.now)) }
                td { (it.role) " at " (it.target) }
                td { (it.reason) }
                td { (standing(it)) @if let Some(review) = &it.review { " " (review.by) ": " (review.note) } }
            }
        }
    };
    html! {
        h2 { "Earlier access of " (row.requester) }
        @if own.is_empty() { p { "None is on record." } }
        @else {
            p {
                (own.len()) " on record, " (recent) " in the last 30 days: " (count(GrantStage::Denied)) " denied, "
                (count(GrantStage::AwaitingReview)) " not reviewed."
            }
            div.records { (table("Earlier requests", &["Grant", "Requested", "Where", "Reason", "State"], &rows)) }
            @if own.len() > EARLIER { p { "and " (own.len() - EARLIER) " more" } }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_long_list_of_rights_is_cut_and_stays_text() {
        let all = (0..RIGHTS + 2).map(|at| format!("SELECT on <t{at:02}>")).collect();
        let shown = rights(Answer::Rights(Arc::new(all))).into_string();
        assert!(
            shown.contains("<code>SELECT on &lt;t00&gt;</code>") && shown.contains("and 2 more"),
            "{shown}"
        );
    }
}
