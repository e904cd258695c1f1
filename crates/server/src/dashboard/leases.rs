//! The leases page.

use api::{document::Tone, resource::Kind, v1};
use maud::html;
use model::{name::GrantId, process::grant::Grant};

use super::{
    changes::{Change, button},
    components::{badge, link, resource, table, when},
    grants::reaches,
    layout::{Page, page},
    request::PageRequest,
    search,
};
use crate::auth::permission::Action;

const ROWS: usize = 50;

pub(super) async fn list(visit: PageRequest) -> Page {
    let state = visit.state().await?;
    let (text, open) = (visit.asked("q").to_lowercase(), visit.asked("state") == "open");
    let leases = state.grants().range(GrantId::FIRST_LEASE..).rev();
    let leases = leases.filter(|(_, row)| !open || row.ended.is_none());
    let is_wanted = |row: &&Grant| {
        let (id, Some(lease)) = (row.id.to_string(), &row.lease) else { return false };
        let all = [id.as_str(), lease.identity.as_str(), row.target.as_str(), &row.role, &lease.task]
            .join(" ")
            .to_lowercase();
        text.split_whitespace().all(|word| all.contains(word))
    };
    let mut leases = leases.map(|(_, row)| row).filter(|row| text.is_empty() || is_wanted(row));
    let found: Vec<_> =
        leases.by_ref().take(ROWS).filter_map(|row| Some((row, v1::Lease::of(row)?))).collect();
    let more = leases.count();
    let may_end = visit.may(Action::EndLease);
    let heads = ["Lease", "Identity", "Where", "Task", "State", "Ends"].into_iter();
    let heads: Vec<&str> = heads.chain(may_end.then_some("Action")).collect();
    let rows = html! {
        @for (row, it) in &found {
            tr {
                td { (link(&format!("/ui/leases/{}", it.id), &it.id)) }
                td { (resource(Kind::Identity, &it.identity)) }
                td { (it.role) " at " (resource(Kind::Target, &it.target)) }
                td { (it.task) @if !it.step.is_empty() { ", " (it.step) } }
                td { (badge(if it.state == "active" { Tone::Good } else { Tone::Plain }, &it.state)) }
                td { @if it.state == "ended" { (it.end_reason) } @else { (when(it.expires_ms, visit.now)) } }
                @if may_end { td { @if it.state == "active" && reaches(&visit, &state, row) { (button(&visit, Change::EndLease, &it.id)) } } }
            }
        }
    };
    let body = html! {
        (search::form(&visit, &[("state", "State", &["open"])]))
        @if found.is_empty() && text.is_empty() && !open { p { "No lease was issued yet." } }
        @else if found.is_empty() { p { "No leases match." } }
        @else {
            (table("Leases, the newest first", &heads, &rows))
            @if more > 0 { p { "and " (more) " more: search to find them" } }
        }
    };
    page(&visit, "Leases", &body)
}
