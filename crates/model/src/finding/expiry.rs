//! Findings about tokens and client certificates that expire soon or have expired.

use std::{cell::LazyCell, collections::BTreeMap};

use super::{Finding, Kind, derive::FindingSearch, lifetime::reissue_command, sanitize_line};
pub use crate::caps::expiry_warning_period;
use crate::{
    access::{certificate::Certificate, purpose::TokenPurpose, token::Token},
    caps,
    name::{ConsumerName, IdentityName},
    time::{Span, Time},
};

const EXPIRED_CAUSE: &str = "tokens and certificates have expired";

/// Like [`expiry_warning_period`], for what clients of earlier releases renew only when a third of its lifetime is left.
/// The client gets a day to do so.
fn renewal_warning_period(lifetime: Span) -> Option<Span> {
    expiry_warning_period(lifetime).map(|period| period.min(Span(lifetime.0 / 3 - Span::days(1).0)))
}

/// The [`Finding::revision`] of a finding about a date: it is sent when it is raised, shortly before the date, and at
/// the date.
pub(super) fn reminder_revision(date: Time, now: Time) -> u32 {
    1 + u32::from(date.since(now) <= caps::EXPIRY_REMINDER) + u32::from(date <= now)
}

/// The owners and the environment of a token or certificate.
struct AccessHolder<'a> {
    owners: Vec<String>,
    environment: &'a str,
}

impl<'a> FindingSearch<'a> {
    pub(super) fn access_ending(self) -> impl Iterator<Item = Finding> + 'a {
        let tokens = self.state.tokens_by_purpose().into_iter().flat_map(move |(purpose, tokens)| {
            tokens.iter().filter_map(|token| self.token_ending(token, purpose, &tokens)).collect::<Vec<_>>()
        });
        tokens.chain(
            self.latest_certificates()
                .into_values()
                .filter_map(move |it| self.at_real_time().certificate_ending(it)),
        )
    }

    /// Names the cause in findings about consumers that can no longer call the cluster.
    pub(super) fn with_expired_access(
        self,
        findings: impl Iterator<Item = Finding> + 'a,
    ) -> impl Iterator<Item = Finding> + 'a {
        let access = LazyCell::new(move || (self.state.tokens_by_purpose(), self.latest_certificates()));
        findings.map(move |mut finding| {
            let name = finding.object.split('/').nth(1).and_then(|name| name.parse().ok());
            let Some(consumer) = name.and_then(|name| self.state.consumers().get(&name)) else {
                return finding;
            };
            let (tokens, certificates) = &*access;
            let tokens = tokens.get(&TokenPurpose::Consumer(&consumer.name)).into_iter().flatten();
            let token = tokens.max_by_key(|token| token.expires.unwrap_or(Time::MAX));
            let passed = |expiry: Option<Time>, now: Time| expiry.filter(|expiry| *expiry <= now);
            let certificate = certificates.get(consumer.name.as_str());
            if let Some((token, expiry)) =
                token.and_then(|token| Some((token, passed(token.expires, self.now)?)))
            {
                let expiry = self.describe_expiry(expiry);
                finding.text = format!(
                    "The last token of consumer `{}` (`{}`) {expiry}, so it needs a new one. {}",
                    consumer.name, token.name, finding.text
                );
                finding.next_step = reissue_command(token);
            } else if let Some(expiry) = certificate.and_then(|it| passed(it.expires, self.clock)) {
                let expiry = self.at_real_time().describe_expiry(expiry);
                finding.text = format!(
                    "The client certificate of consumer `{}` {expiry}, so it needs a new one. {}",
                    consumer.name, finding.text
                );
            }
            finding
        })
    }

    /// Of the certificates with the same name, the one that expires last.
    fn latest_certificates(self) -> BTreeMap<&'a str, &'a Certificate> {
        let mut latest_by_name = BTreeMap::<&str, &Certificate>::new();
        for certificate in
            self.state.certificates().values().filter(|certificate| certificate.revoked.is_none())
        {
            if let Some(name) = &certificate.name {
                let latest = latest_by_name.entry(name.as_str()).or_insert(certificate);
                if latest.expires < certificate.expires {
                    *latest = certificate;
                }
            }
        }
        latest_by_name
    }

    /// `peers` are all tokens with the same purpose.
    fn token_ending(self, token: &'a Token, purpose: TokenPurpose<'_>, peers: &[&Token]) -> Option<Finding> {
        let expiry = token.expires?;
        let lifetime = expiry.since(token.renewed.unwrap_or(token.issued));
        let period = if !token.is_refreshable() {
            expiry_warning_period(lifetime)?
        } else if self.state.is_renewed_late_below_level_4(token) {
            renewal_warning_period(lifetime)?
        } else {
            // Its holder refreshes it halfway through, or at its first run after that.
            expiry_warning_period(lifetime)?.min(Span(lifetime.0 / 3))
        };
        let since = Some(Time(expiry.0.saturating_sub(period.0))).filter(|since| *since <= self.now)?;
        let is_history = self.now.since(expiry) > caps::EXPIRED_ACCESS_REPORTED_FOR;
        // Several hosts of one consumer may each have a token, so an older one of another principal replaces nothing.
        let is_successor = |other: &&Token| {
            other.expires.is_none_or(|other_expiry| other_expiry > expiry)
                && other.terms.invitation().is_none()
                && (other.principal == token.principal || other.issued >= since || is_history)
        };
        if peers.iter().any(is_successor) || is_history && !self.state.is_access_still_needed(purpose, expiry)
        {
            return None;
        }
        let (name, principal) = (&token.name, sanitize_line(&token.principal));
        let text = format!(
            "Token `{name}` of `{principal}` {}. Issue a new one, and give it to its holder.",
            self.describe_expiry(expiry)
        );
        let finding =
            Finding::new(Kind::AccessEnding, format!("token/{name}"), since, text, reissue_command(token));
        self.for_holder(finding, expiry, self.holder_of_token(token))
    }

    fn certificate_ending(self, certificate: &Certificate) -> Option<Finding> {
        let (name, expiry) = (certificate.name.as_ref()?.as_str(), certificate.expires?);
        let period = renewal_warning_period(expiry.since(certificate.recorded))?;
        let since = Some(Time(expiry.0.saturating_sub(period.0))).filter(|since| *since <= self.now)?;
        // A certificate is tied to its user only by its name.
        let token = name.parse().ok().and_then(|name| self.state.tokens().get(&name));
        let consumer = token.and_then(|token| token.consumer.clone()).or_else(|| name.parse().ok());
        let consumer = consumer.filter(|consumer| self.state.consumers().contains(consumer));
        if consumer.is_none() && self.now.since(expiry) > caps::EXPIRED_ACCESS_REPORTED_FOR {
            return None;
        }
        let identity = token.and_then(|token| token.identity.clone()).or_else(|| name.parse().ok());
        let (advice, next_step) = if expiry <= self.now {
            (
                "Issue a new one, and give it to that client.",
                format!("revolve certificate issue {name} --out DIR"),
            )
        } else {
            ("Renew it on the host that uses it.", "revolve certificate renew".to_owned())
        };
        let text = format!("The client certificate of `{name}` {}. {advice}", self.describe_expiry(expiry));
        let object = format!("certificate/{}", certificate.serial);
        let holder = self.holder(name, consumer.as_ref(), identity.as_ref());
        self.for_holder(Finding::new(Kind::AccessEnding, object, since, text, next_step), expiry, holder)
    }

    /// The owners of a token, if the selector matches one of them.
    pub(super) fn selected_owners_of_token(self, token: &Token) -> Option<Vec<String>> {
        self.selected_owners(self.holder_of_token(token))
    }

    fn holder_of_token(self, token: &Token) -> AccessHolder<'a> {
        let mut holder = self.holder(&token.principal, token.consumer.as_ref(), token.identity.as_ref());
        if let Some(network) = token.terms.network() {
            let targets =
                self.state.targets().values().filter(|target| target.network.as_ref() == Some(network));
            holder
                .owners
                .extend(targets.filter_map(|target| self.selected_owners_at(&target.name)).flatten());
        }
        holder
    }

    fn holder(
        self,
        name: &str,
        consumer: Option<&ConsumerName>,
        identity: Option<&IdentityName>,
    ) -> AccessHolder<'a> {
        let consumer = consumer.and_then(|name| self.state.consumers().get(name));
        let identity = identity.and_then(|name| self.state.identities().get(name));
        let declared = consumer
            .map(|consumer| (&consumer.owner, consumer.settings.environment.as_str()))
            .or_else(|| identity.map(|identity| (&identity.owner, identity.environment.as_str())));
        AccessHolder {
            owners: declared.map(|(owner, _)| owner.clone()).into_iter().chain([name.to_owned()]).collect(),
            environment: declared.map_or("", |(_, environment)| environment),
        }
    }

    fn selected_owners(self, holder: AccessHolder<'_>) -> Option<Vec<String>> {
        let is_selected = self.selector.targets.is_empty()
            && self.selector.matches_environment(holder.environment)
            && holder.owners.iter().any(|owner| self.selector.matches_owner(owner));
        is_selected.then_some(holder.owners)
    }

    fn for_holder(self, mut finding: Finding, expiry: Time, holder: AccessHolder<'_>) -> Option<Finding> {
        finding.revision = reminder_revision(expiry, self.now);
        if expiry <= self.now {
            EXPIRED_CAUSE.clone_into(&mut finding.cause);
        }
        Some(finding.with_owners(self.selected_owners(holder)?))
    }
}
