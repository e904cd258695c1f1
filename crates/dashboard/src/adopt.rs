//! "Add a credential": takes over a login that an application already uses, in the same steps as `revolve adopt`.

pub(super) mod key;

use std::sync::Arc;

use ::adopt::{
    AdoptError, AdoptRequest, AdoptedApplication, Adoption, DECLARED_KINDS, DEFAULT_INTERVAL, LoginUrl,
};
use api::v1::{self, admin_service_server::AdminService as _};
use axum::http::StatusCode;
use document::{Change, ResourceExt as _, Span, kind::Kind};
use maud::{Html, html};
use model::level::Level;
use node::auth::permission::Action;
use provider_sdk::Login;
use secrecy::ExposeSecret as _;

use crate::{
    components::render_message,
    error::{PageError, PageResult},
    forms::{
        error::FormError,
        plan::{apply_resources, render_code, render_plan},
        render::FormState,
        schema::{Control, Field},
    },
    layout::render_page,
    request::{FormData, PageRequest},
    search,
};

const TITLE: &str = "Add a credential";
const TLS_MODES: [&str; 4] = ["verify-full", "verify-ca", "require", "disable"];

/// An inspected login, and how far its takeover has come. A second attempt continues where the first one failed.
#[derive(Clone)]
pub(crate) struct PendingAdoption {
    adoption: Arc<Adoption>,
    /// Says which target the adoption uses and who can read the login.
    readers_note: Option<String>,
    is_server_prepared: bool,
    applied_batches: usize,
}

/// Whether the user may declare a new target, which a token that is limited to owners or environments may not.
pub(super) fn may_adopt(request: &PageRequest) -> bool {
    let state = request.local_state();
    request.is_allowed(Action::Apply)
        && state.tokens().get(&request.caller.token).is_some_and(|token| token.is_unlimited())
}

/// The node connects to whichever server the form names, so this check comes before anything else.
async fn require_permission(request: &PageRequest) -> Result<(), PageError> {
    request.require(Action::Apply).await?;
    // Wait until the local state is current, because `may_adopt` reads the token from it.
    request.state().await?;
    let message = "your token is limited to certain owners or environments, so it cannot add a server: ask an operator \
                   without limits, or declare a credential at an existing target";
    may_adopt(request).then_some(()).ok_or_else(|| PageError::new(StatusCode::FORBIDDEN, message.to_owned()))
}

pub(super) async fn adopt_page(request: PageRequest) -> PageResult {
    require_permission(&request).await?;
    form_page(&request, &initial_state(&request))
}

fn initial_state(request: &PageRequest) -> FormState {
    let mut entered = FormState::default();
    let owner = request.caller.principal.as_str();
    for (name, text) in [("owner", owner), ("environment", "production"), ("every", DEFAULT_INTERVAL)] {
        entered.values.set(name, text);
    }
    entered
}

pub(super) async fn submit_step(request: PageRequest, data: FormData) -> PageResult {
    require_permission(&request).await?;
    let mut entered = FormState::submitted(&request, &data);
    hold_url_with_password(&mut entered);
    let (step, pending) = (data.get("step"), entered.secrets.adoption.take());
    if entered.error.is_some() || step == "edit" {
        return form_page(&request, &entered);
    }
    let pending = match pending {
        Some(mut pending) if step != "preview" => {
            match take_over(&request, &mut pending, step == "run").await {
                Ok(changes) => {
                    let (name, application) = (pending.adoption.name(), pending.adoption.application());
                    return result_page(&request, name, application, "", &changes).await;
                }
                Err(error) => {
                    entered.error = Some(error);
                    pending
                }
            }
        }
        _ => match inspect(&request, &entered).await {
            Ok((adoption, readers_note)) => PendingAdoption {
                adoption: Arc::new(adoption),
                readers_note,
                is_server_prepared: false,
                applied_batches: 0,
            },
            Err(error) => return form_page(&request, &FormState { error: Some(error), ..entered }),
        },
    };
    entered.secrets.adoption = Some(pending.clone());
    review_page(&request, &entered, &pending)
}

/// People paste URLs with their password. Such a URL is treated as a secret, and so is one that cannot be parsed.
fn hold_url_with_password(entered: &mut FormState) {
    let url = entered.values.get("url").to_owned();
    if url.is_empty() {
        return;
    }
    if LoginUrl::parse(&url).is_ok_and(|parsed| parsed.password.is_none() && !parsed.has_other_secret()) {
        entered.secrets.remove("url");
    } else {
        entered.secrets.set("url", url.into());
        entered.values.set("url", "");
    }
}

fn adopt_fields() -> Vec<Field> {
    let text = |name, label, hint| Field::new(name, label, Control::Text, hint);
    let secret = |name, label, hint| Field::new(name, label, Control::Secret, hint);
    let tls = Control::Choice(TLS_MODES.map(str::to_owned).into());
    let fields = [
        text("url", "Connection URL", "As your application has it, such as `postgres://app@db.example/shop`. The nodes must be able to reach this address").required(),
        secret("password", "Application's password", "The current one. It keeps working until you rotate"),
        text("superuser", "Superuser", "A user that may create users. By default it is `postgres`, `root` or `default`, depending on the server"),
        secret("superuserPassword", "Superuser's password", "Revolve uses it only for the setup and does not store it. Leave it empty to run the statements yourself"),
        text("name", "Name", "The name of the credential. By default it is that of the database").advanced(),
        Field::new("tls", "TLS", tls, "Overrides the TLS mode of the URL").advanced(),
        Field::new("ca_cert", "CA certificate", Control::Multiline, "In PEM, if the server's certificate comes from a private CA").advanced(),
        text("admin", "Existing administrative user", "The user with which Revolve changes passwords. By default, Revolve creates one").advanced(),
        secret("adminPassword", "Administrative user's password", "Revolve stores it encrypted").advanced(),
    ];
    fields.into_iter().chain(ownership_fields()).collect()
}

fn ownership_fields() -> [Field; 4] {
    let text = |name, label, hint| Field::new(name, label, Control::Text, hint);
    [
        text("owner", "Owner", "The team or person that is responsible for the login").required(),
        text("environment", "Environment", "Such as `production` or `staging`").required(),
        text("every", "Rotate every", "Such as `30d` or `12h`").required(),
        text(
            "consumer",
            "Existing consumer",
            "If the application already gets a login from Revolve, name its consumer. It keeps its token",
        )
        .advanced(),
    ]
}

fn form_page(request: &PageRequest, entered: &FormState) -> PageResult {
    let actions = html! {
        button.primary name="step" value="preview" { "Inspect the server" }
        a.button href="/ui/credentials" { "Cancel" }
    };
    let body = html! {
        p {
            "Take over a login that your application already uses at PostgreSQL, MySQL, MariaDB or Redis. Nothing changes until \
             you confirm the next page. You can also " a href="/ui/adopt-key" { "take over an API key or client secret" } ". \
             For other systems, " a href="/ui/new/target" { "add a target" } " and then "
            a href="/ui/new/credential" { "declare its credential" } "."
        }
        (entered.render_form(request, &adopt_fields(), &[], &actions))
    };
    entered.render_page(request, TITLE, &body)
}

fn build_request(
    entered: &FormState,
    level: Level,
    existing: &[v1::Resource],
) -> Result<AdoptRequest, FormError> {
    let (values, secrets) = (&entered.values, &entered.secrets);
    let given = |name: &str| Some(values.get(name).to_owned()).filter(|text| !text.is_empty());
    let url = secrets.get("url").map_or(values.get("url"), |url| url.expose_secret());
    let url = LoginUrl::parse(url).map_err(|error| FormError::at("url", error.to_string()))?;
    let password = secrets.get("password").or(url.password.as_ref()).cloned();
    let password =
        password.ok_or_else(|| FormError::at("password", "enter the application's current password"))?;
    let every = read_interval(entered)?;
    let superuser = given("superuser").unwrap_or_else(|| url.conventions().superuser.to_owned());
    let admin = given("admin").map(|name| {
        let missing = || FormError::at("adminPassword", "enter the administrative user's password");
        secrets.get("adminPassword").map(|password| Login::new(name, password.clone())).ok_or_else(missing)
    });
    Ok(AdoptRequest {
        password,
        superuser: secrets.get("superuserPassword").map(|password| Login::new(superuser, password.clone())),
        admin: admin.transpose()?,
        planned_admin: None,
        name: given("name"),
        application: find_application(entered, existing)?,
        owner: values.get("owner").to_owned(),
        environment: values.get("environment").to_owned(),
        every,
        params: ["tls", "ca_cert"]
            .into_iter()
            .filter_map(|name| Some((name.to_owned(), given(name)?)))
            .collect(),
        url,
        level,
    })
}

fn find_application(
    entered: &FormState,
    existing: &[v1::Resource],
) -> Result<Option<AdoptedApplication>, AdoptError> {
    let name = entered.values.get("consumer");
    (!name.is_empty()).then(|| AdoptedApplication::find(name, existing, "")).transpose()
}

fn read_interval(entered: &FormState) -> Result<String, FormError> {
    let every = entered.values.get("every");
    Span::parse_nonzero(every).map_err(|_| {
        FormError::at("every", "the interval is not a duration: write it like `30d` or `12h`")
    })?;
    Ok(every.to_owned())
}

async fn existing_resources(request: &PageRequest) -> Result<Vec<v1::Resource>, FormError> {
    let (state, now) = (request.local_state(), request.now);
    let existing = search::scan_state(&state, move |state| {
        let lists = DECLARED_KINDS.into_iter().filter_map(|kind| kind.list(state, "", now).ok());
        lists.flatten().map(|(_, resource)| resource).collect::<Vec<v1::Resource>>()
    });
    let unavailable =
        |_| FormError::new(StatusCode::SERVICE_UNAVAILABLE, "failed to read the resources: try again");
    existing.await.map_err(unavailable)
}

/// Inspects the server without changing it. Also returns the note that says who can read the login.
async fn inspect(
    request: &PageRequest,
    entered: &FormState,
) -> Result<(Adoption, Option<String>), FormError> {
    let (existing, now) = (existing_resources(request).await?, request.now);
    let adopt_request = build_request(entered, request.context().consensus.local().level(), &existing)?;
    tracing::info!(
        actor = request.caller.principal,
        host = adopt_request.url.host,
        "inspecting a server to adopt a login"
    );
    let adoption = Adoption::inspect(adopt_request, &existing, now).await?;
    let readers_note = adopt::readers_note(&apply_resources(request, adoption.precheck(), true).await?);
    // The user cannot run the statements by hand if the server accepts no password hash.
    let needs_superuser = !adoption.statements().is_empty() && adoption.setup().manual_statements.is_none();
    if needs_superuser && !adoption.can_run_statements() {
        return Err(FormError::at(
            "superuserPassword",
            "this server needs new users: enter a superuser's password",
        ));
    }
    Ok((adoption, readers_note))
}

impl From<AdoptError> for FormError {
    fn from(error: AdoptError) -> Self {
        let input = match &error {
            AdoptError::AlreadyManaged { .. }
            | AdoptError::OwnUser(_)
            | AdoptError::UndeclaredAddress { .. } => "url",
            AdoptError::NameTaken(_) | AdoptError::InvalidName(_) => "name",
            AdoptError::LoginRefused { .. } => "password",
            AdoptError::AccountCount | AdoptError::InvalidAccounts(_) => "accounts",
            AdoptError::UnsuitableConsumer { .. } => "consumer",
            AdoptError::InvalidParam(_)
            | AdoptError::LongUserName(_)
            | AdoptError::SetupImpossible(_)
            | AdoptError::NotARecipe { .. }
            | AdoptError::UnknownTarget { .. }
            | AdoptError::Untested(_)
            | AdoptError::InvalidResources(_)
            | AdoptError::Inspection(_)
            | AdoptError::Setup(_) => "",
        };
        Self::at(input, error.to_string())
    }
}

fn review_page(request: &PageRequest, entered: &FormState, pending: &PendingAdoption) -> PageResult {
    let (adoption, setup) = (&pending.adoption, pending.adoption.setup());
    let needs_setup = !adoption.statements().is_empty() && !pending.is_server_prepared;
    let manual = if adoption.can_run_statements() { None } else { setup.manual_statements.as_deref() };
    let actions = html! {
        @if !needs_setup { button.primary name="step" value="apply" { "Apply" } }
        @else if adoption.can_run_statements() { button.primary name="step" value="run" { "Run the statements and apply" } }
        @else { button.primary name="step" value="apply" { "I have run the statements: apply" } }
    };
    let resources = adoption.batches().concat();
    let action = |kind: Kind| {
        if kind == Kind::Consumer && !adoption.application().is_new() {
            "Add the login to "
        } else {
            "Create "
        }
    };
    let body = html! {
        div.callout.success { p { "The login works. The server is " (setup.product) "." } }
        p {
            "Revolve will alternate between your application's user and " code { (setup.second_user) } ", so that one of them \
             always works. To change their passwords, it logs in as " code { (setup.admin_user) } "."
        }
        @for warning in &setup.warnings { div.callout.warning { p { (render_message(warning)) } } }
        @if needs_setup {
            h2 { "Statements for the server" }
            p {
                @if manual.is_some() { "Run these as a superuser within 15 minutes, or go back and enter a superuser's password." }
                @else { "Revolve runs these as the superuser." }
                " They do not change your application's login."
            }
            div.wrapped { (render_code(&adoption.format_statements(manual.unwrap_or(adoption.statements())).join("\n"))) }
        }
        h2 { "Plan" }
        @if let Some(note) = &pending.readers_note { p { (render_message(note)) } }
        ul { @for (kind, name) in resources.iter().filter_map(v1::Resource::key) { li { (action(kind)) (kind) " " b { (name) } } } }
        (entered.render_confirmation(request, &actions))
        h2 { "YAML" }
        (render_code(adoption.yaml()))
    };
    entered.render_page(request, &format!("Review credential {}", adoption.name()), &body)
}

async fn take_over(
    request: &PageRequest,
    pending: &mut PendingAdoption,
    runs_statements: bool,
) -> Result<Vec<Change>, FormError> {
    if !pending.is_server_prepared && !pending.adoption.statements().is_empty() {
        if runs_statements && pending.adoption.can_run_statements() {
            pending.adoption.run_statements().await?;
        } else {
            let existing = existing_resources(request).await?;
            pending.adoption = Arc::new(pending.adoption.inspect_again(&existing, request.now).await?);
            if !pending.adoption.statements().is_empty() {
                let message =
                    "the new users are not on the server yet: run all of the statements, then apply again";
                return Err(FormError::new(StatusCode::CONFLICT, message));
            }
        }
        pending.is_server_prepared = true;
    }
    let mut changes = Vec::new();
    for batch in pending.adoption.batches().into_iter().skip(pending.applied_batches) {
        changes.extend(apply_resources(request, batch, false).await?);
        pending.applied_batches += 1;
    }
    Ok(changes)
}

async fn result_page(
    request: &PageRequest,
    name: &str,
    application: &AdoptedApplication,
    note: &str,
    changes: &[Change],
) -> PageResult {
    let token_file = format!("{}.token", application.name);
    let command = application.exec_command(&token_file);
    // Wait until this node has the new schedule. The adoption is complete, so a failure only hides the date.
    let is_current = request.state().await.is_ok();
    let resources =
        if is_current { existing_resources(request).await.unwrap_or_default() } else { Vec::new() };
    let first_rotation = ::adopt::first_rotation_note(&resources, &[name]);
    let token = if !application.is_new() {
        Ok(None)
    } else if request.is_allowed(Action::ManageTokens) {
        let state = request.local_state();
        let message = ::adopt::token_request(name, |name| {
            name.parse().is_ok_and(|name| state.tokens().contains(&name))
        });
        let issued = request.service.issue_token(request.service_request(message)).await;
        issued.map(|issued| Some(issued.into_inner().token)).map_err(|status| FormError::from(status).message)
    } else {
        Err("only an admin may create tokens".to_owned())
    };
    let body = html! {
        div.callout.success role="status" { p { "Revolve now manages this login. Its password has not changed yet." } }
        h2 { "1. Save the application's token" }
        @match &token {
            Ok(None) => p { "The application keeps its token. If its consumer is declared in Git, add this credential there." },
            Ok(Some(token)) => {
                p { "Save it as " code { (token_file) } " on the application's host, with mode 0600. It is shown only once." }
                div.wrapped id="token" { (render_code(token)) }
            },
            Err(reason) => p {
                "No token was created: " (render_message(reason)) ". Let an admin "
                a href={ "/ui/new/token?consumer=" (name) } { "add a token for the consumer " (name) }
                ", and save it as " code { (token_file) } " with mode 0600."
            },
        }
        h2 { "2. Start the application through Revolve" }
        p { "Replace " code { "YOUR-APPLICATION" } " with its command. Stop the old process first. \
             Revolve restarts the application with the new login at each rotation." }
        p { "If it has several replicas, replace them one at a time, all with this line and this token. Rotations restart them in turn." }
        div.wrapped id="command" { (render_code(&format!("{}{command}", connection_settings(request)))) }
        @if !note.is_empty() { p { (render_message(note)) } }
        @for text in application.command_notes() { p { (render_message(&text)) } }
        (render_tls_hint(request))
        h2 { "3. Rotate" }
        p { "When the application is running, open the credential and choose “Rotate now”. You can revoke it on the same page." }
        @if let Some(text) = &first_rotation { p { (text) } }
        p { a.button.primary href={ "/ui/credentials/" (name) } { "Open the credential" } }
        details open[changes.iter().any(|change| !change.notes.is_empty())] { summary { "What was applied" } (render_plan(changes)) }
    };
    render_page(request, &format!("Credential {name} is ready"), &body)
}

/// Returns the shell line that tells the command line where the cluster is.
fn connection_settings(request: &PageRequest) -> String {
    let (tls, state) = (&request.context().tls, request.local_state());
    let scheme = if tls.is_plaintext() { "http" } else { "https" };
    let addresses =
        state.nodes().values().map(|node| &node.client_address).filter(|address| !address.is_empty());
    let urls: Vec<String> = addresses.map(|address| format!("{scheme}://{address}")).collect();
    if urls.is_empty() {
        return String::new();
    }
    format!("export REVOLVE_ADDR={}\n", provider_sdk::shell::shell_quote(&urls.join(",")))
}

fn render_tls_hint(request: &PageRequest) -> Html {
    html! {
        @if !request.context().tls.is_plaintext() {
            p {
                "Also set " code { "REVOLVE_CACERT" } " to a copy of the cluster's " code { "ca.pem" } ". Nodes that require mutual TLS \
                 need " a href="/ui/manual/operate/certificates" { "a client certificate" } " too."
            }
        }
    }
}
