//! Requests about consumer jobs.

use schemars::JsonSchema;
use serde::Deserialize;

use super::{Ask, IntoValue as _};
use crate::{
    FieldError,
    document::{Span, scalar},
    v1,
};

requests! {
    struct JobWanted {
        /// The job's name; concurrent runs need different names
        name: String,
        credential: String,
        /// The version that the job has read; omit it if the job reads the login later
        version: Option<u32>,
        /// The job expires if it is neither renewed nor ended within this time; `1h` by default
        #[serde(default, deserialize_with = "scalar::nonzero_option")]
        ttl: Option<Span> = ttl_ms,
    } for StartJobRequest;
    struct JobAgain { name: String, credential: String, } for RenewJobRequest;
    struct JobEnded {
        name: String,
        credential: String,
        /// Required unless the caller owns the job
        reason: Option<String>,
    } for EndJobRequest;
    struct Jobs {
        /// Only jobs that use this credential
        credential: Option<String>,
        /// Maximum number of items
        limit: Option<u32>,
        /// `next` of the previous page
        after: Option<String> = page_token,
    } for ListJobsRequest;
}
