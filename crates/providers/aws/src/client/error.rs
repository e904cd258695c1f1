//! Classifies AWS errors by error code and HTTP status.

use aws_sdk_secretsmanager::error::{DisplayErrorContext, ProvideErrorMetadata, SdkError};
use provider_sdk::{Effect, Fault, FaultCause};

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

pub fn has_error_code<E: ProvideErrorMetadata>(error: &SdkError<E>, code: &str) -> bool {
    error.code() == Some(code)
}

/// Classifies a failed call. Its effect is unknown without a complete response.
pub fn classify_error<E>(error: &SdkError<E>) -> Fault
where
    E: ProvideErrorMetadata + std::error::Error + 'static,
{
    let message = || DisplayErrorContext(error).to_string();
    match error {
        SdkError::ConstructionFailure(_) => Fault::permanent(message()),
        SdkError::TimeoutError(_) => Fault::response_lost("the request to AWS timed out"),
        SdkError::DispatchFailure(failure) => match failure.as_connector_error() {
            Some(connector) if let Some(fault) = transport_fault(connector) => fault.clone(),
            Some(connector) if connector.is_user() => Fault::permanent(message()),
            // The connection was lost, no credentials were found, or a role's credentials could not be fetched. Their
            // endpoint may be down only briefly.
            Some(connector) if connector.is_other() => with_unknown_effect(Fault::retryable(message())),
            Some(_) | None => Fault::response_lost(message()),
        },
        SdkError::ResponseError(_) => {
            with_unknown_effect(Fault::retryable("failed to parse the response from AWS"))
        }
        SdkError::ServiceError(_) | _ => classify_service_error(error),
    }
}

/// Returns the fault that Revolve's own transport reported, if that caused the error.
fn transport_fault(error: &dyn std::error::Error) -> Option<&Fault> {
    error.source()?.downcast_ref()
}

fn classify_service_error<E: ProvideErrorMetadata>(error: &SdkError<E>) -> Fault {
    let is_server_error = error.raw_response().is_some_and(|response| response.status().is_server_error());
    classify_error_code(error.code(), error.message(), is_server_error)
}

/// Classifies an error response of a service.
pub fn classify_error_code(code: Option<&str>, message: Option<&str>, is_server_error: bool) -> Fault {
    let code = code.unwrap_or("unnamed error");
    let message = format!("{code}: {}", message.unwrap_or("no message"));
    match code {
        _ if is_server_error => with_unknown_effect(Fault::retryable(message)),
        _ if TRANSIENT_CODES.contains(&code) => Fault::retryable(message),
        "AccessDenied" | "AccessDeniedException" => {
            Fault::wrong_credential(message).with_cause(FaultCause::Forbidden)
        }
        _ if AUTH_ERROR_CODES.contains(&code) => Fault::wrong_credential(message),
        _ => Fault::rejected(message),
    }
}

fn with_unknown_effect(fault: Fault) -> Fault {
    Fault { effect: Effect::Unknown, ..fault }
}
