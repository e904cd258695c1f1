//! Checks a directory's password policy before a rotation runs into it: how long a password is valid, how soon it may
//! be changed, and how many wrong passwords lock the entry.

use std::time::{SystemTime, UNIX_EPOCH};

use ldap3::{Scope, SearchEntry};
use model::{
    resource::credential::Strategy,
    time::{Span, Time},
};
use provider_sdk::{Fault, PreflightIssue, Requirements};

use crate::{
    must_change, names, password,
    session::{Session, first, values},
    settings::{Directory, Settings},
};

const ANY: &str = "(objectClass=*)";
/// The `pwdAccountLockedTime` of a lock that only an admin can remove (draft-behera-ldap-password-policy, 5.3.3).
const LOCKED_BY_HAND: &str = "000001010000Z";
/// The `userAccountControl` flag for a password that never expires.
const NEVER_ENDS: u64 = 0x10000;
/// Active Directory's timestamp for "never".
const NEVER: u64 = i64::MAX.cast_unsigned();

/// A limit, and the attribute that sets it.
type Rule<T> = Option<(T, &'static str)>;

#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Policy {
    /// The DN of the policy.
    place: String,
    /// How long a password is valid.
    most_age: Rule<Span>,
    /// How old a password must be before it can be changed.
    least_age: Rule<Span>,
    /// How many former passwords are rejected.
    history: Rule<u64>,
    /// How many consecutive wrong passwords lock the entry.
    wrong_ones: Rule<u64>,
    /// Whether the old password has to be sent with the new one.
    wants_old: Rule<()>,
    /// Whether the entry must change its password after Revolve has set it.
    wants_another: Rule<()>,
    /// Whether it may have to, depending on rights that Revolve cannot see, and Revolve may not clear the mark.
    may_want_another: Rule<()>,
}

/// An entry's password state and the policies that may apply to it. There are several if the directory does not reveal
/// which one applies.
#[derive(Debug, Default)]
struct EntryPolicies {
    policies: Vec<Policy>,
    /// When the current password was set, and when it expires.
    began: Option<Time>,
    ends: Option<Time>,
    locked_by: Option<&'static str>,
}

/// Reports the policy issues that affect the rotation of an entry.
pub async fn of_entry(
    session: &mut Session,
    settings: &Settings,
    dn: &str,
    requirements: Requirements<'_>,
) -> Result<Vec<PreflightIssue>, Fault> {
    let mut entry = match settings.directory {
        Directory::ActiveDirectory => active_directory(session, dn).await?,
        Directory::OpenLdap if session.is_389().await? => ruled_389(session, settings, dn).await?,
        Directory::OpenLdap if session.has_ppolicy().await? => openldap(session, dn).await?,
        Directory::OpenLdap => EntryPolicies::default(),
    };
    if !matches!(requirements.strategy, Some(Strategy::SingleUser { .. })) {
        // Only the single-user strategy ever restores an old password.
        entry.policies.iter_mut().for_each(|policy| policy.history = None);
    }
    let is_in_use = requirements
        .current
        .is_some_and(|login| settings.entry(&login.principal).is_ok_and(|it| names::is_same(&it, dn)));
    let marked_by =
        if is_in_use { must_change::marked_by(session, settings.directory, dn).await? } else { None };
    // 389 Directory Server stores the mark as an expiry in 1970.
    entry.ends = entry.ends.filter(|_| marked_by.is_none());
    let mut issues = entry.judge(dn, requirements.lifetime, is_in_use.then(now));
    issues.extend(marked_by.map(|attribute| {
        PreflightIssue::locked_out(format!(
            "`{dn}` must change its password before it can work (`{attribute}`): clear that mark, or rotate the credential"
        ))
    }));
    Ok(issues)
}

impl EntryPolicies {
    /// `now` is given only if the entry holds the password in use.
    fn judge(&self, dn: &str, lifetime: Option<Span>, now: Option<Time>) -> Vec<PreflightIssue> {
        let mut issues = Vec::new();
        if let Some(attribute) = self.locked_by {
            issues.push(missing(format!(
                "`{dn}` was locked manually (`{attribute}`), and a new password would lift the lock: unlock it, or leave it out"
            )));
        }
        for policy in &self.policies {
            let policy_issues = policy.judge(dn, lifetime);
            if self.policies.len() == 1 {
                issues.extend(policy_issues);
            } else {
                let conditional = |it: PreflightIssue| {
                    PreflightIssue::notice(format!("if `{}` applies to it: {}", policy.place, it.message))
                };
                issues.extend(policy_issues.into_iter().map(conditional));
            }
        }
        let by_age = match &self.policies[..] {
            [policy] => policy.most_age.zip(self.began).map(|((age, _), began)| began.plus(age)),
            _ => None,
        };
        if let (Some(now), Some(expiry)) = (now, self.ends.or(by_age)) {
            if expiry <= now {
                issues.push(PreflightIssue::locked_out(format!(
                    "the password of `{dn}` expired at {expiry}, by the policy of the directory"
                )));
            } else if self.policies.is_empty() && lifetime.is_some_and(|lifetime| expiry < now.plus(lifetime))
            {
                issues.push(PreflightIssue::notice(format!(
                    "the password of `{dn}` expires at {expiry}, by the policy of the directory"
                )));
            }
        }
        issues
    }
}

impl Policy {
    fn judge(&self, dn: &str, lifetime: Option<Span>) -> Vec<PreflightIssue> {
        let place = &self.place;
        let mut issues = Vec::new();
        if let Some((age, attribute)) = self.most_age
            && lifetime.is_none_or(|lifetime| lifetime > age)
        {
            let advice = match lifetime {
                Some(lifetime) => {
                    format!("each has to work for {lifetime}: rotate more often, or give it another policy")
                }
                None => "a schedule has to rotate it before then".to_owned(),
            };
            issues.push(PreflightIssue::notice(format!(
                "a password of `{dn}` expires after {age} (`{attribute}` in `{place}`), and {advice}"
            )));
        }
        if let Some((age, attribute)) = self.least_age {
            issues.push(PreflightIssue::notice(format!(
                "a password of `{dn}` cannot be changed for {age} (`{attribute}` in `{place}`): a leaked one would work for that long, unless \
                 Revolve's entry may write `pwdReset`"
            )));
        }
        if let Some((_, attribute)) = self.history {
            issues.push(PreflightIssue::notice(format!(
                "`{place}` refuses former passwords (`{attribute}`): if a rotation of `{dn}` fails half way, its old password cannot be \
                 restored; alternating-users avoids this"
            )));
        }
        if let Some((1, attribute)) = self.wrong_ones {
            issues.push(missing(format!(
                "one wrong password locks `{dn}` (`{attribute}` in `{place}`), and each rotation tries one on purpose: allow more"
            )));
        }
        if let Some(((), attribute)) = self.wants_old {
            issues.push(PreflightIssue::notice(format!(
                "`{attribute}` in `{place}` lets only the root entry change the password of `{dn}` without its old one: give it a \
                 policy without that setting"
            )));
        }
        if let Some(((), attribute)) = self.wants_another {
            issues.push(missing(format!(
                "`{attribute}` in `{place}` makes `{dn}` change each password that Revolve sets, before it can be used: administer with \
                 an entry that is not a password administrator, or switch it off"
            )));
        }
        if let Some(((), attribute)) = self.may_want_another {
            issues.push(PreflightIssue::notice(format!(
                "if Revolve's entry has `manage` access to `userPassword`, `{attribute}` in `{place}` makes `{dn}` change each new \
                 password before it can work: give it `write` access instead, or let it write `pwdReset`"
            )));
        }
        issues
    }
}

/// An entry either names its policy or has the default one, which only the server's configuration names.
async fn openldap(session: &mut Session, dn: &str) -> Result<EntryPolicies, Fault> {
    const OWN: [&str; 3] = ["pwdPolicySubentry", "pwdChangedTime", "pwdAccountLockedTime"];
    let Some(entry) = session.entry(dn, ANY, &OWN).await? else { return Ok(EntryPolicies::default()) };
    let named = match first(&entry, "pwdPolicySubentry") {
        Some(named) => Some(named.to_owned()),
        None => default_policy(session).await,
    };
    let mut found = Vec::new();
    if let Some(named) = named {
        found.extend(session.entry(&named, ANY, &["*"]).await?);
    } else {
        for context in session.root("namingContexts").await? {
            found.extend(session.search(&context, Scope::Subtree, "(objectClass=pwdPolicy)", &["*"]).await?);
        }
    }
    let mut policies: Vec<Policy> = found.iter().map(Policy::of_openldap).collect();
    if policies.iter().any(|policy| policy.may_want_another.is_some())
        && must_change::may_clear_pwd_reset(session, dn).await?
    {
        policies.iter_mut().for_each(|policy| policy.may_want_another = None);
    }
    Ok(EntryPolicies {
        policies,
        began: first(&entry, "pwdChangedTime").and_then(password::read_time),
        ends: None,
        locked_by: (first(&entry, "pwdAccountLockedTime") == Some(LOCKED_BY_HAND))
            .then_some("pwdAccountLockedTime"),
    })
}

/// Returns `None` if the configuration is not readable, as for most users.
async fn default_policy(session: &mut Session) -> Option<String> {
    let found =
        session.search("cn=config", Scope::Subtree, "(olcPPolicyDefault=*)", &["olcPPolicyDefault"]).await;
    let [one] = &found.ok()?[..] else { return None };
    first(one, "olcPPolicyDefault").map(str::to_owned)
}

async fn ruled_389(session: &mut Session, settings: &Settings, dn: &str) -> Result<EntryPolicies, Fault> {
    const OWN: [&str; 3] = ["pwdpolicysubentry", "passwordExpirationTime", "nsAccountLock"];
    let Some(entry) = session.entry(dn, ANY, &OWN).await? else { return Ok(EntryPolicies::default()) };
    let place = first(&entry, "pwdpolicysubentry").unwrap_or("cn=config").to_owned();
    let policy = session.entry(&place, ANY, &["*", "passwordAdminDN"]).await.ok().flatten();
    Ok(EntryPolicies {
        policies: policy.iter().filter_map(|found| Policy::of_389(found, &settings.admin_user)).collect(),
        began: None,
        ends: first(&entry, "passwordExpirationTime").and_then(password::read_time),
        locked_by: is_on(&entry, "nsAccountLock").then_some("nsAccountLock"),
    })
}

async fn active_directory(session: &mut Session, dn: &str) -> Result<EntryPolicies, Fault> {
    const OWN: [&str; 4] =
        ["pwdLastSet", "msDS-UserPasswordExpiryTimeComputed", "userAccountControl", "msDS-ResultantPSO"];
    let Some(entry) = session.entry(dn, ANY, &OWN).await? else { return Ok(EntryPolicies::default()) };
    let domain = session.root("defaultNamingContext").await?.first().cloned().unwrap_or_default();
    let place = first(&entry, "msDS-ResultantPSO").map_or(domain, str::to_owned);
    let ages = ["maxPwdAge", "msDS-MaximumPasswordAge", "lockoutThreshold", "msDS-LockoutThreshold"];
    // Revolve may not be allowed to read a group's own policy, but the entry still shows the resulting expiry.
    let policy = session.entry(&place, ANY, &ages).await.ok().flatten();
    let last_set = number(&entry, "pwdLastSet").filter(|last_set| *last_set > 0);
    let expiry = number(&entry, "msDS-UserPasswordExpiryTimeComputed").filter(|expiry| *expiry > 0);
    let most_age = match (last_set, expiry) {
        _ if number(&entry, "userAccountControl").is_some_and(|flags| flags & NEVER_ENDS != 0) => None,
        (_, Some(NEVER)) => None,
        (Some(last_set), Some(expiry)) => {
            Some(Span(expiry.saturating_sub(last_set) / password::WINDOWS_TICKS_PER_MS))
        }
        _ => policy.as_ref().and_then(|policy| {
            let age = first(policy, "msDS-MaximumPasswordAge").or_else(|| first(policy, "maxPwdAge"))?;
            let ticks = age.strip_prefix('-')?.parse::<u64>().ok().filter(|ticks| *ticks <= NEVER)?;
            Some(Span(ticks / password::WINDOWS_TICKS_PER_MS))
        }),
    };
    let wrong_ones = policy.as_ref().and_then(|policy| {
        let [fine_grained, domain] = ["msDS-LockoutThreshold", "lockoutThreshold"];
        number(policy, fine_grained)
            .map(|limit| (limit, fine_grained))
            .or_else(|| number(policy, domain).map(|limit| (limit, domain)))
    });
    let policy = Policy {
        place,
        most_age: most_age.filter(|age| age.0 > 0).map(|age| (age, "maxPwdAge")),
        wrong_ones,
        ..Policy::default()
    };
    let expiry = expiry.filter(|expiry| *expiry < NEVER).map(password::from_windows_time);
    Ok(EntryPolicies { policies: vec![policy], began: None, ends: expiry, locked_by: None })
}

impl Policy {
    fn of_openldap(entry: &SearchEntry) -> Self {
        let span = |name| positive(entry, name).map(|seconds| (Span::seconds(seconds), name));
        let locks = is_on(entry, "pwdLockout");
        Self {
            place: entry.dn.clone(),
            most_age: span("pwdMaxAge"),
            least_age: span("pwdMinAge"),
            history: positive(entry, "pwdInHistory").map(|count| (count, "pwdInHistory")),
            wrong_ones: positive(entry, "pwdMaxFailure")
                .filter(|_| locks)
                .map(|limit| (limit, "pwdMaxFailure")),
            wants_old: is_on(entry, "pwdSafeModify").then_some(((), "pwdSafeModify")),
            wants_another: None,
            may_want_another: is_on(entry, "pwdMustChange").then_some(((), "pwdMustChange")),
        }
    }

    /// Returns `None` if the policy is not readable.
    fn of_389(entry: &SearchEntry, admin: &str) -> Option<Self> {
        first(entry, "passwordMaxAge").or_else(|| first(entry, "passwordExp"))?;
        let span = |name| positive(entry, name).map(|seconds| (Span::seconds(seconds), name));
        let is_root = [first(entry, "nsslapd-rootdn"), first(entry, "passwordAdminDN")]
            .into_iter()
            .flatten()
            .any(|dn| names::is_same(dn, admin));
        let wrong_ones = positive(entry, "passwordMaxFailure").filter(|_| is_on(entry, "passwordLockout"));
        Some(Self {
            place: entry.dn.clone(),
            most_age: span("passwordMaxAge").filter(|_| is_on(entry, "passwordExp")),
            least_age: span("passwordMinAge").filter(|_| !is_root),
            history: positive(entry, "passwordInHistory")
                .filter(|_| is_on(entry, "passwordHistory") && !is_root)
                .map(|count| (count, "passwordInHistory")),
            wrong_ones: wrong_ones.map(|limit| (limit, "passwordMaxFailure")),
            wants_old: None,
            wants_another: (is_root && is_on(entry, "passwordMustChange"))
                .then_some(((), "passwordMustChange")),
            may_want_another: None,
        })
    }
}

fn missing(message: String) -> PreflightIssue {
    PreflightIssue { fix: None, ..PreflightIssue::missing(message, "") }
}

fn number(entry: &SearchEntry, name: &str) -> Option<u64> {
    first(entry, name)?.parse().ok()
}

fn positive(entry: &SearchEntry, name: &str) -> Option<u64> {
    number(entry, name).filter(|number| *number > 0)
}

fn is_on(entry: &SearchEntry, name: &str) -> bool {
    values(entry, name).iter().any(|value| ["on", "true"].iter().any(|yes| value.eq_ignore_ascii_case(yes)))
}

fn now() -> Time {
    let since = SystemTime::now().duration_since(UNIX_EPOCH).unwrap_or_default();
    Time(u64::try_from(since.as_millis()).unwrap_or(u64::MAX))
}
