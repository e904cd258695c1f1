//! What a directory's password policy means for an entry: how long a password works, how soon it may be changed, and after how many
//! wrong ones the entry is locked. Found before a rotation runs into it.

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
/// A lock that only a person takes away (draft-behera-ldap-password-policy, section 5.3.3).
const LOCKED_BY_HAND: &str = "000001010000Z";
/// `userAccountControl`: the password never ends.
const NEVER_ENDS: u64 = 0x10000;
/// A time in Active Directory that never comes.
const NEVER: u64 = i64::MAX.cast_unsigned();

/// A limit, and the attribute that sets it.
type Rule<T> = Option<(T, &'static str)>;

#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Policy {
    /// Where it stands.
    place: String,
    /// How long a password works.
    most_age: Rule<Span>,
    /// How old it must be to be changed.
    least_age: Rule<Span>,
    /// How many former ones are refused.
    history: Rule<u64>,
    /// How many wrong ones in a row lock the entry.
    wrong_ones: Rule<u64>,
    /// Whether the old password has to be sent with the new one.
    wants_old: Rule<()>,
    /// Whether the entry has to choose another one after Revolve has set it.
    wants_another: Rule<()>,
    /// Whether that depends on rights which Revolve cannot see, while it may not clear the mark.
    may_want_another: Rule<()>,
}

/// An entry under the policies that may count for it: more than one where the directory does not tell which.
#[derive(Debug, Default)]
struct EntryPolicies {
    policies: Vec<Policy>,
    /// When the password in use began, or when it ends.
    began: Option<Time>,
    ends: Option<Time>,
    locked_by: Option<&'static str>,
}

/// Finds what blocks the rotation of an entry.
pub async fn of_entry(
    session: &mut Session,
    settings: &Settings,
    dn: &str,
    wanted: Requirements<'_>,
) -> Result<Vec<PreflightIssue>, Fault> {
    let mut found = match settings.directory {
        Directory::ActiveDirectory => active_directory(session, dn).await?,
        Directory::OpenLdap if session.is_389().await? => ruled_389(session, settings, dn).await?,
        Directory::OpenLdap if session.has_ppolicy().await? => openldap(session, dn).await?,
        Directory::OpenLdap => EntryPolicies::default(),
    };
    if !matches!(wanted.strategy, Some(Strategy::SingleUser { .. })) {
        // Only a single password is ever put back.
        found.policies.iter_mut().for_each(|policy| policy.history = None);
    }
    let is_in_use = wanted
        .current
        .is_some_and(|login| settings.entry(&login.principal).is_ok_and(|it| names::is_same(&it, dn)));
    let marked_by =
        if is_in_use { must_change::marked_by(session, settings.directory, dn).await? } else { None };
    // 389 Directory Server stores the mark as an expiry in 1970.
    found.ends = found.ends.filter(|_| marked_by.is_none());
    let mut obstacles = found.judge(dn, wanted.lifetime, is_in_use.then(now));
    obstacles.extend(marked_by.map(|attribute| {
        PreflightIssue::locked_out(format!(
            "`{dn}` must change its password before it can work (`{attribute}`): clear that mark, or rotate the credential"
        ))
    }));
    Ok(obstacles)
}

impl EntryPolicies {
    /// `now` is given where the entry has the password in use.
    fn judge(&self, dn: &str, lifetime: Option<Span>, now: Option<Time>) -> Vec<PreflightIssue> {
        let mut found = Vec::new();
        if let Some(attribute) = self.locked_by {
            found.push(missing(format!(
                "`{dn}` was locked by somebody (`{attribute}`), and a new password would open it: unlock it, or leave it out"
            )));
        }
        for policy in &self.policies {
            let judged = policy.judge(dn, lifetime);
            if self.policies.len() == 1 {
                found.extend(judged);
            } else {
                let maybe = |it: PreflightIssue| {
                    PreflightIssue::notice(format!("if `{}` counts for it: {}", policy.place, it.message))
                };
                found.extend(judged.into_iter().map(maybe));
            }
        }
        let by_age = match &self.policies[..] {
            [policy] => policy.most_age.zip(self.began).map(|((age, _), began)| began.plus(age)),
            _ => None,
        };
        if let (Some(now), Some(ends)) = (now, self.ends.or(by_age)) {
            if ends <= now {
                found.push(PreflightIssue::locked_out(format!(
                    "the password of `{dn}` expired at {ends}, by the policy of the directory"
                )));
            } else if self.policies.is_empty() && lifetime.is_some_and(|lifetime| ends < now.plus(lifetime)) {
                found.push(PreflightIssue::notice(format!(
                    "the password of `{dn}` expires at {ends}, by the policy of the directory"
                )));
            }
        }
        found
    }
}

impl Policy {
    fn judge(&self, dn: &str, lifetime: Option<Span>) -> Vec<PreflightIssue> {
        let place = &self.place;
        let mut found = Vec::new();
        if let Some((age, attribute)) = self.most_age
            && lifetime.is_none_or(|lifetime| lifetime > age)
        {
            let wanted = match lifetime {
                Some(lifetime) => {
                    format!("each has to work for {lifetime}: rotate more often, or give it another policy")
                }
                None => "a schedule has to rotate it before".to_owned(),
            };
            found.push(PreflightIssue::notice(format!(
                "a password of `{dn}` expires after {age} (`{attribute}` in `{place}`), and {wanted}"
            )));
        }
        if let Some((age, attribute)) = self.least_age {
            found.push(PreflightIssue::notice(format!(
                "a password of `{dn}` cannot be changed for {age} (`{attribute}` in `{place}`): a leaked one would work as long, unless \
                 Revolve's entry may write `pwdReset`"
            )));
        }
        if let Some((_, attribute)) = self.history {
            found.push(PreflightIssue::notice(format!(
                "`{place}` refuses former passwords (`{attribute}`): if a rotation of `{dn}` fails half way, its old one cannot be put \
                 back; two users in turn have no such gap"
            )));
        }
        if let Some((1, attribute)) = self.wrong_ones {
            found.push(missing(format!(
                "one wrong password locks `{dn}` (`{attribute}` in `{place}`), and each rotation tries one on purpose: allow more"
            )));
        }
        if let Some(((), attribute)) = self.wants_old {
            found.push(PreflightIssue::notice(format!(
                "`{attribute}` in `{place}` lets nobody but the root entry change the password of `{dn}` without its old one: give it a \
                 policy without"
            )));
        }
        if let Some(((), attribute)) = self.wants_another {
            found.push(missing(format!(
                "`{attribute}` in `{place}` makes `{dn}` change each password that Revolve sets, before it can be used: administer with \
                 an entry that is no password administrator, or switch it off"
            )));
        }
        if let Some(((), attribute)) = self.may_want_another {
            found.push(PreflightIssue::notice(format!(
                "if Revolve's entry has `manage` access to `userPassword`, `{attribute}` in `{place}` makes `{dn}` change each new \
                 password before it can work: give it `write` access instead, or let it write `pwdReset`"
            )));
        }
        found
    }
}

/// The entry names its policy, or the default one counts, which only the configuration names.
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

/// Few may read the configuration: then it is not known.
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
    // Policies of single groups may be closed to Revolve; what follows from one stands in the entry all the same.
    let policy = session.entry(&place, ANY, &ages).await.ok().flatten();
    let set = number(&entry, "pwdLastSet").filter(|set| *set > 0);
    let ends = number(&entry, "msDS-UserPasswordExpiryTimeComputed").filter(|ends| *ends > 0);
    let most_age = match (set, ends) {
        _ if number(&entry, "userAccountControl").is_some_and(|flags| flags & NEVER_ENDS != 0) => None,
        (_, Some(NEVER)) => None,
        (Some(set), Some(ends)) => Some(Span(ends.saturating_sub(set) / password::WINDOWS_TICKS_PER_MS)),
        _ => policy.as_ref().and_then(|policy| {
            let age = first(policy, "msDS-MaximumPasswordAge").or_else(|| first(policy, "maxPwdAge"))?;
            let ticks = age.strip_prefix('-')?.parse::<u64>().ok().filter(|ticks| *ticks <= NEVER)?;
            Some(Span(ticks / password::WINDOWS_TICKS_PER_MS))
        }),
    };
    let wrong_ones = policy.as_ref().and_then(|policy| {
        let [own, domain] = ["msDS-LockoutThreshold", "lockoutThreshold"];
        number(policy, own)
            .map(|most| (most, own))
            .or_else(|| number(policy, domain).map(|most| (most, domain)))
    });
    let policy = Policy {
        place,
        most_age: most_age.filter(|age| age.0 > 0).map(|age| (age, "maxPwdAge")),
        wrong_ones,
        ..Policy::default()
    };
    let ends = ends.filter(|ends| *ends < NEVER).map(password::from_windows_time);
    Ok(EntryPolicies { policies: vec![policy], began: None, ends, locked_by: None })
}

impl Policy {
    fn of_openldap(found: &SearchEntry) -> Self {
        let span = |name| positive(found, name).map(|seconds| (Span::seconds(seconds), name));
        let locks = is_on(found, "pwdLockout");
        Self {
            place: found.dn.clone(),
            most_age: span("pwdMaxAge"),
            least_age: span("pwdMinAge"),
            history: positive(found, "pwdInHistory").map(|count| (count, "pwdInHistory")),
            wrong_ones: positive(found, "pwdMaxFailure")
                .filter(|_| locks)
                .map(|most| (most, "pwdMaxFailure")),
            wants_old: is_on(found, "pwdSafeModify").then_some(((), "pwdSafeModify")),
            wants_another: None,
            may_want_another: is_on(found, "pwdMustChange").then_some(((), "pwdMustChange")),
        }
    }

    /// `None` if nothing of it may be read.
    fn of_389(found: &SearchEntry, admin: &str) -> Option<Self> {
        first(found, "passwordMaxAge").or_else(|| first(found, "passwordExp"))?;
        let span = |name| positive(found, name).map(|seconds| (Span::seconds(seconds), name));
        let is_root = [first(found, "nsslapd-rootdn"), first(found, "passwordAdminDN")]
            .into_iter()
            .flatten()
            .any(|dn| names::is_same(dn, admin));
        let wrong_ones = positive(found, "passwordMaxFailure").filter(|_| is_on(found, "passwordLockout"));
        Some(Self {
            place: found.dn.clone(),
            most_age: span("passwordMaxAge").filter(|_| is_on(found, "passwordExp")),
            least_age: span("passwordMinAge").filter(|_| !is_root),
            history: positive(found, "passwordInHistory")
                .filter(|_| is_on(found, "passwordHistory") && !is_root)
                .map(|count| (count, "passwordInHistory")),
            wrong_ones: wrong_ones.map(|most| (most, "passwordMaxFailure")),
            wants_old: None,
            wants_another: (is_root && is_on(found, "passwordMustChange"))
                .then_some(((), "passwordMustChange")),
            may_want_another: None,
        })
    }
}

fn missing(what: String) -> PreflightIssue {
    PreflightIssue { fix: None, ..PreflightIssue::missing(what, "") }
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
