//! Renders the cluster and its nodes.

mod advice;

use document::{Cluster, Member};
use model::time::{Span, Time};

use crate::output::{Output, TableCell, TableRow, TextView, Tone, time_format};

impl TextView for Cluster {
    fn render_text(&self, output: &Output) -> String {
        let mut text = format!(
            "leader   {}\nterm     {}\napplied  {} of {}, seen by node-{}\ndigest   {}\n",
            self.leader.map_or_else(|| "none".to_owned(), |id| format!("node-{id}")),
            self.term,
            self.applied,
            self.last_log,
            self.node,
            self.digest,
        );
        if let Some(offset_ms) = self.clock_off_ms {
            let direction = if offset_ms > 0 { "ahead" } else { "behind" };
            text.push_str(&format!(
                "clock    that of node-{} is {} {direction} and is not followed: set it right, or restart the node if it is\n",
                self.node,
                Span(offset_ms.unsigned_abs()),
            ));
        }
        if self.disk_full {
            text.push_str(&format!(
                "disk     full on node-{}, which refuses writes until you free space\n",
                self.node
            ));
        }
        text.push_str(&render_feature_level(self));
        if self.changing {
            text.push_str(
                "voters   a change is under way: a majority of the old and of the new ones must agree\n",
            );
        }
        let client = match self.client_certificate_expires.0 {
            0 => String::new(),
            end => format!(", client port {}", time_format::format_utc(Time(end))),
        };
        let peer = time_format::format_utc(Time(self.peer_certificate_expires.0));
        text.push_str(&format!("certs    of node-{} good until: peer port {peer}{client}\n", self.node));
        let backup = self.last_backup.as_ref().map_or_else(
            || "none yet: see `revolve help restore`".to_owned(),
            |backup| {
                format!(
                    "{} by {}, up to entry {}",
                    time_format::format_with_relative(backup.at.0, output.now()),
                    backup.by,
                    backup.applied
                )
            },
        );
        text.push_str(&format!("backup   {backup}\n"));
        if let Some(backup) = &self.continuous_backup {
            text.push_str(&format!("archive  {}\n", super::backup::describe_progress(backup, output)));
        }
        text.push_str(&format!("\n{}", output.render_table(&self.members)));
        let next = advice::next_steps(self);
        if !next.is_empty() {
            text.push_str(&format!("\n{}\n", next.join("\n")));
        }
        text
    }
}

/// Renders the feature level and the nodes that hold it back. A binary that predates feature levels reports none.
fn render_feature_level(cluster: &Cluster) -> String {
    let supported_levels = || cluster.members.iter().filter_map(|member| member.known_level);
    let (Some(newest), 1..) = (supported_levels().max(), cluster.level) else { return String::new() };
    if newest <= cluster.level {
        return format!("level    {}\n", cluster.level);
    }
    let is_outdated = |member: &&Member| member.known_level.is_none_or(|supported| supported < newest);
    let outdated: Vec<String> = cluster.members.iter().filter(is_outdated).map(TableRow::name).collect();
    let when = if outdated.is_empty() {
        "in a moment".to_owned()
    } else {
        format!("when {} runs a program that knows it", outdated.join(" and "))
    };
    format!("level    {}, and {newest} {when}\n", cluster.level)
}

impl TableRow for Member {
    const HEADERS: &'static [&'static str] = &["node", "role", "state", "lag", "client address", "version"];
    const WIDE_HEADERS: &'static [&'static str] = &["peer address", "storage"];

    fn name(&self) -> String {
        format!("node-{}", self.id)
    }

    fn cells(&self, _now: Time) -> Vec<TableCell> {
        let role = match (self.leader, self.voter) {
            (true, _) => "leader",
            (false, true) => "voter",
            (false, false) if self.awaited => "awaited",
            (false, false) => "learner",
        };
        let state = if self.awaited {
            TableCell::with_tone("not come yet", Tone::Warn)
        } else if self.reachable {
            TableCell::with_tone("reachable", Tone::Good)
        } else {
            TableCell::with_tone("unreachable", Tone::Bad)
        };
        vec![
            self.name().into(),
            role.into(),
            state,
            self.lag.map_or_else(String::new, |lag| lag.to_string()).into(),
            self.client_address.clone().into(),
            self.version.clone().into(),
        ]
    }

    fn wide_cells(&self, _now: Time) -> Vec<TableCell> {
        vec![self.peer_address.clone().into(), self.storage.clone().into()]
    }
}
