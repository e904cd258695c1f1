//! Classifies AWS errors by error code and HTTP status.

use provider_sdk::{Effect, Fault, FaultCause, http::ParsedResponse};
use serde::Deserialize;

/// Throttling and transient codes, from the services' error pages and the lists in AWS's own clients. Client retries
/// are off because the cluster counts attempts.
const TRANSIENT_CODES: &[&str] = &[
    "BandwidthLimitExceeded",
    "ConcurrentModification",
    "EC2ThrottledException",
    "EntityTemporarilyUnmodifiable",
    "InternalError",
    "InternalFailure",
    "InternalServiceError",
    "InternalServiceErrorException",
    "LimitExceededException",
    "PriorRequestNotComplete",
    "ProvisionedThroughputExceededException",
    "RequestLimitExceeded",
    "RequestThrottled",
    "RequestThrottledException",
    "RequestTimeout",
    "RequestTimeoutException",
    "ServiceFailure",
    "ServiceUnavailable",
    "ServiceUnavailableException",
    "SlowDown",
    "Throttled",
    "ThrottledException",
    "Throttling",
    "ThrottlingException",
    "TooManyRequests",
    "TooManyRequestsException",
    "TransactionInProgressException",
    "IDPCommunicationError",
    "RequestInProgressException",
    "RequestExpired",
    // A secret that was just created is not visible everywhere yet.
    "ResourceNotFoundException",
];

/// Authentication errors.
const AUTH_ERROR_CODES: [&str; 10] = [
    "UnrecognizedClientException",
    "InvalidClientTokenId",
    "InvalidAccessKeyId",
    "InvalidSignatureException",
    "SignatureDoesNotMatch",
    "IncompleteSignature",
    "MissingAuthenticationToken",
    "MissingAuthenticationTokenException",
    "ExpiredToken",
    "ExpiredTokenException",
];

#[derive(Deserialize)]
#[serde(rename_all = "PascalCase")]
struct ErrorResponse {
    error: ErrorDetails,
}

#[derive(Deserialize)]
#[serde(rename_all = "PascalCase")]
struct ErrorDetails {
    code: Option<String>,
    message: Option<String>,
}

/// Returns the code of a failed call to IAM or STS, and its fault.
#[must_use]
pub fn parse_xml_error(response: &ParsedResponse) -> (Option<String>, Fault) {
    let parsed = quick_xml::de::from_str::<ErrorResponse>(&String::from_utf8_lossy(&response.body));
    let (code, message) = parsed.map_or((None, None), |it| (it.error.code, it.error.message));
    let message = message.unwrap_or_else(|| format!("the response has the status {}", response.status));
    let fault = classify_error_code(code.as_deref(), Some(&message), response.status.is_server_error());
    (code, fault)
}

/// Classifies an error response of a service.
#[must_use]
pub fn classify_error_code(code: Option<&str>, message: Option<&str>, is_server_error: bool) -> Fault {
    let code = code.unwrap_or("unnamed error");
    let message = format!("{code}: {}", message.unwrap_or("no message"));
    match code {
        _ if is_server_error => Fault { effect: Effect::Unknown, ..Fault::retryable(message) },
        _ if TRANSIENT_CODES.contains(&code) => Fault::retryable(message),
        "AccessDenied" | "AccessDeniedException" => {
            Fault::wrong_credential(message).with_cause(FaultCause::Forbidden)
        }
        _ if AUTH_ERROR_CODES.contains(&code) => Fault::wrong_credential(message),
        _ => Fault::rejected(message),
    }
}
