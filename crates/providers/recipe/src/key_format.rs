//! Recognizes a key by its format, and lets it revoke itself.

use std::time::Duration;

use provider_sdk::{Fault, Material, params::ParamError};
use tokio::time::{Instant, sleep};
use types::time::Span;

use crate::{
    connection::Connection,
    find_kind,
    kind::{RecipeKind, Settings},
    names_with_key_formats,
    run::Run,
    schema::{Pattern, Role, Verb},
    scope::Stop,
};

/// The only parameter of a recipe of `kind: key`.
pub const URL_PARAM: &str = "url";
const FIRST_PROBE_INTERVAL: Duration = Duration::from_millis(250);
/// How many tests in a row must be refused at a service whose servers may disagree.
const REQUIRED_REFUSALS: usize = 4;

/// A recipe that knows what its keys look like.
#[derive(Clone, Copy)]
pub struct KeyFormat {
    kind: &'static RecipeKind,
    pattern: &'static Pattern,
}

/// One installation of a service at which keys can revoke themselves.
pub struct SelfRevoker {
    kind: &'static RecipeKind,
    settings: Settings,
}

#[derive(Debug, thiserror::Error)]
pub enum SelfRevokerError {
    #[error("its keys cannot revoke themselves")]
    Unsupported,
    #[error(transparent)]
    Url(#[from] ParamError),
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum SelfRevocation {
    /// The key was accepted before the request, and is refused now.
    Refused,
    /// The same, but the service can take this long to refuse the key everywhere.
    RefusedSoFar(Span),
    /// The key was refused from the start. It may still work at another installation, or from another address.
    NotAccepted,
}

impl KeyFormat {
    /// All formats, starting with those whose keys can revoke themselves.
    #[must_use]
    pub fn all() -> Vec<Self> {
        let kinds = names_with_key_formats().into_iter().filter_map(find_kind);
        let mut formats: Vec<_> = kinds
            .filter_map(|kind| Some(Self { kind, pattern: kind.recipe.keys.pattern.as_ref()? }))
            .collect();
        formats.sort_by_key(|format| !format.can_revoke_itself());
        formats
    }

    #[must_use]
    pub const fn recipe_name(self) -> &'static str {
        self.kind.description.name
    }

    #[must_use]
    pub const fn about(self) -> &'static str {
        self.kind.description.about
    }

    #[must_use]
    pub fn matches(self, value: &str) -> bool {
        self.pattern.regex.is_match(value)
    }

    #[must_use]
    pub fn can_revoke_itself(self) -> bool {
        self.kind.recipe.kind == Role::Key
    }

    /// Describes the URL that the user must give, if the service has more than one installation.
    #[must_use]
    pub fn required_url_help(self) -> Option<&'static str> {
        let (_, param) = self.kind.recipe.params.0.iter().find(|(name, _)| name == URL_PARAM)?;
        param.default.is_none().then_some(&param.help)
    }

    /// Validates the URL, and sends nothing.
    pub fn revoker(self, url: Option<&str>) -> Result<SelfRevoker, SelfRevokerError> {
        if !self.can_revoke_itself() {
            return Err(SelfRevokerError::Unsupported);
        }
        let params = url.into_iter().map(|url| (URL_PARAM.to_owned(), url.to_owned())).collect();
        Ok(SelfRevoker { kind: self.kind, settings: self.kind.settings(&params)? })
    }
}

impl SelfRevoker {
    /// Every origin that a key can be sent to.
    #[must_use]
    pub fn destination(&self) -> String {
        Vec::from_iter(self.settings.hosts.iter().map(|host| host.origin().ascii_serialization()))
            .join(" and ")
    }

    /// Revokes the key, and waits until the service refuses it.
    pub async fn revoke(&self, key: &str) -> Result<SelfRevocation, Fault> {
        if !self.is_accepted(key).await? {
            return Ok(SelfRevocation::NotAccepted);
        }
        if !self.run(Verb::Retire, key).await? {
            return Err(Stop::NotFound.into());
        }
        let deadline = Instant::now() + Duration::from_millis(self.delay().0);
        let mut interval = FIRST_PROBE_INTERVAL;
        loop {
            let fault = match self.is_accepted(key).await {
                Ok(false) if Instant::now() < deadline => {
                    return Ok(SelfRevocation::RefusedSoFar(self.delay()));
                }
                Ok(false) => return Ok(SelfRevocation::Refused),
                Ok(true) => Fault::retryable("the key still works"),
                Err(fault) => fault,
            };
            let Some(remaining) = deadline.checked_duration_since(Instant::now()) else {
                return Err(fault.with_context("the revocation was accepted, but is not proven"));
            };
            sleep(interval.min(remaining)).await;
            interval *= 2;
        }
    }

    fn delay(&self) -> Span {
        self.kind.recipe.keys.refused_after.0
    }

    /// Whether any of the service's servers accepts the key.
    async fn is_accepted(&self, key: &str) -> Result<bool, Fault> {
        let attempts = if self.delay() > Span(0) { REQUIRED_REFUSALS } else { 1 };
        for _ in 0..attempts {
            match self.run(Verb::Probe, key).await {
                Ok(_) => return Ok(true),
                Err(Stop::Refused(_)) => {}
                Err(stop) => return Err(stop.into()),
            }
        }
        Ok(false)
    }

    /// Runs an operation over a new connection, which may reach another server. Returns `false` for "not found".
    async fn run(&self, verb: Verb, key: &str) -> Result<bool, Stop> {
        let connection = Connection::new(self.kind, self.settings.clone(), Material::default())?;
        let mut run = Run::new(&connection, verb)?;
        run.scope.hide(key);
        run.scope.set("password", key);
        run.execute().await
    }
}
