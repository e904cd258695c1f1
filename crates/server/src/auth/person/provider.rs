//! The nodes' part of signing in at a provider. Only they know the client secret.

use std::time::Duration;

use model::{resource::sign_in::SignIn, sealed::Place};
use provider_sdk::http::Http;
use tokio::sync::{Semaphore, SemaphorePermit};
use workers::openid::{Provider, ProviderError};

use crate::service::context::ServiceContext;

const ANSWER_WITHIN: Duration = Duration::from_secs(4);
/// Callers have no token yet, so this bounds what strangers can make a node ask.
static ASKING: Semaphore = Semaphore::const_new(64);

/// The provider of a sign-in, and the permit to ask it.
pub(crate) async fn connect(
    context: &ServiceContext,
    row: &SignIn,
) -> Result<(Provider, SemaphorePermit<'static>), ProviderError> {
    let busy = |_| ProviderError::Unavailable("too many people sign in at once".to_owned());
    let permit = ASKING.try_acquire().map_err(busy)?;
    let reach = &context.limits.reach;
    let check = |url: &str| {
        let unfit = |error| ProviderError::Unfit(format!("the nodes may not ask the provider: {error}"));
        reach.check_url(url).map_err(unfit)
    };
    check(&row.issuer)?;
    let place = Place::SignIn(row.name.clone()).associated();
    let open = |sealed| context.keys.open(&context.consensus.local(), sealed, &place);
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
