//! Break-glass: emergency access for people, with an approval and a review, or sealed in an envelope.

use crate::finding::{Kind, derive::FindingSource};

mod commands;
pub mod envelope;
mod findings;
mod review_block;
mod scheduled;
mod unapproved;

pub use commands::*;

pub(super) const FINDINGS: &[FindingSource] = &[
    (Kind::GrantWaiting, |search| {
        Box::new(search.open_grants().filter_map(move |grant| search.grant_waiting(grant)))
    }),
    (Kind::BreakglassUsed, |search| {
        Box::new(search.open_grants().flat_map(move |grant| search.breakglass_used(grant)))
    }),
    (Kind::BreakglassUnapproved, |search| {
        Box::new(search.open_grants().filter_map(move |grant| search.breakglass_unapproved(grant)))
    }),
    (Kind::BreakglassQuiet, |search| {
        Box::new(search.open_grants().filter_map(move |grant| search.breakglass_underreported(grant)))
    }),
    (Kind::BreakglassRoutine, |search| Box::new(search.breakglass_routine())),
    (Kind::GrantUnreviewed, |search| Box::new(search.grant_reviews(Kind::GrantUnreviewed))),
    (Kind::ReviewOverdue, |search| Box::new(search.grant_reviews(Kind::ReviewOverdue))),
    (Kind::EnvelopeOpened, |search| Box::new(search.envelopes_opened())),
    (Kind::EnvelopeDue, |search| Box::new(search.envelopes_due())),
];
