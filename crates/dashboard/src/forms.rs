//! The forms that create and edit resources of any kind. A form leads to a preview with the plan and the YAML, and only
//! the preview can apply it.

pub(super) mod buttons;
pub(super) mod error;
pub(super) mod kind_choice;
pub(super) mod plan;
pub(super) mod render;
pub(super) mod schema;
pub(super) mod secrets;
#[cfg(test)]
pub(super) mod tests;
pub(super) mod values;

use api::v1;
use axum::{
    extract::Path,
    http::StatusCode,
    response::{IntoResponse as _, Redirect},
};
use document::{API_VERSION, Declaration, Resource, SecretRef, kind::Kind};
use error::FormError;
use maud::{Html, html};
use model::{State, level::Level};
use node::auth::permission::Action;
use plan::{apply_resources, declaration_of, render_code, render_plan};
use provider_sdk::{params::KindDescription, store::find_store_kind, target::find_target_kind};
use render::FormState;
use schema::{Control, Field, UNLISTED, providers_of, resource_fields};
use serde_json::{Value, json};
use values::{DocumentWriter, FormValues, to_yaml};

use crate::{
    components::render_message,
    error::{PageError, PageResult},
    layout::render_page,
    request::{FormData, PageRequest},
};

const NAME_HINT: &str = "Lower-case letters, digits, `-`, `_` and `.`";

/// The resource that a form creates or edits.
struct ResourceForm {
    kind: Kind,
    /// The stored resource, unless the form creates one.
    stored: Option<v1::Resource>,
    /// The declaration to which the inputs are applied.
    base: Value,
    fields: Vec<Field>,
    provider: Option<&'static KindDescription>,
    /// The resource's current generation, which detects concurrent edits. 0 for a new one, `None` below feature level 4.
    generation: Option<u64>,
}

pub(super) async fn create_page(request: PageRequest, Path(noun): Path<String>) -> PageResult {
    let (kind, state) = open_form(&request, &noun).await?;
    let provider = request.param("provider");
    if provider.is_empty()
        && let Some(providers) = providers_of(kind)
    {
        let choice =
            kind_choice::render_choice(kind, &format!("/ui/new/{kind}?provider="), &providers.descriptions);
        return render_page(
            &request,
            &create_title(kind),
            &html! {
                p { "Choose the kind of " (kind) "." }
                (choice)
                @if provider_sdk::is_slim_build() && kind != Kind::Notification {
                    p.hint { (render_message(&format!("This slim build leaves some kinds out; {}.", provider_sdk::FULL_BUILD_ADVICE))) }
                }
            },
        );
    }
    let form = ResourceForm::creating(&state, kind, provider)?;
    let mut entered = form.initial_state();
    entered.values.set("provider", provider);
    // A credential's page links here, to add a schedule or a consumer for it.
    for input in ["spec.credential", "spec.subscription.credentials"] {
        entered.values.set(input, request.param("credential"));
    }
    form.form_page(&request, &entered)
}

pub(super) async fn edit_page(
    request: PageRequest,
    Path((noun, name)): Path<(String, String)>,
) -> PageResult {
    let (kind, state) = open_form(&request, &noun).await?;
    let form = ResourceForm::editing(&request, &state, kind, &name)?;
    form.form_page(&request, &form.initial_state())
}

pub(super) async fn submit_new(request: PageRequest, Path(noun): Path<String>, data: FormData) -> PageResult {
    let (kind, state) = open_form(&request, &noun).await?;
    ResourceForm::creating(&state, kind, data.get("provider"))?.submit(&request, &data).await
}

pub(super) async fn submit_edit(
    request: PageRequest,
    Path((noun, name)): Path<(String, String)>,
    data: FormData,
) -> PageResult {
    let (kind, state) = open_form(&request, &noun).await?;
    ResourceForm::editing(&request, &state, kind, &name)?.submit(&request, &data).await
}

async fn open_form(request: &PageRequest, noun: &str) -> Result<(Kind, std::sync::Arc<State>), PageError> {
    request.require(Action::Apply).await?;
    let kind = Kind::ALL.into_iter().find(|kind| kind.as_str() == noun);
    Ok((kind.ok_or_else(|| PageError::not_found("kind", noun))?, request.state().await?))
}

impl ResourceForm {
    fn creating(state: &State, kind: Kind, provider_name: &str) -> Result<Self, PageError> {
        let mut base = json!({ "apiVersion": API_VERSION, "kind": kind, "metadata": {}, "spec": {} });
        let provider = find_provider(kind, provider_name);
        if let Some(providers) = providers_of(kind) {
            let provider = provider.ok_or_else(|| PageError::unknown_kind("provider", provider_name))?;
            base["spec"][providers.key] = provider.name.into();
        }
        let mut fields = vec![Field::new("metadata.name", "Name", Control::Text, NAME_HINT).required()];
        fields.extend(resource_fields(kind, provider));
        let generation = has_generations(state).then_some(0);
        Ok(Self { kind, stored: None, base, fields, provider, generation })
    }

    fn editing(request: &PageRequest, state: &State, kind: Kind, name: &str) -> Result<Self, PageError> {
        let stored = kind.get(state, name, request.now)?;
        let resource = stored.as_ref().and_then(Resource::of);
        let mut base = declaration_of(&resource.ok_or_else(|| PageError::not_found(kind.as_str(), name))?);
        let provider = providers_of(kind).and_then(|it| find_provider(kind, base["spec"][it.key].as_str()?));
        // Parameters that the provider does not list share one input. `declare` merges them back.
        if let (Some(provider), Some(params)) = (provider, base.pointer_mut("/spec/params")) {
            let is_listed = |name: &str| provider.params.iter().any(|param| param.name == name);
            let all = params.as_object().cloned().unwrap_or_default();
            let (listed, unlisted) = all.into_iter().partition(|(name, _)| is_listed(name));
            *params = Value::Object(listed);
            params[UNLISTED] = Value::Object(unlisted);
        }
        let generation = if has_generations(state) { stored.as_ref().map(|it| it.generation) } else { None };
        Ok(Self { kind, stored, base, fields: resource_fields(kind, provider), provider, generation })
    }

    fn initial_state(&self) -> FormState {
        let mut values = FormValues::showing(&self.fields, &self.base);
        values.set("generation", &self.generation_text());
        FormState { values, is_edit: self.stored.is_some(), ..FormState::default() }
    }

    fn generation_text(&self) -> String {
        self.generation.map(|generation| generation.to_string()).unwrap_or_default()
    }

    async fn submit(&self, request: &PageRequest, data: &FormData) -> PageResult {
        let mut entered = FormState { is_edit: self.stored.is_some(), ..FormState::submitted(request, data) };
        if entered.values.get("generation") != self.generation_text() {
            entered.values.set("generation", &self.generation_text());
            entered.error = Some(FormError::new(
                StatusCode::CONFLICT,
                format!(
                    "somebody else changed this {} after you opened the form, so nothing was applied. Your input is kept, and \
                     the next preview shows how it differs from their version.",
                    self.kind
                ),
            ));
        }
        if entered.error.is_none() && data.get("step") != "edit" {
            match self.preview_or_apply(request, &entered, data.get("step") == "apply").await {
                Ok(page) => return page,
                Err(error) => entered.error = Some(error),
            }
        }
        self.form_page(request, &entered)
    }

    /// The outer error is shown beside the form, and the inner one as an error page.
    async fn preview_or_apply(
        &self,
        request: &PageRequest,
        entered: &FormState,
        is_confirmed: bool,
    ) -> Result<PageResult, FormError> {
        let (document, resource) = self.declare(entered)?;
        let name = document["metadata"]["name"].as_str().unwrap_or_default();
        if self.stored.is_none() && self.kind.contains(&request.local_state(), name) == Ok(true) {
            let message =
                format!("{} `{name}` exists already: choose another name, or edit it on its page", self.kind);
            let mut error = FormError::at("metadata.name", message);
            error.status = StatusCode::CONFLICT;
            return Err(error);
        }
        let changes = apply_resources(request, vec![resource], !is_confirmed).await?;
        if is_confirmed {
            return Ok(Ok(Redirect::to(&format!("/ui/{}/{name}", self.kind.plural())).into_response()));
        }
        let yaml = to_yaml(&document);
        let body = html! {
            (self.render_source_warning())
            p { "Nothing has changed yet. Check the plan, then apply it." }
            (render_plan(&changes))
            h2 { "YAML" }
            p {
                "To manage it in Git, save this for " code { "revolve apply" } "."
                @if yaml.contains("env: SECRET_") { " It refers to each secret by the name of an environment variable." }
            }
            (render_code(&yaml))
            (entered.render_confirmation(request, &html! { button.primary name="step" value="apply" { "Apply" } }))
        };
        Ok(render_page(request, &format!("Review {} {name}", self.kind), &body))
    }

    /// Returns the declaration with the user's input, as a document without secrets and as a message with them.
    fn declare(&self, entered: &FormState) -> Result<(Value, v1::Resource), FormError> {
        let mut document = self.base.clone();
        let mut writer = DocumentWriter::new(&entered.values, &entered.secrets);
        writer.write(&self.fields, &mut document, "")?;
        for pointer in ["/spec/params", "/spec/access"] {
            if let Some(Value::Object(members)) = document.pointer_mut(pointer)
                && let Some(Value::Object(unlisted)) = members.shift_remove(UNLISTED)
            {
                members.extend(unlisted);
            }
        }
        drop_outdated_phase(&self.base, &mut document);
        // Omitting one of these lists would keep the stored one.
        for list in ["teams", "otherOwners", "limits"] {
            if self.base["spec"][list].is_array() && document["spec"][list].is_null() {
                document["spec"][list] = Value::Array(Vec::new());
            }
        }
        let mut declaration: Declaration = serde_path_to_error::deserialize(&document).map_err(|error| {
            let input = error.path().to_string().replace('[', ".").replace(']', "");
            FormError::at(&input, format!("`{}`: {}", input.trim_start_matches("spec."), error.inner()))
        })?;
        declaration.expected_generation = self.generation;
        // Only secrets that were typed are resolved. The node never reads its own files or environment for a form.
        let read_secret = |reference: &SecretRef| {
            let typed = match reference {
                SecretRef::Env(variable) => writer.variables.get(variable).cloned(),
                SecretRef::File(_) => None,
            };
            typed
                .ok_or_else(|| FormError::new(StatusCode::BAD_REQUEST, "type each secret into its own field"))
        };
        let resource = declaration.into_message(|name| name, &read_secret)?;
        Ok((document, resource))
    }

    fn form_page(&self, request: &PageRequest, entered: &FormState) -> PageResult {
        let name = self.base["metadata"]["name"].as_str();
        let list_url = format!("/ui/{}", self.kind.plural());
        let back_url = name.map_or_else(|| list_url.clone(), |name| format!("{list_url}/{name}"));
        let is_conflict = entered.error.as_ref().is_some_and(|error| error.status == StatusCode::CONFLICT);
        let actions = html! {
            button.primary name="step" value="preview" { "Preview" }
            @if is_conflict && name.is_some() { a.button href=(request.path()) { "Start again from the current version" } }
            a.button href=(back_url) { "Cancel" }
        };
        let body = html! {
            (self.render_source_warning())
            @if let Some(provider) = self.provider { (render_provider_docs(self.kind, provider)) }
            (entered.render_form(request, &self.fields, &["generation", "provider"], &actions))
        };
        let title = name.map_or_else(|| create_title(self.kind), |name| format!("Edit {} {name}", self.kind));
        entered.render_page(request, &title, &body)
    }

    fn render_source_warning(&self) -> Html {
        html! {
            @if let Some(source) = self.stored.as_ref().and_then(|stored| stored.source.as_deref()) {
                div.callout.warning {
                    @if let Some(object) = source.strip_prefix("kubernetes:") {
                        p { "This " (self.kind) " comes from Kubernetes: " code { (object) } "." }
                        p { "The operator undoes a change that you make here. Change the custom resource instead." }
                    } @else {
                        p { "This " (self.kind) " comes from Git: " code { (source.trim_start_matches("git:")) } "." }
                        p { "The next " code { "revolve apply" } " from there undoes a change that you make here. Change the file too." }
                    }
                }
            }
        }
    }
}

/// A schedule's phase is an offset into its interval, so it is dropped if the user changed the interval but not the phase.
fn drop_outdated_phase(base: &Value, document: &mut Value) {
    let old = &base["spec"]["timing"];
    if let Some(Value::Object(timing)) = document.pointer_mut("/spec/timing")
        && timing.get("every") != old.get("every")
        && timing.get("phase") == old.get("phase")
    {
        timing.shift_remove("phase");
    }
}

pub(super) fn has_generations(state: &State) -> bool {
    state.level() >= Level::FOURTH
}

fn find_provider(kind: Kind, name: &str) -> Option<&'static KindDescription> {
    providers_of(kind)?.descriptions.into_iter().find(|provider| provider.name == name)
}

fn find_docs(kind: Kind, provider: &KindDescription) -> Option<provider_sdk::KindDocs> {
    if kind == Kind::Target {
        find_target_kind(provider.name).ok().map(|it| it.documentation())
    } else if kind == Kind::Store {
        find_store_kind(provider.name).ok().map(|it| it.documentation())
    } else {
        None
    }
}

/// Describes a provider: the rights that it needs, its limits, and how it was tested.
pub(super) fn render_provider_docs(kind: Kind, provider: &KindDescription) -> Html {
    let docs = find_docs(kind, provider).unwrap_or_default();
    let list = |items: &[&str]| html! { ul { @for item in items { li { (render_message(item)) } } } };
    html! {
        p { b { (provider.name) } ": " (render_message(provider.about)) }
        @if !docs.rights.is_empty() { p { "Revolve needs:" } (list(docs.rights)) }
        @if !docs.notes.is_empty() { details { summary { "Notes and limits" } (list(docs.notes)) } }
        @if let Some(tested) = docs.tested { p.hint { (render_message(&format!("Tested against {tested}."))) } }
    }
}

fn create_title(kind: Kind) -> String {
    format!("Add {} {kind}", if kind == Kind::Identity { "an" } else { "a" })
}

pub(super) fn capitalize(text: &str) -> String {
    let mut letters = text.chars();
    letters.next().map(|first| first.to_uppercase().chain(letters).collect()).unwrap_or_default()
}
