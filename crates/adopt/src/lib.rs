//! Takes over a login that an application already uses. `revolve adopt` and the dashboard both follow these steps:
//!
//! 1. [`LoginUrl::parse`] reads the application's connection URL.
//! 2. [`Adoption::inspect`] tests the login, and works out the statements and resources that are needed.
//! 3. The caller shows [`Adoption::statements`] and [`Adoption::yaml`], and dry-runs [`Adoption::precheck`] to learn
//!    whether the cluster will accept the owner, the password and the caller's token.
//! 4. [`Adoption::run_statements`] creates the administrative user and the application's second user.
//! 5. The caller applies each of [`Adoption::batches`], issues [`token_request`], and shows
//!    [`AdoptedApplication::exec_command`]. An application that has a login already keeps its token.
//!
//! None of these steps changes the application's login. [`KeyAdoption`] takes over a key at a service that a recipe
//! describes, which needs no preparation. [`stored_secret`] and [`StoredCredential`] take over a login in a store.
//! [`UndoPlan`] is the way back.

mod application;
mod env_file;
mod first_rotation;
#[cfg(any(test, feature = "fuzz"))]
pub mod fuzz;
mod key;
mod login_url;
mod names;
mod server;
mod stored_credential;
pub mod stored_secret;
mod undo;
mod yaml;

use std::collections::BTreeMap;

use api::{
    note::{NoteCode, coded_notes},
    v1::{self, resource::Kind as Message},
};
pub use application::AdoptedApplication;
use application::LoginRecord;
use document::{Change, Declaration, SecretRef, kind::Kind};
pub use first_rotation::first_rotation_note;
pub use key::{KeyAdoption, KeyRequest, KeyTarget, choose_strategy, find_recipe};
pub use login_url::{LoginUrl, LoginUrlError};
use model::{
    caps::USERNAME_BYTES,
    level::Level,
    name::NameError,
    process::attempt::FailureClass,
    resource::{credential::Strategy, target::Target},
    time::Time,
};
use names::{choose_name, default_name, unique_target_name};
use provider_sdk::{
    Fault, Login,
    adoption::{AdminUser, ServerSetup, SetupRequest},
    params::ParamError,
    target::StrategyError,
};
use secrecy::{ExposeSecret as _, SecretString};
pub use server::generate_admin;
use server::{
    describe_server, rank_for_reuse, refuse_managed_login, refuse_own_user, targets_for_server, test_login,
    to_target,
};
pub use stored_credential::{RotationTiming, StoredCredential, static_role_target_yaml};
pub use undo::UndoPlan;
pub use yaml::{YAML_HEADER, first_review_date, quote_yaml, remove_declarations, unique_resource_name};

/// The kinds of the resources that [`Adoption::inspect`] must be given.
pub const DECLARED_KINDS: [Kind; 5] =
    [Kind::Target, Kind::Identity, Kind::Credential, Kind::Schedule, Kind::Consumer];
/// The name of the administrative user, unless the caller names another.
pub const DEFAULT_ADMIN_USER: &str = "revolve";
/// The default interval between rotations.
pub const DEFAULT_INTERVAL: &str = "30d";
const UNCHECKED_WARNING: &str = "Without a superuser's password, Revolve could not check that the server's admin may run these statements.";

/// The login to take over, and what the user chose for it.
#[derive(Clone)]
pub struct AdoptRequest {
    pub url: LoginUrl,
    /// The application's current password.
    pub password: SecretString,
    /// A login that may create users. It is used for the setup only and is not stored.
    pub superuser: Option<Login>,
    /// An administrative user that exists already. Otherwise one is created with a generated password.
    pub admin: Option<Login>,
    /// The administrative user for which an earlier attempt printed statements. It may exist by now.
    pub planned_admin: Option<Login>,
    /// The name of the identity, credential, schedule and consumer. The default is the database's or the user's name.
    pub name: Option<String>,
    /// The application that gets this login in addition to its others. Otherwise a consumer is created.
    pub application: Option<AdoptedApplication>,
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
    #[error("`{0}` is Revolve's own user at this server, and a rotation would lock Revolve out")]
    OwnUser(String),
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
    #[error("`{variable}` has the same login at `{address}`, where a rotation may break it")]
    UndeclaredAddress { variable: String, address: String, replicas_param: &'static str },
    #[error("failed to inspect the server: {0}")]
    Inspection(Fault),
    #[error("the server cannot be prepared: {0}")]
    SetupImpossible(Fault),
    #[error("the user name `{0}` is longer than {max} bytes", max = USERNAME_BYTES)]
    LongUserName(String),
    #[error("the login cannot be added to consumer `{name}`: {reason}")]
    UnsuitableConsumer { name: String, reason: String },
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
    #[error("{0}")]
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
    /// Whether the administrative user was created for this adoption, now or by hand after an earlier attempt.
    is_admin_new: bool,
    setup: ServerSetup,
    application: AdoptedApplication,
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
        let users = [Some(&request.url.user), request.planned_admin.as_ref().map(|admin| &admin.principal)];
        if let Some(user) = users.into_iter().flatten().find(|user| user.len() > USERNAME_BYTES) {
            return Err(AdoptError::LongUserName(user.clone()));
        }
        if let Some(application) = &request.application {
            application.check_accepts(&request.owner, &request.environment)?;
        }
        let mut first_error = None;
        for url in request.url.with_each_host_first() {
            match Self::inspect_first_host(AdoptRequest { url, ..request.clone() }, existing, now).await {
                // The host may be down, or be a standby.
                Err(error @ AdoptError::Inspection(_)) => drop(first_error.get_or_insert(error)),
                result => return result,
            }
        }
        Err(first_error.expect("a connection string has a host"))
    }

    async fn inspect_first_host(
        request: AdoptRequest,
        existing: &[v1::Resource],
        now: Time,
    ) -> Result<Self, AdoptError> {
        let url = request.url.clone();
        let login = Login::new(url.user.clone(), request.password.clone());
        let inspector = request.superuser.as_ref().or(request.admin.as_ref()).unwrap_or(&login).clone();
        let server = describe_server(&url, &request.params, &inspector.principal)?;
        let mut targets = targets_for_server(&url, &server, existing);
        targets.sort_by_cached_key(|target| rank_for_reuse(target, &request, existing));
        refuse_managed_login(&url.user, &targets, existing)?;
        refuse_own_user(&url, request.admin.as_ref(), &targets)?;
        let names = [url.database.as_deref(), Some(url.user.as_str()), url.directory.as_deref()];
        let default = default_name(request.application.as_ref(), &names, url.provider());
        let name = choose_name(request.name.as_deref(), &default, existing)?;
        test_login(&url, &server, &login).await?;
        let generate = || generate_admin(DEFAULT_ADMIN_USER);
        let admin = match &request.admin {
            Some(admin) => AdminUser::Existing(admin.principal.clone()),
            None => AdminUser::New(request.planned_admin.clone().unwrap_or_else(generate)),
        };
        let mut adoption = Self {
            is_admin_new: request.admin.is_none(),
            request,
            name,
            inspection_params: server.params.clone(),
            inspector,
            admin,
            setup: ServerSetup::default(),
            application: AdoptedApplication::default(),
            yaml: String::new(),
            resources: Vec::new(),
        };
        let reused = adoption.plan_setup(&targets).await.map_err(AdoptError::Inspection)?;
        let is_pooled = adoption.request.params.keys().any(|name| name.starts_with("consumer_"));
        let env = url.env_arguments(&server, reused.unwrap_or(&server), is_pooled)?;
        let record = LoginRecord { credential: adoption.name.clone(), env, file: url.file.clone() };
        adoption.application = AdoptedApplication::with_login(adoption.request.application.as_ref(), record);
        if adoption.can_run_statements() && !adoption.statements().is_empty() {
            let checked =
                url.adoptable.check_setup(&server.params, &adoption.inspector, &adoption.setup).await;
            checked.map_err(AdoptError::SetupImpossible)?;
        } else if !adoption.statements().is_empty() {
            adoption.setup.warnings.push(UNCHECKED_WARNING.to_owned());
        }
        adoption.setup.warnings.extend(url.stale_variable_warning(login.password()));
        adoption.yaml = adoption.write_yaml(reused, existing, now);
        adoption.resources = parse_resources(&adoption.yaml)?;
        Ok(adoption)
    }

    /// Works out the statements and the administrative user. Returns the first of `targets` that the login can reuse.
    async fn plan_setup<'a>(&mut self, targets: &'a [Target]) -> Result<Option<&'a Target>, Fault> {
        self.setup = self.set_up(&self.inspector, &self.admin, None).await?;
        if self.request.admin.is_some() {
            return Ok(None);
        }
        let reused = targets.iter().find(|target| self.fits(target));
        let planned = self.request.planned_admin.clone();
        if let Some(target) = reused {
            let superuser = self.request.url.conventions().superuser;
            self.admin = AdminUser::Existing(
                target.params.get("admin_user").map_or(superuser, String::as_str).to_owned(),
            );
            self.setup = self.set_up(&self.inspector, &self.admin, None).await?;
        } else if let Some(planned) = planned {
            let admin = AdminUser::Existing(planned.principal.clone());
            // If the planned user can log in, someone has run the statements of an earlier attempt.
            match self.set_up(&planned, &admin, None).await {
                Ok(setup) => {
                    self.inspector = self.request.superuser.clone().unwrap_or_else(|| planned.clone());
                    (self.admin, self.request.admin) = (admin, Some(planned));
                    let is_superuser = self.request.superuser.is_some();
                    self.setup = if is_superuser {
                        self.set_up(&self.inspector, &self.admin, None).await?
                    } else {
                        setup
                    };
                }
                // The inspection has chosen another name, so a user with the planned name exists.
                Err(fault) if self.setup.admin_user != planned.principal => {
                    let context = format!("`{}` has been created, but cannot be used", planned.principal);
                    return Err(fault
                        .with_context(&context)
                        .with_advice("fix that, or drop the user and repeat the command"));
                }
                // The statements have not been run yet.
                Err(fault) if fault.class == FailureClass::WrongCredential && !self.setup.is_provisional => {}
                Err(fault) => {
                    self.setup.warnings.push(format!("`{}` cannot be used yet: {fault}", planned.principal));
                }
            }
        }
        Ok(reused)
    }

    /// Whether a target at the same server has the parameters that this login needs.
    fn fits(&self, target: &Target) -> bool {
        let AdoptRequest { url, params, superuser, .. } = &self.request;
        // MySQL's accounts include a host, which is `%` unless the parameter is set.
        let user_host = |params: &BTreeMap<String, String>| {
            params.get("user_host").cloned().unwrap_or_else(|| "%".to_owned())
        };
        // A credential can override its target's database, but cannot unset it.
        let has_database = url.kind.address(target).is_ok_and(|address| address.database.is_some());
        params.iter().all(|(name, value)| name == "user_host" || target.params.get(name) == Some(value))
            && user_host(&target.params) == user_host(&self.setup.params)
            && (url.database.is_some() || !has_database)
            // Completing a provisional inspection needs a superuser, because only the cluster has the admin's password.
            && (superuser.is_some() || !self.setup.is_provisional)
    }

    /// The name of the identity, credential and schedule.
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
        self.request.superuser.is_some() || self.request.admin.is_some() && self.setup.can_admin_run
    }

    /// The administrative user that the statements create. A later attempt needs it as `planned_admin`.
    #[must_use]
    pub fn planned_admin(&self) -> Option<Login> {
        let AdminUser::New(login) = &self.admin else { return None };
        Some(Login::new(&self.setup.admin_user, login.material.clone()))
    }

    /// Inspects the server again, after someone else has run the statements.
    pub async fn inspect_again(&self, existing: &[v1::Resource], now: Time) -> Result<Self, AdoptError> {
        let requested = self.request.admin.clone();
        let (admin, new_admin) = if self.is_admin_new { (None, requested) } else { (requested, None) };
        let planned_admin = self.planned_admin().or(new_admin);
        Self::inspect(AdoptRequest { admin, planned_admin, ..self.request.clone() }, existing, now).await
    }

    /// Puts statements into the form in which a person runs them.
    #[must_use]
    pub fn format_statements(&self, statements: &[String]) -> Vec<String> {
        let end = self.request.url.conventions().statement_end;
        statements.iter().map(|statement| format!("{statement}{end}")).collect()
    }

    /// Runs exactly the statements that [`Self::statements`] shows.
    pub async fn run_statements(&self) -> Result<(), AdoptError> {
        self.set_up(&self.inspector, &self.admin, Some(self.statements()))
            .await
            .map(drop)
            .map_err(AdoptError::Setup)
    }

    /// The resources as YAML for Git. It contains no secret and refers to no file.
    #[must_use]
    pub fn yaml(&self) -> &str {
        &self.yaml
    }

    /// What a dry run can validate before the server is prepared, including the application's password.
    #[must_use]
    pub fn precheck(&self) -> Vec<v1::Resource> {
        let mut resources = self.batches().concat();
        resources.retain(|resource| !matches!(resource.kind, Some(Message::Schedule(_))));
        for resource in &mut resources {
            // The cluster would refuse a second user whose rights the statements have yet to repair.
            if let Some(Message::Credential(credential)) = &mut resource.kind {
                "single-user".clone_into(&mut credential.strategy);
                credential.usernames.truncate(1);
            }
        }
        resources
    }

    /// The resources with their secrets, as requests to apply in this order. A new target comes first and alone, so that
    /// the cluster holds the generated password even if the rest is refused.
    #[must_use]
    pub fn batches(&self) -> Vec<Vec<v1::Resource>> {
        let admin =
            if let AdminUser::New(login) = &self.admin { Some(login) } else { self.request.admin.as_ref() };
        let (mut targets, mut others) = (Vec::new(), Vec::new());
        for mut resource in self.resources.iter().cloned() {
            // Another adoption may have taken the name meanwhile. Generation 0 requires that the resource does not exist.
            resource.expected_generation = (self.request.level >= Level::FOURTH).then_some(0);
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
        others.extend(self.application.updated_consumer());
        [targets, others].into_iter().filter(|batch| !batch.is_empty()).collect()
    }

    /// The application with all of its logins, including this one.
    #[must_use]
    pub const fn application(&self) -> &AdoptedApplication {
        &self.application
    }

    /// Plans the statements, and runs them only if they are `approved`.
    async fn set_up(
        &self,
        inspector: &Login,
        admin: &AdminUser,
        approved: Option<&[String]>,
    ) -> Result<ServerSetup, Fault> {
        let mut params = self.inspection_params.clone();
        params.insert("admin_user".to_owned(), inspector.principal.clone());
        let login = Login::new(self.request.url.user.clone(), self.request.password.clone());
        let request = SetupRequest { params: &params, inspector, login: &login, admin, approved };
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
        let has_other_database = reused_database.is_some_and(|other| other != url.database);
        yaml::Declarations {
            name: &self.name,
            application: &self.application,
            target: &target,
            new_target: reused.is_none().then_some((url.provider(), &params)),
            created: match self.is_admin_new {
                _ if self.request.level < Level::FOURTH => None,
                true => Some(undo::CREATED_TARGET_AND_ADMIN),
                false => Some(undo::CREATED_TARGET),
            },
            database: if has_other_database { url.database.as_deref() } else { None },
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
    let (login, mut result) = (Login::new(url.user.clone(), password.clone()), Ok(()));
    for url in url.with_each_host_first() {
        let server = describe_server(&url, params, &url.user)?;
        let targets = targets_for_server(&url, &server, existing);
        refuse_managed_login(&url.user, &targets, existing)?;
        refuse_own_user(&url, None, &targets)?;
        result = test_login(&url, &server, &login).await;
        if !matches!(result, Err(AdoptError::Inspection(_))) {
            break;
        }
    }
    result
}

/// Says which target an adoption uses and who can read the login, from the result of its dry run.
#[must_use]
pub fn readers_note(changes: &[Change]) -> Option<String> {
    changes.iter().find_map(|change| {
        let mut notes = coded_notes(&change.notes, &change.note_codes);
        let (_, note) = notes.find(|(code, _)| *code == NoteCode::Readers)?;
        Some(format!("Credential `{}`: {note}.", change.name))
    })
}

/// The request for the token with which the application reads its login. Only an admin may send it. The name of a
/// revoked token stays taken.
pub fn token_request(consumer: &str, is_taken: impl Fn(&str) -> bool) -> v1::IssueTokenRequest {
    let name =
        if is_taken(consumer) { unique_resource_name(consumer, is_taken) } else { consumer.to_owned() };
    v1::IssueTokenRequest {
        consumer: consumer.to_owned(),
        name,
        role: "consumer".to_owned(),
        ..Default::default()
    }
}

fn parse_resources(yaml: &str) -> Result<Vec<v1::Resource>, AdoptError> {
    let options = serde_saphyr::options! { with_snippet: false };
    let declarations = serde_saphyr::from_multiple_with_options::<Declaration<String>>(yaml, options)
        .map_err(|error| AdoptError::InvalidResources(error.to_string()))?;
    let no_secrets = |_: &SecretRef| Ok::<_, AdoptError>(SecretString::default());
    declarations.into_iter().map(|declaration| declaration.into_message(|name| name, &no_secrets)).collect()
}
