//! Reads a user's refused commands from `ACL LOG`. Redis counts successful commands only for all users together.

use std::collections::BTreeMap;

use ::redis::{Value, from_redis_value_ref};
use futures::future::join_all;
use provider_sdk::Fault;
use types::usage::{AccessAction, AccessRight, ObservedUsage, UsageCoverage, sum_by_right};

use crate::errors;
use crate::permissions;
use crate::servers::RedisServer;

/// Newest entries of `ACL LOG` to read; by default a server keeps 128.
const MAX_LOG_ENTRIES: &str = "1024";
/// Commands that drivers send on their own to set up a connection and inspect the server. None of them touches a key.
const DRIVER_SETUP_COMMANDS: &str = "hello ping echo info role readonly config|get command command|docs command|info \
    client|setinfo client|setname client|getname client|id client|info client|maint_notifications \
    cluster|info cluster|nodes cluster|slots cluster|shards cluster|myid";
/// Prefix of the key and the channel that the .NET driver uses to find a primary.
const DRIVER_NAME_PREFIX: &str = "__Booksleeve_";
/// Maximum length of a key prefix that is reported.
const MAX_PREFIX_BYTES: usize = 32;

/// The counters of one server.
struct ServerCounters {
    refused: Vec<(AccessRight, u64)>,
    /// Command counts for all users together.
    calls: Vec<(AccessAction, u64)>,
}

pub async fn measure_usage(servers: &[RedisServer], admin: &str, name: &str) -> ObservedUsage {
    let (mut per_server, mut coverage_gaps) = (Vec::new(), Vec::new());
    for result in join_all(servers.iter().map(|server| read_counters(server, admin, name))).await {
        match result {
            Ok(counters) => per_server.push(counters),
            Err(fault) => coverage_gaps.push(fault.message),
        }
    }
    coverage_gaps.extend(servers.iter().filter_map(RedisServer::discovery_fault).map(|fault| fault.message));
    if per_server.is_empty() {
        return ObservedUsage::unmeasured(coverage_gaps.join("; "));
    }
    let [reads, writes] = [AccessAction::Read, AccessAction::Write].map(|action| {
        let calls = per_server
            .iter()
            .flat_map(|counters| &counters.calls)
            .filter(|(call_action, _)| *call_action == action);
        calls.fold(0_u64, |sum, (_, count)| sum.saturating_add(*count))
    });
    let shared_counters_gap = format!(
        "Redis keeps only the latest refusals by user; it counts commands by server, for all users together (reads: {reads}, \
         writes: {writes}), and only a proxy that logs them could attribute them to users"
    );
    coverage_gaps.insert(0, shared_counters_gap);
    ObservedUsage {
        coverage: UsageCoverage::Partial,
        source: "ACL LOG".to_owned(),
        gap: coverage_gaps.join("; "),
        used: Vec::new(),
        refused: sum_by_right(per_server.into_iter().flat_map(|counters| counters.refused)),
    }
}

async fn read_counters(server: &RedisServer, admin: &str, name: &str) -> Result<ServerCounters, Fault> {
    let session = server.session()?;
    let entries: Vec<BTreeMap<String, Value>> =
        match session.query_raw(&["ACL", "LOG", MAX_LOG_ENTRIES]).await {
            Err(error) if error.code() == Some(errors::NO_PERMISSION) => {
                let place = &session.place;
                return Err(Fault::rejected(format!(
                    "the ACL log of {place} is not readable; run: ACL SETUSER {admin} +acl|log"
                )));
            }
            entries => {
                entries.map_err(|error| errors::classify_read_error(&error).with_context(&session.place))?
            }
        };
    let statistics: String = session.query(&["INFO", "commandstats"]).await?;
    Ok(ServerCounters {
        refused: entries.iter().filter_map(|entry| parse_refusal(entry, name)).collect(),
        calls: statistics.lines().filter_map(parse_command_calls).collect(),
    })
}

/// Parses a log entry of the user `name`. Skips wrong passwords, because Revolve tries them itself.
fn parse_refusal(entry: &BTreeMap<String, Value>, name: &str) -> Option<(AccessRight, u64)> {
    // A key may hold any bytes.
    let text = |field: &str| {
        let bytes: Vec<u8> = from_redis_value_ref(entry.get(field)?).ok()?;
        Some(String::from_utf8_lossy(&bytes).into_owned())
    };
    if text("username")? != name {
        return None;
    }
    let object = text("object")?;
    let object = match text("reason")?.as_str() {
        "command" if !DRIVER_SETUP_COMMANDS.split(' ').any(|command| command == object) => {
            format!("command {object}")
        }
        reason @ ("key" | "channel") if !object.starts_with(DRIVER_NAME_PREFIX) => {
            format!("{reason} {}", key_prefix_pattern(&object))
        }
        _ => return None,
    };
    Some((AccessRight::new(AccessAction::Other, object), from_redis_value_ref(entry.get("count")?).ok()?))
}

/// Reduces a key to its prefix, because the rest is often data, such as the token in `session:…`.
fn key_prefix_pattern(key: &str) -> String {
    let is_word = |text: &str| {
        text.len() <= MAX_PREFIX_BYTES && text.chars().all(|c| c.is_ascii_alphabetic() || "_-".contains(c))
    };
    match key.split_once(':') {
        Some((prefix, _)) if is_word(prefix) => format!("{prefix}:*"),
        Some(_) | None => "*".to_owned(),
    }
}

/// Reads a line such as `cmdstat_get:calls=2,usec=9`.
fn parse_command_calls(line: &str) -> Option<(AccessAction, u64)> {
    let (command, rest) = line.strip_prefix("cmdstat_")?.split_once(":calls=")?;
    Some((permissions::command_action(command)?, rest.split(',').next()?.parse().ok()?))
}
