//! Static files of the dashboard, embedded in the binary.

use axum::{
    http::{HeaderName, header},
    response::IntoResponse,
};

/// Each URL includes the version, so browsers may cache it indefinitely.
const CACHE_FOREVER: (HeaderName, &str) = (header::CACHE_CONTROL, "public, max-age=31536000, immutable");

pub(super) async fn serve_stylesheet() -> impl IntoResponse {
    let sheets = concat!(
        include_str!("assets/style.css"),
        include_str!("assets/frame.css"),
        include_str!("assets/forms.css"),
        include_str!("assets/now.css"),
        include_str!("assets/pictures.css"),
        include_str!("assets/history.css"),
        include_str!("assets/list.css"),
        include_str!("assets/credential.css"),
    );
    ([(header::CONTENT_TYPE, "text/css; charset=utf-8"), CACHE_FOREVER], sheets)
}

/// Serves all scripts as one module. The order matters: `live.js` calls functions from the files before it.
pub(super) async fn serve_script() -> impl IntoResponse {
    let files = concat!(
        include_str!("assets/morph.js"),
        include_str!("assets/times.js"),
        include_str!("assets/copy.js"),
        include_str!("assets/live.js"),
        "{\n",
        include_str!("assets/controls.js"),
        "}\n{\n",
        include_str!("assets/search.js"),
        "}\n",
    );
    ([(header::CONTENT_TYPE, "text/javascript; charset=utf-8"), CACHE_FOREVER], files)
}

pub(super) async fn serve_icon() -> impl IntoResponse {
    ([(header::CONTENT_TYPE, "image/svg+xml"), CACHE_FOREVER], include_str!("assets/icon.svg"))
}
