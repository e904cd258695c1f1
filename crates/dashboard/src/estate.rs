//! The overview's summary of all secrets: their ages, what expires soon, what never rotates, and how quickly
//! revocations were proven.

use document::{
    Tone,
    credential_health::{self, CredentialHealthIndex},
};
use maud::{Html, html};
use model::{
    State,
    finding::count_of,
    name::CredentialName,
    resource::{credential::Credential, notification::ResourceSelector},
    time::{Span, Time},
};

use crate::{
    causes::matching_identity,
    components::render_time,
    filter::filtered_url,
    request::PageRequest,
    revocations::proof::{IdentityLogins, RevocationProof, time_since_revocation},
    search::credentials::ActiveHolds,
};

/// The lowest age of each group, its label, and the CSS class that colours its bar (good, link, warning, bad).
const AGE_GROUPS: [(Span, &str, &str); 4] = [
    (Span(0), "Under 30 days", "g"),
    (Span::days(30), "30 to 90 days", "k"),
    (Span::days(90), "Up to a year", "w"),
    (Span::days(365), "Over a year", "b"),
];
const EXPIRY_HORIZON: Span = Span::days(30);
const MAX_EXPIRING_SHOWN: usize = 3;
/// How many of the newest revocations are considered.
const RECENT_REVOCATIONS: usize = 50;

#[derive(Default)]
pub(super) struct EstateSummary {
    ages: [usize; AGE_GROUPS.len()],
    /// The earliest first.
    expiring: Vec<(Time, CredentialName)>,
    /// The number of credentials with a known problem.
    pub(super) unhealthy: usize,
    unscheduled: usize,
    paused: usize,
    held: usize,
    /// The time from each recent revocation to its proof, shortest first.
    proof_times: Vec<Span>,
    unproven: usize,
}

impl EstateSummary {
    pub(super) fn compute(state: &State, selector: &ResourceSelector, now: Time) -> Self {
        let is_selected = |row: &&Credential| {
            selector.is_empty() || matching_identity(state, selector, &row.name).is_some()
        };
        let (mut summary, holds) = (Self::default(), ActiveHolds::collect(state));
        let health = CredentialHealthIndex::new(state, now);
        for credential in state.credentials().values().filter(is_selected) {
            let (_, tone) = credential_health::label(health.health_of(credential));
            summary.unhealthy += usize::from(matches!(tone, Tone::Warn | Tone::Bad));
            summary.add_credential(state, &holds, credential, now);
        }
        let revocations: Vec<_> = state.revocations().values().rev().take(RECENT_REVOCATIONS).collect();
        let logins = IdentityLogins::collect(state, &revocations);
        for revocation in revocations {
            if selector.is_empty() || logins.credentials(state, &revocation.subject).iter().any(is_selected) {
                let proof = RevocationProof::build(state, &logins, revocation);
                // Skip a login that was already refused before its revocation: it would make the times look shorter.
                let proven_at = proof.proven_at().filter(|at| *at >= revocation.at);
                summary.proof_times.extend(proven_at.map(|at| time_since_revocation(revocation, at)));
                summary.unproven += usize::from(proof.is_outstanding());
            }
        }
        summary.expiring.sort_unstable();
        summary.proof_times.sort_unstable();
        summary
    }

    fn add_credential(&mut self, state: &State, holds: &ActiveHolds<'_>, credential: &Credential, now: Time) {
        match state.schedule_of(&credential.name) {
            None => self.unscheduled += 1,
            Some(schedule) if schedule.paused.is_some() => self.paused += 1,
            Some(_) => self.held += usize::from(holds.covers(credential)),
        }
        let current =
            credential.current.and_then(|number| state.versions().get(&(credential.name.clone(), number)));
        let Some(version) = current else { return };
        let group = AGE_GROUPS.iter().rposition(|(from, ..)| *from <= now.since(version.created));
        self.ages[group.unwrap_or_default()] += 1;
        let expires = version.times.expires.filter(|at| *at <= now.plus(EXPIRY_HORIZON));
        self.expiring.extend(expires.map(|at| (at, credential.name.clone())));
    }

    pub(super) fn render(&self, request: &PageRequest) -> Html {
        let credentials_url =
            |name, value| filtered_url(request, "/ui/credentials", &[(name, value), ("severity", "")]);
        let (total, unrotated) =
            (self.ages.iter().sum::<usize>().max(1), self.unscheduled + self.paused + self.held);
        html! {
            div.estate #estate {
                section #ages {
                    h2 { a href=(credentials_url("sort", "age")) title="An adopted secret counts from its adoption" { "Age of secrets" } }
                    @for ((_, label, class), count) in AGE_GROUPS.into_iter().zip(self.ages) {
                        p.bar {
                            svg aria-hidden="true" { rect class=(class) height="100%" width={ ((100 * count).div_ceil(total)) "%" } {} }
                            span { (label) } " " b { (count) }
                        }
                    }
                }
                section #expiring {
                    h2 { "Expiring within 30 days" }
                    b.warn[!self.expiring.is_empty()] { (self.expiring.len()) }
                    @for (at, name) in self.expiring.iter().take(MAX_EXPIRING_SHOWN) {
                        p { a href={ "/ui/credentials/" (name) } { (name) } " " (render_time(at.0, request.now)) }
                    }
                    @if self.expiring.is_empty() { p { "No credential is known to expire." } }
                }
                section #unrotated {
                    h2 { "Not being rotated" }
                    b.warn[unrotated > 0] { (unrotated) }
                    @for (count, state) in [(self.unscheduled, "without a schedule"), (self.paused, "paused"), (self.held, "on hold")] {
                        @if count > 0 { p { a href=(credentials_url("state", state)) { (count) " " (state) } } }
                    }
                    @if unrotated == 0 { p { "Every credential has a schedule." } }
                }
                section #proof-times {
                    h2 { a href=(filtered_url(request, "/ui/revocations", &[("severity", "")])) { "From revocation to proof" } }
                    @if let Some(longest) = self.proof_times.last() {
                        b { (self.proof_times[self.proof_times.len() / 2]) }
                        p { "Median of " (count_of(self.proof_times.len(), "recent revocation")) "; the longest took " (longest) "." }
                    } @else {
                        b { "–" }
                        @if self.unproven == 0 { p { "No recent revocation was timed." } }
                    }
                    @if self.unproven > 0 { p.bad { (self.unproven) " not proven" } }
                }
            }
        }
    }
}
