//! Connects a node to an OpenID provider during sign-in. Only the nodes know the client secret.

use std::time::Duration;

use model::{resource::sign_in::SignIn, sealed::SecretLocation};
use provider_sdk::http::OutboundHttpClient;
use tokio::sync::{Semaphore, SemaphorePermit};
use workers::openid::{OpenIdClient, OpenIdError};

use crate::service::context::ServiceContext;

const REQUEST_TIMEOUT: Duration = Duration::from_secs(4);
/// Limits the concurrent requests to providers that unauthenticated callers can trigger.
static PROVIDER_PERMITS: Semaphore = Semaphore::const_new(64);

/// Returns the sign-in's provider and a permit to call it.
pub async fn connect_provider(
    context: &ServiceContext,
    sign_in: &SignIn,
) -> Result<(OpenIdClient, SemaphorePermit<'static>), OpenIdError> {
    let busy = |_| OpenIdError::Unavailable("too many concurrent sign-ins".to_owned());
    let permit = PROVIDER_PERMITS.try_acquire().map_err(busy)?;
    let address_guard = &context.limits.allowed_addresses;
    let check = |url: &str| {
        let not_allowed =
            |error| OpenIdError::Misconfigured(format!("the nodes may not contact the provider: {error}"));
        address_guard.check_url(url).map_err(not_allowed)
    };
    check(&sign_in.issuer)?;
    let associated_data = SecretLocation::SignIn(sign_in.name.clone()).associated_data();
    let open = |sealed| context.keys.open(&context.consensus.local(), sealed, &associated_data);
    let secret = sign_in.client_secret.as_ref().map(open).transpose().map_err(|error| {
        tracing::error!(%error, sign_in = %sign_in.name, "cannot open the client secret");
        OpenIdError::Unavailable("this node cannot open the client secret: see its log".to_owned())
    })?;
    let http = OutboundHttpClient::guarded(address_guard.clone(), REQUEST_TIMEOUT);
    let http = http.map_err(|fault| OpenIdError::Unavailable(fault.message))?;
    let provider = OpenIdClient::discover(http, &sign_in.issuer, &sign_in.client_id, secret).await?;
    check(&provider.metadata.token_endpoint)?;
    provider.metadata.device_endpoint().as_deref().map_or(Ok(()), check)?;
    Ok((provider, permit))
}
