//! The list of revocations. Each row shows the verdict and the number of consumers in each state.

use std::{collections::BTreeSet, ops::Bound};

use maud::{Html, html};
use model::{State, feed::event::Revocation, name::RevocationId, retention::HistoryKind, time::Time};

use super::{
    owners_of,
    proof::{IdentityLogins, RevocationProof},
    receipts, run_blocking,
};
use crate::{
    components::{badge, link, list_table, render_pruned, render_time},
    error::PageResult,
    layout::{live_region, render_page},
    owners,
    request::PageRequest,
};
use document::FromRow;

const PATH: &str = "/ui/revocations";
const MAX_ROWS: usize = 25;
/// Maximum number of revocations that one request scans when it filters by owner.
const MAX_SCANNED: usize = 5_000;

pub(crate) async fn list_page(request: PageRequest) -> PageResult {
    let state = request.state().await?;
    let before = match request.param("before") {
        "" => Bound::Unbounded,
        id => Bound::Excluded(document::parse::<RevocationId>("before", id)?),
    };
    run_blocking(move || {
        let owner_filter = owners::selected_owners(&request, &state);
        let (revocations, last) = find_revocations(&state, before, owner_filter.as_ref());
        let logins = IdentityLogins::collect(&state, &revocations);
        let lines = html! { @for revocation in &revocations { (render_row(&state, &logins, revocation, request.now)) } };
        let pruned = state.pruned(&HistoryKind::Revocations);
        let content = html! {
            @if !revocations.is_empty() { (list_table("Newest first", &["Proof", "What", "Consumers", "When", "Why"], &lines)) }
            @else if state.revocations().is_empty() && pruned.is_none() { p.empty { "There are no revocations yet." } }
            @else { p.empty { "No revocation matches." } }
            @if let Some(last) = last {
                p { a href=(owners::filtered_url(&request, PATH, &[("before", last.to_string().as_str())])) { "Older" } }
            }
            (render_pruned(pruned.map(FromRow::from_row), request.now))
        };
        render_page(&request, "Revocations", &html! { (owners::render_form(&request, &[])) (live_region(&request, &content)) })
    })
    .await?
}

/// Returns one page of revocations, newest first, and the cursor for the next page.
fn find_revocations<'a>(
    state: &'a State,
    before: Bound<RevocationId>,
    owner_filter: Option<&BTreeSet<String>>,
) -> (Vec<&'a Revocation>, Option<RevocationId>) {
    let (mut revocations, mut last) = (Vec::new(), None);
    for (scanned, (id, revocation)) in state.revocations().range((Bound::Unbounded, before)).rev().enumerate()
    {
        if revocations.len() == MAX_ROWS || scanned == MAX_SCANNED {
            return (revocations, last);
        }
        if owner_filter.is_none()
            || owners_of(state, &revocation.subject)
                .iter()
                .any(|owner| owners::is_selected(owner_filter, owner))
        {
            revocations.push(revocation);
        }
        last = Some(*id);
    }
    (revocations, None)
}

fn render_row<'a>(
    state: &'a State,
    logins: &IdentityLogins<'a>,
    revocation: &'a Revocation,
    now: Time,
) -> Html {
    let proof = RevocationProof::build(state, logins, revocation);
    let receipts = receipts::collect_receipts(state, logins, revocation, now);
    html! {
        tr.revocation id=(revocation.id) {
            td { (badge(proof.tone, &proof.verdict)) }
            td { (link(&format!("{PATH}/{}", revocation.id), &revocation.id.to_string())) " " (revocation.subject) }
            td {
                @match receipts.first() {
                    Some(worst) => (badge(receipts::tone_and_label(worst.progress).0, &receipts::summarize(&receipts))),
                    None => "–",
                }
            }
            td { (render_time(revocation.at.0, now)) }
            td { (document::wording::reason_code(revocation.code.as_str())) ", by " (revocation.by) }
        }
    }
}
