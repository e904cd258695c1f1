//! The list of revocations. Each row shows the verdict and the number of consumers in each state.

use std::{collections::BTreeSet, ops::Bound};

use maud::{Markup, html};
use model::{State, feed::event::Revocation, name::RevocationId, time::Time};

use super::{
    off_thread, owners_of,
    proof::{Holdings, Proof},
    receipts,
};
use crate::{
    components::{badge, link, table, when},
    layout::{Page, live, page},
    owners,
    request::PageRequest,
};

const PATH: &str = "/ui/revocations";
const ROWS: usize = 25;
/// Maximum number of revocations that one request scans when it filters by owner.
const LOOKED_AT: usize = 5_000;

pub(crate) async fn list(request: PageRequest) -> Page {
    let state = request.state().await?;
    let before = match request.asked("before") {
        "" => Bound::Unbounded,
        id => Bound::Excluded(api::parse::<RevocationId>("before", id)?),
    };
    off_thread(move || {
        let owner_filter = owners::wanted(&request, &state);
        let (rows, last) = newest(&state, before, owner_filter.as_ref());
        let holdings = Holdings::of(&state, &rows);
        let lines = html! { @for it in &rows { (line(&state, &holdings, it, request.now)) } };
        let content = html! {
            @if !rows.is_empty() { (table("Newest first", &["Proof", "What", "Consumers", "When", "Why"], &lines)) }
            @else if state.revocations().is_empty() { p { "Nothing was revoked yet." } }
            @else { p { "No revocation matches." } }
            @if let Some(last) = last {
                p { a href=(owners::address(&request, PATH, &[("before", last.to_string().as_str())])) { "Older" } }
            }
        };
        page(&request, "Revocations", &html! { (owners::form(&request, &[])) (live(&request, &content)) })
    })
    .await?
}

/// Returns one page of revocations, newest first, and the cursor for the next page.
fn newest<'a>(
    state: &'a State,
    before: Bound<RevocationId>,
    owner_filter: Option<&BTreeSet<String>>,
) -> (Vec<&'a Revocation>, Option<RevocationId>) {
    let (mut rows, mut last) = (Vec::new(), None);
    for (scanned, (id, row)) in state.revocations().range((Bound::Unbounded, before)).rev().enumerate() {
        if rows.len() == ROWS || scanned == LOOKED_AT {
            return (rows, last);
        }
        if owner_filter.is_none_or(|owner_filter| {
            owners_of(state, &row.subject).iter().any(|it| owner_filter.contains(*it))
        }) {
            rows.push(row);
        }
        last = Some(*id);
    }
    (rows, None)
}

fn line<'a>(state: &'a State, holdings: &Holdings<'a>, row: &'a Revocation, now: Time) -> Markup {
    let proof = Proof::of(state, holdings, row);
    let receipts = receipts::of(state, holdings, row, now);
    html! {
        tr.revocation id=(row.id) {
            td { (badge(proof.tone, &proof.verdict)) }
            td { (link(&format!("{PATH}/{}", row.id), &row.id.to_string())) " " (row.subject) }
            td {
                @match receipts.first() {
                    Some(worst) => (badge(worst.progress.status().0, &receipts::summary(&receipts))),
                    None => "–",
                }
            }
            td { (when(row.at.0, now)) }
            td { (row.code.as_str()) ", by " (row.by) }
        }
    }
}
