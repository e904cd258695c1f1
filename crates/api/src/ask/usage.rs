//! Requests about granted and used rights.

use schemars::JsonSchema;
use serde::Deserialize;

use super::{Ask, IntoValue};
use crate::{
    FieldError,
    document::{Span, scalar},
    v1,
};

requests! {
    struct ReachOf {
        name: String,
        /// How far to look back; the default and upper limit is `90d`
        #[serde(default, deserialize_with = "scalar::nonzero_option")]
        window: Option<Span> = window_ms,
    } for GetReachRequest;
    struct SuggestionFor {
        name: String,
        /// How many fully measured tasks each identity needs; 10 by default
        min_tasks: Option<u32>,
        /// How long usage must have been measured without a gap; `30d` by default
        min_age: Option<Span> = min_age_ms,
    } for SuggestTemplateRequest;
}

impl IntoValue<Option<u64>> for Option<Span> {
    fn into_value(self) -> Option<u64> {
        self.map(|span| span.0)
    }
}
