//! Fetches a value from the cluster, and explains token errors.

use std::time::Duration;

use revolve_client::{Client, Error, v1::GetSecretRequest};
use tokio::time::timeout;

use super::value::CredentialValue;
use crate::AgentError;

/// The name under which a program starts if the cluster does not know it as an instance.
pub const UNREGISTERED_INSTANCE: &str = "(unregistered)";

pub enum FetchResult {
    Value(CredentialValue),
    /// No valid version exists, for this reason.
    NoValidVersion(String),
    Failed(Error),
}

/// Rewrites token errors with a hint that only the client can give. `consumer` is set only if its feed has never opened.
pub fn explain_token_error(error: AgentError, consumer: Option<&str>) -> AgentError {
    // A consumer's token may only follow that consumer's feed.
    if let (AgentError::Client(Error::PermissionDenied(refusal)), Some(consumer)) = (&error, consumer)
        && refusal.code == "permission_denied"
    {
        return AgentError::WrongConsumer { consumer: consumer.to_owned() };
    }
    if let AgentError::Client(Error::Refused(refusal)) = &error
        && refusal.code == "invalid_request"
    {
        return AgentError::NoConsumer;
    }
    error
}

/// With `starting_instance`, the value may be the replaced one, if the rollout of its successor has halted.
pub async fn fetch_value(
    client: &Client,
    credential: &str,
    starting_instance: Option<&str>,
    limit: Duration,
) -> FetchResult {
    let request = async {
        match starting_instance {
            Some(instance) => client.get_secret_to_start(instance, credential).await,
            None => client.get_secret(GetSecretRequest { credential: credential.to_owned() }).await,
        }
    };
    match timeout(limit, request).await {
        Ok(Ok(response)) => FetchResult::Value(CredentialValue::new(credential, response)),
        Ok(Err(Error::Refused(refusal))) if refusal.code == "no_secret" => {
            FetchResult::NoValidVersion(refusal.message)
        }
        Ok(Err(error)) => FetchResult::Failed(error),
        Err(_) => FetchResult::Failed(Error::Unknown { message: format!("no response within {limit:?}") }),
    }
}
