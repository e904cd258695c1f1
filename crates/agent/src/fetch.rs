//! Fetches a value from the cluster, and explains token errors.

use std::time::Duration;

use client::{Client, Error, v1::GetSecretRequest};
use tokio::time::timeout;

use super::value::Value;
use crate::exit::CommandError;

pub enum FetchResult {
    Value(Value),
    /// No valid version exists.
    None,
    Away(Error),
}

/// Rewrites token errors with a hint that only the client can give.
pub fn explain(error: CommandError, consumer: Option<&str>) -> CommandError {
    // A consumer's token may only follow that consumer's feed.
    if let (CommandError::Client(Error::PermissionDenied(refused)), Some(consumer)) = (&error, consumer)
        && refused.message.contains("feed.")
    {
        let message = format!("the token does not belong to consumer `{consumer}`");
        return CommandError::refused(message, "specify the consumer that the token was issued for");
    }
    if let CommandError::Client(Error::Refused(refused)) = &error
        && refused.code == "invalid_request"
    {
        return CommandError::usage(
            "the token does not belong to a consumer",
            "an admin can issue one with `revolve token issue NAME --role consumer --consumer NAME`",
        );
    }
    error
}

pub async fn fetch(client: &Client, credential: &str, limit: Duration) -> FetchResult {
    let request = GetSecretRequest { credential: credential.to_owned() };
    match timeout(limit, client.get_secret(request)).await {
        Ok(Ok(response)) => FetchResult::Value(Value::new(credential, response)),
        Ok(Err(Error::Refused(refused))) if refused.code == "no_secret" => FetchResult::None,
        Ok(Err(error)) => FetchResult::Away(error),
        Err(_) => FetchResult::Away(Error::Unknown { message: format!("no response within {limit:?}") }),
    }
}
