//! Reads a user's refused commands from `ACL LOG`. Redis counts successful commands only for all users together.

use std::collections::BTreeMap;

use ::redis::{Value, from_redis_value_ref};
use futures::future::join_all;
use model::usage::{Action, Coverage, Right, Usage, counted};
use provider_sdk::Fault;

use crate::{answer, permissions, servers::Server};

/// Newest entries of `ACL LOG` to read; by default a server keeps 128.
const ENTRIES: &str = "1024";
/// Commands that drivers send on their own to set up a connection and inspect the server. None of them touches a key.
const GREETINGS: &str = "hello ping echo info role readonly config|get command command|docs command|info \
    client|setinfo client|setname client|getname client|id client|info client|maint_notifications \
    cluster|info cluster|nodes cluster|slots cluster|shards cluster|myid";
/// Prefix of the key and the channel that the .NET driver uses to find a primary.
const DRIVER_NAME_PREFIX: &str = "__Booksleeve_";
/// Maximum length of a key prefix that is reported.
const PREFIX_BYTES: usize = 32;

/// The counters of one server.
struct Counters {
    refused: Vec<(Right, u64)>,
    /// Command counts for all users together.
    calls: Vec<(Action, u64)>,
}

pub async fn used(servers: &[Server], admin: &str, name: &str) -> Usage {
    let (mut per_server, mut gaps) = (Vec::new(), Vec::new());
    for result in join_all(servers.iter().map(|server| counters(server, admin, name))).await {
        match result {
            Ok(counters) => per_server.push(counters),
            Err(fault) => gaps.push(fault.message),
        }
    }
    if per_server.is_empty() {
        return Usage::unmeasured(gaps.join("; "));
    }
    let [reads, writes] = [Action::Read, Action::Write].map(|action| {
        let calls = per_server.iter().flat_map(|it| &it.calls).filter(|(of, _)| *of == action);
        calls.fold(0_u64, |sum, (_, count)| sum.saturating_add(*count))
    });
    let shared = format!(
        "Redis keeps only the latest refusals by user; it counts commands by server, for all users together (reads: {reads}, \
         writes: {writes}), and only a proxy that logs them could attribute them to users"
    );
    gaps.insert(0, shared);
    Usage {
        coverage: Coverage::Partial,
        source: "ACL LOG".to_owned(),
        gap: gaps.join("; "),
        used: Vec::new(),
        refused: counted(per_server.into_iter().flat_map(|it| it.refused)),
    }
}

async fn counters(server: &Server, admin: &str, name: &str) -> Result<Counters, Fault> {
    let session = server.session()?;
    let entries: Vec<BTreeMap<String, Value>> = match session.try_ask(&["ACL", "LOG", ENTRIES]).await {
        Err(error) if error.code() == Some(answer::DENIED) => {
            let place = &session.place;
            return Err(Fault::rejected(format!(
                "the ACL log of {place} is not readable; run: ACL SETUSER {admin} +acl|log"
            )));
        }
        entries => entries.map_err(|error| answer::unsent(&error).within(&session.place))?,
    };
    let statistics: String = session.ask(&["INFO", "commandstats"]).await?;
    Ok(Counters {
        refused: entries.iter().filter_map(|entry| refusal(entry, name)).collect(),
        calls: statistics.lines().filter_map(calls).collect(),
    })
}

/// Parses a log entry of the user `name`. Skips wrong passwords, because Revolve tries them itself.
fn refusal(entry: &BTreeMap<String, Value>, name: &str) -> Option<(Right, u64)> {
    // A key may hold any bytes.
    let text = |field: &str| {
        let bytes: Vec<u8> = from_redis_value_ref(entry.get(field)?).ok()?;
        Some(String::from_utf8_lossy(&bytes).into_owned())
    };
    let object = text("object").filter(|_| text("username").as_deref() == Some(name))?;
    let object = match text("reason")?.as_str() {
        "command" if !GREETINGS.split(' ').any(|it| it == object) => format!("command {object}"),
        reason @ ("key" | "channel") if !object.starts_with(DRIVER_NAME_PREFIX) => {
            format!("{reason} {}", family(&object))
        }
        _ => return None,
    };
    Some((Right::new(Action::Other, object), from_redis_value_ref(entry.get("count")?).ok()?))
}

/// Reduces a key to its prefix, because the rest is often data, such as the token in `session:…`.
fn family(key: &str) -> String {
    let is_word = |text: &str| {
        text.len() <= PREFIX_BYTES && text.chars().all(|c| c.is_ascii_alphabetic() || "_-".contains(c))
    };
    match key.split_once(':') {
        Some((prefix, _)) if is_word(prefix) => format!("{prefix}:*"),
        Some(_) | None => "*".to_owned(),
    }
}

/// Reads a line such as `cmdstat_get:calls=2,usec=9`.
fn calls(line: &str) -> Option<(Action, u64)> {
    let (command, rest) = line.strip_prefix("cmdstat_")?.split_once(":calls=")?;
    Some((permissions::action(command)?, rest.split(',').next()?.parse().ok()?))
}
