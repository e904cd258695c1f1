//! Documents of granted and used rights, and of the templates that follow from them.

use super::{Resource, Span, Timestamp, field::document};
use crate::v1;

document! {
    /// What an identity is granted, beside what it has used
    struct Reach shows v1::GetReachResponse {
        identity: String,
        /// How far the verdicts look back
        window: Span = window_ms,
        accesses: Vec<AccessUsage>,
        /// How many more templates and credentials it has
        unlisted: u64,
    }
}

document! {
    /// The use of one template or credential
    struct AccessUsage shows v1::AccessUsage {
        /// `template` or `credential`
        kind: String,
        name: String,
        target: String,
        /// The first measurement; all counts are from then on
        since: Timestamp = since_ms,
        /// The last measurement
        measured: Timestamp = measured_ms,
        /// Leases that have ended, or looks at a standing login
        runs: u64,
        /// Those of them in which all use could be seen
        whole_runs: u64,
        /// What counted, such as `pg_stat_statements`
        source: Option<String>,
        /// What could not be seen within the window
        gap: Option<String>,
        rights: Vec<RightUsage>,
        /// How many more rights are granted
        unlisted: u64,
    }
}

document! {
    /// One action on one object
    struct RightUsage shows v1::RightUsage {
        /// `read`, `write` or `use`
        action: String,
        object: String,
        granted: bool,
        /// Within the window: `used`, `unused`, `refused`, or `unknown` if its use could not be seen
        verdict: String,
        uses: u64,
        /// When the last use was measured
        last_used: Timestamp = last_used_ms,
        /// How often the target refused it
        refusals: u64,
    }
}

document! {
    /// A template with only the rights that were used
    struct TemplateSuggestion shows v1::SuggestTemplateResponse {
        template: Option<Resource> = (|wire: &v1::SuggestTemplateResponse| wire.template.as_ref().and_then(Resource::of)),
        /// The rights that it no longer has
        dropped: Vec<String>,
        /// The wholly measured tasks that it rests on
        tasks: u64,
        /// What to look at before it is applied
        notes: Vec<String>,
    }
}
