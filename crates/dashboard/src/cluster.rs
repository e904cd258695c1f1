//! The cluster page: nodes and their health.

use api::v1;
use document::Tone;
use maud::html;
use v1::admin_service_server::AdminService as _;

use crate::{
    components::{badge, render_message, render_time, table},
    error::PageResult,
    layout::{live_region, render_page},
    request::PageRequest,
};

pub(super) async fn cluster_page(request: PageRequest) -> PageResult {
    let cluster =
        request.service.get_cluster(request.service_request(v1::GetClusterRequest {})).await?.into_inner();
    let rows = html! {
        @for member in &cluster.members {
            @let (tone, state) = match (member.leader, member.reachable, member.awaited) {
                (true, ..) => (Tone::Good, "leader"),
                (false, true, _) => (Tone::Good, "healthy"),
                (false, false, true) => (Tone::Plain, "has not joined yet"),
                (false, false, false) => (Tone::Bad, "unreachable"),
            };
            tr id={ "node-" (member.id) } {
                th scope="row" { "node " (member.id) @if member.id == cluster.node { " (this node)" } }
                td { (badge(tone, state)) }
                td { @if member.voter { "voter" } @else { "non-voter" } }
                td { @match member.lag { Some(lag) => { (lag) " entries" }, None => "–" } }
                td { (member.client_address) }
                td { (member.version) }
            }
        }
    };
    let backup = cluster.last_backup.as_ref();
    let body = html! {
        (table("Nodes", &["Node", "State", "Role", "Lag", "Address", "Version"], &rows))
        dl {
            dt { "Term" } dd { (cluster.term) }
            dt { "Entries applied" } dd { (cluster.applied) " of " (cluster.last_log) }
            @if let Some(offset_ms) = cluster.clock_off_ms { dt { "Clock offset" } dd { (offset_ms) " ms" } }
            dt { "Last backup" } dd {
                @match backup {
                    Some(backup) => { (render_time(backup.at_ms, request.now)) " by " (backup.by) },
                    None => (badge(Tone::Warn, "none yet")),
                }
            }
            @if let Some(backup) = &cluster.continuous_backup {
                dt { "Continuous backup" } dd {
                    @match (backup.complete_until_ms, backup.records_behind) {
                        (0, _) => (badge(Tone::Warn, "no full backup yet")),
                        (_, 0) => (badge(Tone::Good, "up to date")),
                        (until_ms, behind) => { (behind) " audit records behind, complete until " (render_time(until_ms, request.now)) },
                    }
                }
                dt { "Last verified" } dd {
                    @match backup.verified_ms { 0 => "not yet", at_ms => (render_time(at_ms, request.now)) }
                }
            }
            @if cluster.client_certificate_expires_ms > 0 {
                dt { "TLS certificate" } dd { "expires " (render_time(cluster.client_certificate_expires_ms, request.now)) }
            }
            @for reason in &cluster.unready { dt { "This node" } dd { (badge(Tone::Bad, "not ready")) " " (render_message(reason)) } }
        }
    };
    render_page(&request, "Cluster", &live_region(&request, &body))
}
