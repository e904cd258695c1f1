//! The web dashboard, served on every node's client port. Pages are rendered on the server and work without scripts.
//! They make the same calls as the CLI, with the signed-in user's permissions.

mod assets;
mod audit;
mod causes;
mod changes;
mod cluster;
mod components;
mod evidence;
mod export;
mod filter;
mod findings;
mod first_steps;
#[cfg(any(test, feature = "fuzz"))]
pub mod fuzz;
mod grants;
mod history;
mod inventory;
mod layout;
mod leases;
mod links;
mod live;
mod login;
mod menu;
mod notice;
mod overview;
mod owners;
mod provider;
mod request;
mod revocations;
mod rotations;
mod search;
#[cfg(test)]
mod tests;
mod timeline;

use std::{ops::Deref, sync::Arc};

use axum::{
    Router,
    extract::Request,
    http::{HeaderName, HeaderValue, header},
    middleware::{Next, from_fn, from_fn_with_state},
    response::{Redirect, Response},
    routing::{get, post},
};
use causes::SurveyCache;
use grants::rights::RoleRights;
use history::index::AuditIndex;
pub use layout::unknown;
use links::Links;
use node::service::context::ServiceContext;
#[cfg(test)]
use providers as _;
use revocations::AnswerTimes;
use timeline::Calendars;

/// The path of the home page, and the prefix of all other pages.
const HOME: &str = "/ui";

/// These headers forbid content from other origins, framing by other sites, and caching.
const HEADERS: [(HeaderName, &str); 5] = [
    (
        header::CONTENT_SECURITY_POLICY,
        "default-src 'self'; base-uri 'none'; form-action 'self'; frame-ancestors 'none'",
    ),
    (header::X_CONTENT_TYPE_OPTIONS, "nosniff"),
    (header::X_FRAME_OPTIONS, "DENY"),
    (header::REFERRER_POLICY, "same-origin"),
    (header::CACHE_CONTROL, "no-store"),
];

/// The node's services, with the dashboard's own in-memory state.
pub(crate) struct DashboardContext {
    node: Arc<ServiceContext>,
    links: Links,
    calendars: Calendars,
    answer_times: AnswerTimes,
    surveys: SurveyCache,
    audit_index: AuditIndex,
    role_rights: RoleRights,
}

impl DashboardContext {
    fn new(node: &Arc<ServiceContext>) -> Arc<Self> {
        Arc::new(Self {
            node: Arc::clone(node),
            links: Links::default(),
            calendars: Calendars::default(),
            answer_times: AnswerTimes::default(),
            surveys: SurveyCache::default(),
            audit_index: AuditIndex::default(),
            role_rights: RoleRights::default(),
        })
    }
}

impl Deref for DashboardContext {
    type Target = Arc<ServiceContext>;

    fn deref(&self) -> &Self::Target {
        &self.node
    }
}

pub fn routes(node: &Arc<ServiceContext>) -> Router {
    router(&DashboardContext::new(node))
}

fn router(context: &Arc<DashboardContext>) -> Router {
    let pages = Router::new()
        .route("/ui", get(overview::show))
        .route("/ui/timeline", get(timeline::show))
        .route("/ui/rotations", get(rotations::list))
        .route("/ui/rotations/{id}", get(rotations::show))
        .route("/ui/revocations", get(revocations::list))
        .route("/ui/revocations/{id}", get(revocations::show))
        .route("/ui/grants", get(grants::list))
        .route("/ui/grants/{id}", get(grants::show))
        .route("/ui/leases", get(leases::list))
        .route("/ui/leases/{id}", get(grants::show))
        .route("/ui/findings", get(findings::list))
        .route("/ui/pulse", get(live::pulse))
        .route("/ui/cluster", get(cluster::show))
        .route("/ui/audit", get(audit::show))
        .route("/ui/evidence", get(evidence::show))
        .route("/ui/do/{what}", post(changes::make))
        .route("/ui/done/{id}", get(changes::report))
        .route("/ui/{kind}", get(inventory::list))
        .route("/ui/{kind}/{name}", get(inventory::show))
        .route_layer(from_fn_with_state(Arc::clone(context), history::last_visit::remember))
        .route_layer(from_fn_with_state(Arc::clone(context), request::require_sign_in));
    let public = Router::new()
        .route("/", get(async || Redirect::to(HOME)))
        .route("/ui/enter", get(login::ask).post(login::with_token))
        .route("/ui/leave", post(login::leave))
        .route("/ui/link", post(links::make))
        .route("/ui/link/{code}", get(links::follow))
        .route("/ui/sign-in", get(provider::come_back))
        .route("/ui/sign-in/{name}", get(provider::go))
        .route("/ui/style.css", get(assets::style))
        .route("/ui/icon.svg", get(assets::icon))
        .route("/ui/script.js", get(assets::script));
    pages.merge(public).layer(from_fn(with_headers)).with_state(Arc::clone(context))
}

async fn with_headers(request: Request, next: Next) -> Response {
    guarded(next.run(request).await)
}

fn guarded(mut response: Response) -> Response {
    for (name, value) in HEADERS {
        response.headers_mut().entry(name).or_insert(HeaderValue::from_static(value));
    }
    response
}
