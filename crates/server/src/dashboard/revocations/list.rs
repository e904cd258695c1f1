//! The list of revocations: the proof first, and the consumers as counts.

use std::{collections::BTreeSet, ops::Bound};

use maud::{Markup, html};
use model::{State, feed::event::Revocation, name::RevocationId, time::Time};

use super::{
    off_thread, owners_of,
    proof::{Holdings, Proof},
    receipts,
};
use crate::dashboard::{
    components::{badge, link, table, when},
    layout::{Page, live, page},
    owners,
    request::PageRequest,
};

const PATH: &str = "/ui/revocations";
const ROWS: usize = 25;
/// Most revocations that one page looks through for an owner.
const LOOKED_AT: usize = 5_000;

pub(in crate::dashboard) async fn list(visit: PageRequest) -> Page {
    let state = visit.state().await?;
    let before = match visit.asked("before") {
        "" => Bound::Unbounded,
        id => Bound::Excluded(api::parse::<RevocationId>("before", id)?),
    };
    off_thread(move || {
        let wanted = owners::wanted(&visit, &state);
        let (rows, last) = newest(&state, before, wanted.as_ref());
        let holdings = Holdings::of(&state, &rows);
        let lines = html! { @for it in &rows { (line(&state, &holdings, it, visit.now)) } };
        let found = html! {
            @if !rows.is_empty() { (table("Newest first", &["Proof", "What", "Consumers", "When", "Why"], &lines)) }
            @else if state.revocations().is_empty() { p { "Nothing was revoked yet." } }
            @else { p { "No revocation matches." } }
            @if let Some(last) = last {
                p { a href=(owners::address(&visit, PATH, &[("before", last.to_string().as_str())])) { "Older" } }
            }
        };
        page(&visit, "Revocations", &html! { (owners::form(&visit, &[])) (live(&visit, &found)) })
    })
    .await?
}

/// One page, and where the next one begins.
fn newest<'a>(
    state: &'a State,
    before: Bound<RevocationId>,
    wanted: Option<&BTreeSet<String>>,
) -> (Vec<&'a Revocation>, Option<RevocationId>) {
    let (mut rows, mut last) = (Vec::new(), None);
    for (looked_at, (id, row)) in state.revocations().range((Bound::Unbounded, before)).rev().enumerate() {
        if rows.len() == ROWS || looked_at == LOOKED_AT {
            return (rows, last);
        }
        if wanted.is_none_or(|wanted| owners_of(state, &row.subject).iter().any(|it| wanted.contains(*it))) {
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
