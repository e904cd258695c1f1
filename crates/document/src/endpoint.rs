//! The HTTP endpoints. Each RPC with a route in `admin.proto` has a generated function here that describes it.

use model::refusal::Code;
use tonic::codegen::http::Method;

/// The route of an HTTP operation, and what the OpenAPI document says about it apart from its schemas.
pub struct Endpoint {
    /// A verb and a noun, such as `release_credential`. In camel case it is the `operationId`.
    pub name: String,
    pub method: Method,
    /// With parameters, such as `/v1/rotations/{id}`.
    pub path: String,
    pub summary: String,
    /// The error codes of this operation, apart from those that every read or write can return.
    pub errors: Vec<Code>,
    /// Whether the operation commits to the log, and so can fail like any write.
    pub commits: bool,
    /// Whether the operation seals, unseals or signs something.
    pub uses_keys: bool,
    pub takes_idempotency_key: bool,
}

impl Endpoint {
    /// Describes an operation that only reads, and has no errors of its own.
    #[must_use]
    pub fn new(name: &str, method: Method, path: &str, summary: &str) -> Self {
        Self {
            name: name.to_owned(),
            method,
            path: path.to_owned(),
            summary: summary.to_owned(),
            errors: Vec::new(),
            commits: false,
            uses_keys: false,
            takes_idempotency_key: false,
        }
    }

    #[must_use]
    pub fn with_errors(mut self, errors: &[Code]) -> Self {
        self.errors.extend(errors);
        self
    }

    #[must_use]
    pub fn committing(self) -> Self {
        Self { commits: true, ..self }
    }

    #[must_use]
    pub fn using_keys(self) -> Self {
        Self { uses_keys: true, ..self }
    }
}

api::http_endpoints!();
