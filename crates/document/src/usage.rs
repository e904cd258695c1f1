//! Documents of granted and used rights, and of the templates that follow from them.

use model::features::usage::{AccessAction, AccessSource, UsageVerdict};

use crate::{Resource, Span, Timestamp, field::document, names::names};
use api::v1;

document! {
    /// The rights that an identity is granted, compared with those it has used
    struct Reach shows v1::GetReachResponse {
        identity: String,
        /// How far the verdicts look back
        window: Span = window_ms,
        accesses: Vec<AccessUsage>,
        /// How many more templates and credentials the identity has that are not listed
        unlisted: u64,
    }
}

document! {
    /// The usage of one template or credential
    struct AccessUsage shows v1::AccessUsage {
        #[schemars(extend("enum" = AccessSource::KINDS))]
        kind: String,
        name: String,
        target: String,
        /// The first measurement; all counts start at this time
        since: Timestamp = since_ms,
        /// The last measurement
        measured: Timestamp = measured_ms,
        /// The number of finished leases, or of measurements of a long-lived login
        runs: u64,
        /// The number of runs that were fully measured
        whole_runs: u64,
        /// The source of the counts, such as `pg_stat_statements`
        source: Option<String>,
        /// What could not be measured within the window
        gap: Option<String>,
        rights: Vec<RightUsage>,
        /// How many more rights are granted but not listed
        unlisted: u64,
    }
}

document! {
    /// One action on one object
    struct RightUsage shows v1::RightUsage {
        #[schemars(extend("enum" = names!(AccessAction)))]
        action: String,
        object: String,
        granted: bool,
        /// Within the window: `used`, `unused`, `refused`, or `unknown` if usage could not be measured
        #[schemars(extend("enum" = names!(UsageVerdict)))]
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
        /// The rights that the suggestion removes
        dropped: Vec<String>,
        /// The number of fully measured tasks that the suggestion is based on
        tasks: u64,
        /// What to check before applying the suggestion
        notes: Vec<String>,
    }
}
