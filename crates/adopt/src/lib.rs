//! Takes over a login that an application already uses. `revolve adopt` and the dashboard both follow these steps:
//!
//! 1. [`LoginUrl::parse`] reads the application's connection URL.
//! 2. [`Adoption::inspect`] tests the login, and works out the statements and resources that are needed.
//! 3. The caller shows [`Adoption::statements`] and [`Adoption::yaml`], and dry-runs [`Adoption::identity`] to learn
//!    whether the cluster will accept the owner and the caller's token.
//! 4. [`Adoption::run_statements`] creates the administrative user and the application's second user.
//! 5. The caller applies each of [`Adoption::batches`], issues [`token_request`], and shows
//!    [`Adoption::exec_command`].
//!
//! None of these steps changes the application's login. [`KeyAdoption`] takes over a key at a service that a recipe
//! describes, which needs no preparation. [`stored_secret`] and [`StoredCredential`] take over a login in a store.

mod key;
mod login_url;
mod stored_credential;
pub mod stored_secret;
mod yaml;

use std::collections::BTreeMap;

use api::{
    document::{Declaration, SecretRef},
    resource::Kind,
    v1::{self, resource::Kind as Message},
};
pub use key::{KeyAdoption, KeyRequest, KeyTarget, choose_strategy, find_recipe};
pub use login_url::{LoginUrl, LoginUrlError};
use model::{
    command::PutTarget,
    level::Level,
    name::{CredentialName, NameError},
    process::attempt::FailureClass,
    resource::{
        credential::Strategy,
        target::{SecretPolicy, Target},
    },
    time::Time,
};
use provider_sdk::{
    Fault, Login, NodeSettings, Password, Probe,
    adoption::{AdminUser, ServerSetup, SetupRequest},
    params::ParamError,
    provider::check_wrong_password_refused,
    shell::shell_quote,
    target::StrategyError,
};
use secrecy::{ExposeSecret as _, SecretString};
pub use stored_credential::{RotationTiming, StoredCredential, static_role_target_yaml};
pub use yaml::{first_review_date, quote_yaml, unique_resource_name};

/// The kinds of the resources that [`Adoption::inspect`] must be given.
pub const DECLARED_KINDS: [Kind; 5] =
    [Kind::Target, Kind::Identity, Kind::Credential, Kind::Schedule, Kind::Consumer];
/// The name of the administrative user, unless the caller names another.
pub const DEFAULT_ADMIN_USER: &str = "revolve";
/// The default interval between rotations.
pub const DEFAULT_INTERVAL: &str = "30d";

/// The login to take over, and what the user chose for it.
pub struct AdoptRequest {
    pub url: LoginUrl,
    /// The application's current password.
    pub password: SecretString,
    /// A login that may create users. It is used for the setup only and is not stored.
    pub superuser: Option<Login>,
    /// An administrative user that exists already. Otherwise one is created with a generated password.
    pub admin: Option<Login>,
    /// The name of the identity, credential, schedule and consumer. The default is the database's or the user's name.
    pub name: Option<String>,
    pub owner: String,
    pub environment: String,
    /// The interval between rotations, such as `30d`.
    pub every: String,
    /// Target parameters, such as `ca_cert`, which override those from the URL.
    pub params: BTreeMap<String, String>,
    /// The cluster's feature level, which limits what can be declared.
    pub level: Level,
}

/// A login could not be taken over. The messages contain no secret.
#[derive(Debug, thiserror::Error)]
pub enum AdoptError {
    #[error("`{user}` is already managed as credential `{credential}`")]
    AlreadyManaged { user: String, credential: String },
    #[error("the name `{0}` is taken: choose another")]
    NameTaken(String),
    #[error("the name is not valid: {0}")]
    InvalidName(#[from] NameError),
    #[error(transparent)]
    InvalidParam(#[from] ParamError),
    #[error("the resources are not valid: {0}")]
    InvalidResources(String),
    #[error("the server refuses the login of `{user}`: {reason}")]
    LoginRefused { user: String, reason: String },
    #[error("failed to inspect the server: {0}")]
    Inspection(Fault),
    #[error("failed to prepare the server: {0}")]
    Setup(Fault),
    #[error("expected a connection URL or the name of a recipe: {advice}")]
    NotARecipe { advice: String },
    #[error("there is no target `{name}` of kind `{provider}`")]
    UnknownTarget { name: String, provider: &'static str },
    #[error("give one account, or two that alternate")]
    AccountCount,
    #[error(transparent)]
    InvalidAccounts(#[from] StrategyError),
    #[error("failed to test the key: {0}")]
    Untested(String),
}

/// The plan for taking over one login.
pub struct Adoption {
    request: AdoptRequest,
    name: String,
    /// The parameters with which the inspector connects.
    inspection_params: BTreeMap<String, String>,
    inspector: Login,
    admin: AdminUser,
    setup: ServerSetup,
    yaml: String,
    /// The resources of `yaml`, without secrets.
    resources: Vec<v1::Resource>,
}

impl Adoption {
    /// Inspects the server without changing it. `existing` holds the cluster's resources of the [`DECLARED_KINDS`].
    pub async fn inspect(
        request: AdoptRequest,
        existing: &[v1::Resource],
        now: Time,
    ) -> Result<Self, AdoptError> {
        let url = &request.url;
        let login = Login::new(url.user.clone(), request.password.clone());
        let inspector = request.superuser.as_ref().or(request.admin.as_ref()).unwrap_or(&login).clone();
        let server = describe_server(url, &request.params, &inspector.principal)?;
        let targets = targets_for_server(url, &server, existing);
        refuse_managed_login(&url.user, &targets, existing)?;
        let name =
            choose_name(request.name.as_deref(), url.database.as_ref().unwrap_or(&url.user), existing)?;
        test_login(url, &server, &login).await?;
        let reused = targets.first().filter(|_| request.admin.is_none());
        let admin = match (reused, &request.admin) {
            (Some(target), _) => {
                let name =
                    target.params.get("admin_user").map_or(url.conventions().superuser, String::as_str);
                AdminUser::Existing(name.to_owned())
            }
            (None, Some(admin)) => AdminUser::Existing(admin.principal.clone()),
            (None, None) => {
                AdminUser::New(Login::new(DEFAULT_ADMIN_USER, Password::generate(&SecretPolicy::default())))
            }
        };
        let mut adoption = Self {
            request,
            name,
            inspection_params: server.params,
            inspector,
            admin,
            setup: ServerSetup::default(),
            yaml: String::new(),
            resources: Vec::new(),
        };
        adoption.setup = adoption.set_up(&adoption.admin, None).await.map_err(AdoptError::Inspection)?;
        adoption.yaml = adoption.write_yaml(reused, existing, now);
        adoption.resources = parse_resources(&adoption.yaml)?;
        Ok(adoption)
    }

    /// The name of the identity, credential, schedule and consumer.
    #[must_use]
    pub fn name(&self) -> &str {
        &self.name
    }

    /// The server's product, the names of the new users, and the statements in a form that a person can run.
    #[must_use]
    pub const fn setup(&self) -> &ServerSetup {
        &self.setup
    }

    /// The statements that prepare the server, with `…` in place of a password. There may be none.
    #[must_use]
    pub fn statements(&self) -> &[String] {
        &self.setup.statements
    }

    /// Whether the request has a login that may run the statements.
    #[must_use]
    pub const fn can_run_statements(&self) -> bool {
        self.request.superuser.is_some()
    }

    /// Runs exactly the statements that [`Self::statements`] shows.
    pub async fn run_statements(&self) -> Result<(), AdoptError> {
        self.set_up(&self.admin, Some(self.statements())).await.map(drop).map_err(AdoptError::Setup)
    }

    /// Whether the statements have been run by someone else.
    pub async fn is_prepared(&self) -> Result<bool, AdoptError> {
        let admin = AdminUser::Existing(self.setup.admin_user.clone());
        match self.set_up(&admin, None).await {
            Ok(setup) => Ok(setup.statements.is_empty()),
            // The administrative user does not exist yet.
            Err(fault) if fault.class == FailureClass::RejectedByTarget => Ok(false),
            Err(fault) => Err(AdoptError::Inspection(fault)),
        }
    }

    /// The resources as YAML for Git. It contains no secret and refers to no file.
    #[must_use]
    pub fn yaml(&self) -> &str {
        &self.yaml
    }

    /// The identity alone, which can be validated before the server is prepared.
    #[must_use]
    pub fn identity(&self) -> Vec<v1::Resource> {
        self.resources
            .iter()
            .filter(|resource| matches!(resource.kind, Some(Message::Identity(_))))
            .cloned()
            .collect()
    }

    /// The resources with their secrets, as requests to apply in this order. A new target comes first and alone, so that
    /// the cluster holds the generated password even if the rest is refused.
    #[must_use]
    pub fn batches(&self) -> Vec<Vec<v1::Resource>> {
        let admin =
            if let AdminUser::New(login) = &self.admin { Some(login) } else { self.request.admin.as_ref() };
        let (mut targets, mut others) = (Vec::new(), Vec::new());
        for mut resource in self.resources.iter().cloned() {
            if let Some(Message::Target(target)) = &mut resource.kind {
                admin.map(Login::password).unwrap_or_default().clone_into(&mut target.admin_password);
                targets.push(resource);
                continue;
            }
            if let Some(Message::Credential(credential)) = &mut resource.kind {
                self.request.password.expose_secret().clone_into(&mut credential.adopt_password);
            }
            others.push(resource);
        }
        [targets, others].into_iter().filter(|batch| !batch.is_empty()).collect()
    }

    /// The command line that starts the application, with `YOUR-APPLICATION` in place of its command.
    #[must_use]
    pub fn exec_command(&self, token_file: &str) -> String {
        exec_command(&self.name, token_file, &self.request.url.env_argument())
    }

    async fn set_up(&self, admin: &AdminUser, approved: Option<&[String]>) -> Result<ServerSetup, Fault> {
        let login = Login::new(self.request.url.user.clone(), self.request.password.clone());
        let request = SetupRequest {
            params: &self.inspection_params,
            inspector: &self.inspector,
            login: &login,
            admin,
            approved,
        };
        self.request.url.adoptable.set_up(&request).await
    }

    fn write_yaml(&self, reused: Option<&Target>, existing: &[v1::Resource], now: Time) -> String {
        let AdoptRequest { url, owner, environment, every, .. } = &self.request;
        let mut params = self.setup.params.clone();
        params.extend(self.inspection_params.clone());
        params.insert("admin_user".to_owned(), self.setup.admin_user.clone());
        let target = reused.map(|target| target.name.to_string()).unwrap_or_else(|| {
            let host = url.host.split('.').next().filter(|label| label.starts_with(char::is_alphabetic));
            let name = format!("{}-{}", url.provider(), host.unwrap_or("main"));
            unique_target_name(&name, existing)
        });
        let reused_database =
            reused.and_then(|target| url.kind.address(target).ok()).map(|address| address.database);
        yaml::Declarations {
            name: &self.name,
            target: &target,
            new_target: reused.is_none().then_some((url.provider(), &params)),
            database: url
                .database
                .as_deref()
                .filter(|_| reused_database.is_some_and(|other| other != url.database)),
            strategy: &Strategy::AlternatingUsers {
                usernames: [url.user.clone(), self.setup.second_user.clone()],
            },
            owner,
            environment,
            every,
            requires_use: self.request.level >= Level::FIFTH,
            now,
        }
        .to_yaml()
    }
}

/// Runs the checks of [`Adoption::inspect`] that need only the application's password, so that a mistake in it or in the
/// URL is reported before further questions.
pub async fn check_login(
    url: &LoginUrl,
    password: &SecretString,
    params: &BTreeMap<String, String>,
    existing: &[v1::Resource],
) -> Result<(), AdoptError> {
    let server = describe_server(url, params, &url.user)?;
    refuse_managed_login(&url.user, &targets_for_server(url, &server, existing), existing)?;
    test_login(url, &server, &Login::new(url.user.clone(), password.clone())).await
}

/// The request for the token with which the application reads its login. Only an admin may send it.
#[must_use]
pub fn token_request(consumer: &str) -> v1::IssueTokenRequest {
    let name = consumer.to_owned();
    v1::IssueTokenRequest { consumer: name.clone(), name, role: "consumer".to_owned(), ..Default::default() }
}

fn exec_command(name: &str, token_file: &str, env: &str) -> String {
    let token_file = shell_quote(token_file);
    format!(
        "revolve exec --token-file {token_file} --credential {name} --consumer {name} --env {env} -- YOUR-APPLICATION"
    )
}

fn unique_target_name(text: &str, existing: &[v1::Resource]) -> String {
    unique_resource_name(text, |name| existing.iter().any(|other| other.key() == Some((Kind::Target, name))))
}

/// Returns a target for the URL's server, which `admin_user` connects to.
fn describe_server(
    url: &LoginUrl,
    overrides: &BTreeMap<String, String>,
    admin_user: &str,
) -> Result<Target, AdoptError> {
    let mut params = url.params();
    params.extend(overrides.clone());
    params.insert("admin_user".to_owned(), admin_user.to_owned());
    let provider = url.provider().to_owned();
    let server =
        to_target(v1::Target { name: "adopted".to_owned(), provider, params, ..v1::Target::default() })?;
    url.kind.check(&server)?;
    Ok(server)
}

fn to_target(message: v1::Target) -> Result<Target, AdoptError> {
    PutTarget::try_from(message).map_err(|error| AdoptError::InvalidResources(error.to_string()))
}

/// Returns the declared targets that lead to the same server, directly or through their address for consumers.
fn targets_for_server(url: &LoginUrl, server: &Target, existing: &[v1::Resource]) -> Vec<Target> {
    let wanted =
        (server.server_key().1, url.kind.server_address(server).ok().and_then(|address| address.port));
    let messages = existing.iter().filter_map(|resource| {
        if let Some(Message::Target(target)) = &resource.kind { Some(target.clone()) } else { None }
    });
    let targets = messages.filter_map(|message| to_target(message).ok());
    let is_same_server = |target: &Target| {
        let port = url.kind.server_address(target).ok().and_then(|address| address.port);
        let consumers = url.kind.address(target).unwrap_or_default();
        (target.server_key().1, port) == wanted
            || (consumers.host.as_ref() == Some(&url.host) && consumers.port == wanted.1)
    };
    targets.filter(|target| target.provider == server.provider && is_same_server(target)).collect()
}

fn refuse_managed_login(user: &str, targets: &[Target], existing: &[v1::Resource]) -> Result<(), AdoptError> {
    for resource in existing {
        if let Some(Message::Credential(credential)) = &resource.kind
            && targets.iter().any(|target| target.name.as_str() == credential.target)
            && credential.usernames.iter().any(|name| name == user)
        {
            return Err(AdoptError::AlreadyManaged {
                user: user.to_owned(),
                credential: credential.name.clone(),
            });
        }
    }
    Ok(())
}

fn choose_name(chosen: Option<&str>, default: &str, existing: &[v1::Resource]) -> Result<String, AdoptError> {
    let is_taken = |name: &str| {
        existing
            .iter()
            .filter_map(|resource| resource.key())
            .any(|key| key.0 != Kind::Target && key.1 == name)
    };
    match chosen {
        Some(name) if is_taken(name) => Err(AdoptError::NameTaken(name.to_owned())),
        Some(name) => Ok(name.parse::<CredentialName>()?.to_string()),
        None => Ok(unique_resource_name(default, is_taken)),
    }
}

/// Checks that the application's password works, and that a wrong one does not.
async fn test_login(url: &LoginUrl, server: &Target, login: &Login) -> Result<(), AdoptError> {
    let mut server = server.clone();
    server.params.insert("admin_user".to_owned(), login.principal.clone());
    let provider = url
        .kind
        .connect(&server, login.material.clone(), &NodeSettings::default())
        .map_err(AdoptError::Inspection)?;
    let wrong = Login::new(login.principal.clone(), Password::generate(&SecretPolicy::default()));
    match provider.probe(login).await {
        Probe::Live => check_wrong_password_refused(&*provider, &wrong).await.map_err(AdoptError::Inspection),
        Probe::Refused(reason) | Probe::Admitted(reason) | Probe::Untestable(reason) => {
            Err(AdoptError::LoginRefused { user: login.principal.clone(), reason })
        }
        Probe::Unknown(fault) => Err(AdoptError::Inspection(fault)),
    }
}

fn parse_resources(yaml: &str) -> Result<Vec<v1::Resource>, AdoptError> {
    let options = serde_saphyr::options! { with_snippet: false };
    let declarations = serde_saphyr::from_multiple_with_options::<Declaration<String>>(yaml, options)
        .map_err(|error| AdoptError::InvalidResources(error.to_string()))?;
    let no_secrets = |_: &SecretRef| Ok::<_, AdoptError>(SecretString::default());
    declarations.into_iter().map(|declaration| declaration.into_message(|name| name, &no_secrets)).collect()
}
