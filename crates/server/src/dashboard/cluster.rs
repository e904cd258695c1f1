//! The cluster page: nodes and their health.

use api::{document::Tone, v1};
use maud::html;
use v1::admin_service_server::AdminService as _;

use super::{
    components::{badge, prose, table, when},
    layout::{Page, live, page},
    request::PageRequest,
};

pub(super) async fn show(visit: PageRequest) -> Page {
    let it = visit.service.get_cluster(visit.with(v1::GetClusterRequest {})).await?.into_inner();
    let rows = html! {
        @for member in &it.members {
            @let (tone, state) = match (member.leader, member.reachable, member.awaited) {
                (true, ..) => (Tone::Good, "leads"),
                (false, true, _) => (Tone::Good, "answers"),
                (false, false, true) => (Tone::Plain, "has not joined yet"),
                (false, false, false) => (Tone::Bad, "does not answer"),
            };
            tr id={ "node-" (member.id) } {
                th scope="row" { "node " (member.id) @if member.id == it.node { " (this one)" } }
                td { (badge(tone, state)) }
                td { @if member.voter { "voter" } @else { "non-voter" } }
                td { @match member.lag { Some(lag) => { (lag) " entries" }, None => "–" } }
                td { (member.client_address) }
                td { (member.version) }
            }
        }
    };
    let backup = it.last_backup.as_ref();
    let body = html! {
        (table("Nodes", &["Node", "State", "Vote", "Behind", "Address", "Version"], &rows))
        dl {
            dt { "Term" } dd { (it.term) }
            dt { "Entries applied" } dd { (it.applied) " of " (it.last_log) }
            @if let Some(off) = it.clock_off_ms { dt { "Clock of this node" } dd { (off) " ms off" } }
            dt { "Last backup" } dd {
                @match backup {
                    Some(backup) => { (when(backup.at_ms, visit.now)) " by " (backup.by) },
                    None => (badge(Tone::Warn, "none yet")),
                }
            }
            @if it.client_certificate_expires_ms > 0 {
                dt { "Certificate of this port" } dd { "ends " (when(it.client_certificate_expires_ms, visit.now)) }
            }
            @for why in &it.unready { dt { "This node" } dd { (badge(Tone::Bad, "not ready")) " " (prose(why)) } }
        }
    };
    page(&visit, "Cluster", &live(&visit, &body))
}
