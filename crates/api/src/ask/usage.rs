//! Requests about granted and used rights.

use schemars::JsonSchema;
use serde::Deserialize;

use super::{Ask, IntoValue};
use crate::{
    FieldError,
    document::{Span, scalar},
    v1,
};

asked! {
    struct ReachOf {
        name: String,
        /// How far to look back; `90d` by default and at most
        #[serde(default, deserialize_with = "scalar::nonzero_option")]
        window: Option<Span> = window_ms,
    } for GetReachRequest;
    struct SuggestionFor {
        name: String,
        /// The wholly measured tasks that each identity needs; 10 by default
        min_tasks: Option<u32>,
        /// How long they must have been measured without a gap; `30d` by default
        min_age: Option<Span> = min_age_ms,
    } for SuggestTemplateRequest;
}

impl IntoValue<Option<u64>> for Option<Span> {
    fn into_value(self) -> Option<u64> {
        self.map(|span| span.0)
    }
}
