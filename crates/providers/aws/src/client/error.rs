//! Classifies the errors of AWS's SDK.

use aws_auth::classify_error_code;
use aws_sdk_secretsmanager::error::{DisplayErrorContext, ProvideErrorMetadata, SdkError};
use provider_sdk::{Effect, Fault, FaultCause};

pub fn has_error_code<E: ProvideErrorMetadata>(error: &SdkError<E>, code: &str) -> bool {
    error.code() == Some(code)
}

/// Classifies a failed call. Without a complete response, it is unknown whether the call took effect.
pub fn classify_error<E>(error: &SdkError<E>) -> Fault
where
    E: ProvideErrorMetadata + std::error::Error + 'static,
{
    let message = || DisplayErrorContext(error).to_string();
    match error {
        SdkError::ConstructionFailure(_) => Fault::permanent(message()),
        SdkError::TimeoutError(_) => Fault::response_lost("the request to AWS timed out"),
        SdkError::DispatchFailure(failure) => match failure.as_connector_error() {
            Some(connector) if let Some(fault) = own_fault(connector) => fault.clone(),
            Some(connector) if connector.is_user() => Fault::permanent(message()),
            // The connection was lost, no credentials were found, or a role's credentials could not be fetched. The
            // service that provides the credentials may be down only briefly, so retry.
            Some(connector) if connector.is_other() => with_unknown_effect(Fault::retryable(message())),
            Some(_) | None => Fault::response_lost(message()),
        },
        SdkError::ResponseError(_) => {
            with_unknown_effect(Fault::retryable("failed to parse the response from AWS"))
        }
        SdkError::ServiceError(_) | _ => classify_service_error(error),
    }
}

/// Adds the permission that a denied call needs, because the message of AWS does not always name it.
pub fn name_permission(fault: Fault, permission: &str) -> Fault {
    if fault.cause == Some(FaultCause::Forbidden) {
        fault.with_advice(&format!("the call needs `{permission}`"))
    } else {
        fault
    }
}

/// Returns the fault of Revolve's own transport or of assuming a role, if that caused the error.
pub(super) fn own_fault(error: &dyn std::error::Error) -> Option<&Fault> {
    std::iter::successors(error.source(), |cause| cause.source()).find_map(|cause| cause.downcast_ref())
}

fn classify_service_error<E: ProvideErrorMetadata>(error: &SdkError<E>) -> Fault {
    let is_server_error = error.raw_response().is_some_and(|response| response.status().is_server_error());
    classify_error_code(error.code(), error.message(), is_server_error)
}

fn with_unknown_effect(fault: Fault) -> Fault {
    Fault { effect: Effect::Unknown, ..fault }
}
