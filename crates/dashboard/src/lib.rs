//! The web dashboard, served on every node's client port. Pages are rendered on the server and work without scripts.
//! They make the same calls as the CLI, with the signed-in user's permissions.

mod adopt;
mod approvals;
mod assets;
mod audit;
mod causes;
mod change_kind;
mod changes;
mod cluster;
mod components;
mod document;
mod error;
mod estate;
mod evidence;
mod export;
mod filter;
mod findings;
mod first_steps;
mod forms;
#[cfg(any(test, feature = "fuzz"))]
pub mod fuzz;
mod grants;
mod history;
mod inventory;
mod layout;
mod leaks;
mod leases;
mod live;
mod login;
mod manual;
mod menu;
mod notice;
mod oidc;
mod overview;
mod owners;
mod redirects;
mod request;
mod reveal;
mod revocations;
mod rotations;
mod search;
mod sign_in_links;
#[cfg(test)]
mod tests;
mod timeline;
mod tokens;

use std::{ops::Deref, sync::Arc};

use axum::{
    Router,
    extract::Request,
    http::{HeaderName, HeaderValue, header},
    middleware::{Next, from_fn, from_fn_with_state},
    response::{Redirect, Response},
    routing::{get, post},
};
use causes::FindingsCache;
use forms::secrets::HeldSecrets;
use grants::rights::RoleRightsCache;
use history::index::AuditIndex;
pub use layout::handle_unknown_path;
use leaks::check::HeldChecks;
use node::service::context::ServiceContext;
#[cfg(test)]
use provider_registry as _;
use revocations::EnforcementTimes;
use sign_in_links::PendingSignIns;
use timeline::CalendarCache;
use tower_http::compression::CompressionLayer;

/// The path of the home page, and the prefix of all other pages.
const HOME: &str = "/ui";

/// These headers forbid content from other origins, framing by other sites, and caching.
const SECURITY_HEADERS: [(HeaderName, &str); 5] = [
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
    pending_sign_ins: PendingSignIns,
    held_secrets: HeldSecrets,
    held_checks: HeldChecks,
    calendars: CalendarCache,
    enforcement_times: EnforcementTimes,
    findings_cache: FindingsCache,
    audit_index: AuditIndex,
    role_rights: RoleRightsCache,
}

impl DashboardContext {
    fn new(node: &Arc<ServiceContext>) -> Arc<Self> {
        Arc::new(Self {
            node: Arc::clone(node),
            pending_sign_ins: PendingSignIns::default(),
            held_secrets: HeldSecrets::default(),
            held_checks: HeldChecks::default(),
            calendars: CalendarCache::default(),
            enforcement_times: EnforcementTimes::new(node.operations.history().audit),
            findings_cache: FindingsCache::default(),
            audit_index: AuditIndex::new(node.operations.history().audit),
            role_rights: RoleRightsCache::default(),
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
        .route("/ui", get(overview::overview_page))
        .route(search::global::PATH, get(search::global::results_page))
        .route("/ui/timeline", get(timeline::calendar_page))
        .route("/ui/rotations", get(rotations::list_page))
        .route("/ui/rotations/{id}", get(rotations::detail_page))
        .route("/ui/revocations", get(revocations::list_page))
        .route("/ui/revocations/{id}", get(revocations::detail_page))
        .route("/ui/leaks", get(leaks::list_page))
        .route("/ui/leaks/{id}", get(leaks::detail_page))
        .route("/ui/leaks/{id}/revoke", get(leaks::escalate::revoke_page).post(leaks::escalate::submit))
        .route("/ui/grants", get(grants::list_page))
        .route("/ui/grants/{id}", get(grants::detail_page))
        .route("/ui/leases", get(leases::list_page))
        .route("/ui/leases/{id}", get(grants::detail_page))
        .route("/ui/findings", get(findings::findings_page))
        .route("/ui/pulse", get(live::handle_pulse))
        .route("/ui/cluster", get(cluster::cluster_page))
        .route("/ui/audit", get(audit::audit_page))
        .route("/ui/evidence", get(evidence::evidence_page))
        .route("/ui/do/{what}", post(changes::submit_change))
        .route("/ui/done/{id}", get(changes::bulk_report_page))
        .route("/ui/approvals", get(approvals::list_page))
        .route("/ui/approvals/{id}", get(approvals::detail_page).post(approvals::submit_decision))
        .route("/ui/tokens", get(tokens::list_page))
        .route("/ui/tokens/{name}", get(tokens::revoke_page).post(tokens::submit_revocation))
        .route("/ui/manual", get(manual::contents_page))
        .route("/ui/manual/{*path}", get(manual::manual_page))
        .route("/ui/{kind}", get(inventory::list_page))
        .route("/ui/{kind}/{name}", get(inventory::detail_page))
        .route_layer(from_fn_with_state(Arc::clone(context), history::last_visit::record_visit))
        .route_layer(from_fn_with_state(Arc::clone(context), login::require_sign_in))
        // Pages contain no secrets that compression could leak.
        .route_layer(CompressionLayer::new());
    // These pages receive or show secrets, so they are never compressed.
    let forms = Router::new()
        .route("/ui/adopt", get(adopt::adopt_page).post(adopt::submit_step))
        .route("/ui/adopt-key", get(adopt::key::choice_page))
        .route("/ui/adopt-key/{provider}", get(adopt::key::adopt_page).post(adopt::key::submit_step))
        .route(leaks::check::PATH, get(leaks::check::check_page).post(leaks::check::submit_check))
        .route(leaks::check::REVOKE_PATH, get(leaks::check::check_page).post(leaks::check::submit_revocation))
        .route("/ui/new/token", get(tokens::create_page).post(tokens::submit_token))
        .route("/ui/new/{kind}", get(forms::create_page).post(forms::submit_new))
        .route("/ui/edit/{kind}/{name}", get(forms::edit_page).post(forms::submit_edit))
        .route("/ui/grants/{id}/reveal", post(reveal::reveal_login))
        .route_layer(from_fn_with_state(Arc::clone(context), login::require_sign_in));
    let public = Router::new()
        .route("/", get(async || Redirect::to(HOME)))
        .route("/ui/enter", get(login::sign_in_page).post(login::sign_in_with_token))
        .route("/ui/leave", post(login::sign_out))
        .route("/ui/link", post(sign_in_links::create_link))
        .route("/ui/link/{code}", get(sign_in_links::redeem_link))
        .route("/ui/sign-in", get(oidc::handle_callback))
        .route("/ui/sign-in/{name}", get(oidc::start_sign_in))
        .route("/ui/style.css", get(assets::serve_stylesheet))
        .route("/ui/icon.svg", get(assets::serve_icon))
        .route("/ui/script.js", get(assets::serve_script));
    pages
        .merge(forms)
        .merge(public)
        .layer(from_fn(security_headers_middleware))
        .with_state(Arc::clone(context))
}

async fn security_headers_middleware(request: Request, next: Next) -> Response {
    with_security_headers(next.run(request).await)
}

fn with_security_headers(mut response: Response) -> Response {
    for (name, value) in SECURITY_HEADERS {
        response.headers_mut().entry(name).or_insert(HeaderValue::from_static(value));
    }
    response
}
