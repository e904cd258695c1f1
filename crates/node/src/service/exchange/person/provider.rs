//! Connects a node to an OpenID provider during sign-in. Only the nodes know the client secret.

use std::time::Duration;

use model::{resource::sign_in::SignIn, sealed::Place};
use provider_sdk::http::Http;
use tokio::sync::{Semaphore, SemaphorePermit};
use workers::openid::{Provider, ProviderError};

use crate::service::context::ServiceContext;

const ANSWER_WITHIN: Duration = Duration::from_secs(4);
/// Limits the concurrent requests to providers that unauthenticated callers can trigger.
static ASKING: Semaphore = Semaphore::const_new(64);

/// Returns the sign-in's provider and a permit to call it.
pub async fn connect(
    context: &ServiceContext,
    row: &SignIn,
) -> Result<(Provider, SemaphorePermit<'static>), ProviderError> {
    let busy = |_| ProviderError::Unavailable("too many concurrent sign-ins".to_owned());
    let permit = ASKING.try_acquire().map_err(busy)?;
    let reach = &context.limits.reach;
    let check = |url: &str| {
        let not_allowed =
            |error| ProviderError::Unfit(format!("the nodes may not contact the provider: {error}"));
        reach.check_url(url).map_err(not_allowed)
    };
    check(&row.issuer)?;
    let associated_data = Place::SignIn(row.name.clone()).associated();
    let open = |sealed| context.keys.open(&context.consensus.local(), sealed, &associated_data);
    let secret = row.client_secret.as_ref().map(open).transpose().map_err(|error| {
        tracing::error!(%error, sign_in = %row.name, "cannot open the client secret");
        ProviderError::Unavailable("this node cannot open the client secret: see its log".to_owned())
    })?;
    let http = Http::guarded(reach.clone(), ANSWER_WITHIN);
    let http = http.map_err(|fault| ProviderError::Unavailable(fault.message))?;
    let provider = Provider::discover(http, &row.issuer, &row.client_id, secret).await?;
    check(&provider.metadata.token_endpoint)?;
    provider.metadata.device_endpoint().as_deref().map_or(Ok(()), check)?;
    Ok((provider, permit))
}
