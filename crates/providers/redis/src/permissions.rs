//! Turns `may` into ACL rules, and ACL rules into rights. Commands are allowed by name: the categories `@read` and
//! `@write` also hold commands that list or change every key, and grow with each version and module.

use std::collections::BTreeSet;

use provider_sdk::PreflightIssue;
use types::{
    permissions::LeasePermissions,
    usage::{AccessAction, AccessRight},
};

/// Commands that touch no key.
const CONNECTION_COMMANDS: &str = "ping echo hello quit reset client|setname multi exec discard unwatch";
/// Commands that clients need to route requests in a cluster.
const CLUSTER_COMMANDS: &str = "asking readonly readwrite command cluster|slots cluster|shards cluster|nodes";
/// Commands of Redis 7.0 that only read the keys that they name.
const READ_COMMANDS: &str = "exists type ttl pttl expiretime pexpiretime watch get mget getrange strlen getbit bitcount bitpos \
    hget hmget hgetall hkeys hvals hlen hexists hstrlen hrandfield hscan lindex llen lpos lrange \
    scard sismember smismember smembers srandmember sscan sdiff sinter sintercard sunion \
    zcard zcount zlexcount zscore zmscore zrank zrevrank zrange zrangebyscore zrangebylex zrevrange zrevrangebyscore \
    zrevrangebylex zrandmember zscan zdiff zinter zintercard zunion xlen xrange xrevrange xread xpending \
    pfcount geodist geohash geopos geosearch";
/// Commands that change the keys that they name. Those that also return a value, such as `INCR`, need both permissions.
const WRITE_COMMANDS: &str = "del unlink expire pexpire expireat pexpireat persist rename renamenx \
    set setex psetex setnx mset msetnx append setrange setbit getset getdel getex incr incrby incrbyfloat decr decrby \
    hset hmset hsetnx hdel hincrby hincrbyfloat lpush lpushx rpush rpushx linsert lset lrem ltrim \
    lpop rpop lmpop lmove rpoplpush blpop brpop blmpop blmove brpoplpush sadd srem spop smove \
    zadd zincrby zrem zremrangebyrank zremrangebyscore zremrangebylex zpopmin zpopmax zmpop bzpopmin bzpopmax bzmpop \
    xadd xdel xtrim xack xreadgroup pfadd geoadd";
/// Categories that neither read nor write a key by themselves.
const NON_DATA_CATEGORIES: [&str; 5] = ["@admin", "@connection", "@pubsub", "@scripting", "@transaction"];

/// Reports the parts of `may` that Redis cannot express.
pub fn validate(permissions: &LeasePermissions) -> Vec<PreflightIssue> {
    let mut issues = Vec::new();
    if !permissions.columns.is_empty() || !permissions.rows.is_empty() {
        issues.push(PreflightIssue::refused("Redis has no `columns` or `rows`: name narrower key patterns"));
    }
    // The server writes patterns unquoted to its files, and would not start again.
    let is_syntax = |c: char| c.is_whitespace() || c.is_control() || "()\"'".contains(c);
    for pattern in permissions
        .read
        .union(&permissions.write)
        .filter(|pattern| pattern.is_empty() || pattern.contains(is_syntax))
    {
        issues.push(PreflightIssue::refused(format!(
            "`{}` cannot be a key pattern: write `?` for each space, quote or parenthesis",
            pattern.escape_debug()
        )));
    }
    issues
}

/// Returns the ACL rules for permissions that pass [`validate`]. Writes get their own selector, because some read
/// commands, such as `STRLEN`, accept either permission on a key.
pub fn to_acl_rules(permissions: &LeasePermissions, is_clustered: bool) -> Vec<String> {
    let mut rules = vec!["resetchannels".to_owned()];
    rules.extend(allow_rules(CONNECTION_COMMANDS));
    if is_clustered {
        rules.extend(allow_rules(CLUSTER_COMMANDS));
    }
    if !permissions.read.is_empty() {
        rules.extend(
            permissions.read.iter().map(|pattern| format!("%R~{pattern}")).chain(allow_rules(READ_COMMANDS)),
        );
    }
    if !permissions.write.is_empty() {
        let key = |pattern: &String| {
            if permissions.read.contains(pattern) { format!("~{pattern}") } else { format!("%W~{pattern}") }
        };
        let mut selector: Vec<String> = permissions.write.iter().map(key).collect();
        // The server accepts no further pattern after `~*`.
        if selector.iter().any(|rule| rule == "~*") {
            selector = vec!["~*".to_owned()];
        }
        selector.extend(allow_rules(WRITE_COMMANDS));
        rules.push(format!("(resetchannels {})", selector.join(" ")));
    }
    rules
}

/// Returns the key patterns for which these rules allow a command. A category counts unless a later rule removes all of
/// `@read` or `@write`.
pub fn rights_from_rules(rules: &[String]) -> BTreeSet<AccessRight> {
    let (selectors, root): (Vec<&str>, Vec<&str>) =
        rules.iter().map(String::as_str).partition(|rule| rule.starts_with('('));
    let selectors =
        selectors.into_iter().map(|selector| selector.trim_matches(['(', ')']).split(' ').collect());
    selectors.chain([root]).flat_map(|selector: Vec<&str>| selector_rights(&selector)).collect()
}

/// Classifies a command that `may` allows as a read or a write.
pub fn command_action(command: &str) -> Option<AccessAction> {
    let mut lists = [(READ_COMMANDS, AccessAction::Read), (WRITE_COMMANDS, AccessAction::Write)].into_iter();
    lists.find_map(|(list, action)| list.split(' ').any(|name| name == command).then_some(action))
}

fn selector_rights(rules: &[&str]) -> Vec<AccessRight> {
    let mut actions = BTreeSet::new();
    for rule in rules {
        let Some((sign, name)) = rule.split_at_checked(1) else { continue };
        let affected = match name {
            "@read" => vec![AccessAction::Read],
            "@write" => vec![AccessAction::Write],
            _ if name.starts_with('@') && !NON_DATA_CATEGORIES.contains(&name) => {
                vec![AccessAction::Read, AccessAction::Write]
            }
            _ => Vec::from_iter(command_action(name)),
        };
        match (sign, name) {
            ("+", _) => actions.extend(affected),
            ("-", "@all" | "@read" | "@write") => actions.retain(|action| !affected.contains(action)),
            _ => {}
        }
    }
    let mut rights = Vec::new();
    for (flags, pattern) in rules.iter().filter_map(|rule| rule.split_once('~')) {
        let is_given = |action: &&AccessAction| {
            matches!(
                (flags, **action),
                ("" | "%RW", _) | ("%R", AccessAction::Read) | ("%W", AccessAction::Write)
            )
        };
        rights.extend(actions.iter().filter(is_given).map(|action| AccessRight::new(*action, pattern)));
    }
    rights
}

fn allow_rules(commands: &str) -> impl Iterator<Item = String> {
    commands.split(' ').map(|command| format!("+{command}"))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_pattern_cannot_become_a_rule() {
        for pattern in ["", "a +@all", "a)", "(a", "a\nb", "a\"", "a'"] {
            let permissions =
                LeasePermissions { write: [pattern.to_owned()].into(), ..LeasePermissions::default() };
            assert_eq!(validate(&permissions).len(), 1, "{pattern}");
        }
    }

    #[test]
    fn arbitrary_rules_do_not_panic() {
        fuzzing::survives_text(fuzzing::INPUTS, &["user a on %R~é:* -@all +get (~b +@write -set)"], |line| {
            let user = crate::user::AclUser::parse(line).unwrap_or_default();
            assert!(rights_from_rules(&user.rules).iter().all(|right| line.contains(&right.object)));
        });
    }

    #[test]
    fn a_pattern_counts_for_the_commands_of_its_own_selector() {
        let rules = ["~a:*", "%W~b", "&x~y", "+@all", "-@write", "(~c -@all +set)", "(~d -@all +ping)"];
        let expected =
            [AccessRight::new(AccessAction::Read, "a:*"), AccessRight::new(AccessAction::Write, "c")];
        assert_eq!(rights_from_rules(&rules.map(str::to_owned)), expected.into());
    }
}
