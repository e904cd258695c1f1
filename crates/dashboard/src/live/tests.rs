//! Tests of the page frame and of live refreshes.

use std::io::Read as _;

use axum::{Router, http::Request};
use document::kind::Kind;
use flate2::read::GzDecoder;
use node::testing;
use tower::ServiceExt as _;

use super::*;
use crate::{
    components::render_time,
    tests::{empty, get, text, token},
};

#[tokio::test]
async fn a_refresh_is_empty_if_only_the_time_has_changed() {
    let refresh = async |digest: &str, now: u64, state: &str| {
        let page = html_response(StatusCode::OK, html! { (render_time(5_000, Time(now))) (state) });
        let mut headers = HeaderMap::new();
        headers.insert(DIGEST_HEADER, digest.parse().unwrap());
        finalize_response(&headers, Time(now), page).await
    };
    let first = refresh("-", 6_000, "waits").await;
    let digest = header_str(first.headers(), DIGEST_HEADER).unwrap();
    let later = refresh(digest, 90_000, "waits").await;
    assert_eq!(
        (later.status(), header_str(later.headers(), CLUSTER_TIME_HEADER)),
        (StatusCode::NO_CONTENT, Some("90000"))
    );
    assert!(text(refresh(digest, 90_000, "done").await).await.ends_with("</time>done"));
}

#[tokio::test]
async fn a_refresh_is_compressed_and_does_not_prolong_the_session() {
    let (node, pages) = empty();
    let cookie = format!("revolve={}", token(&node, "ann"));
    let refresh = async |path: &str, cookie: &str| {
        let request = Request::get(path).header("cookie", cookie).header(DIGEST_HEADER, "-");
        let request = request.header("accept-encoding", "br, gzip").body(Body::empty()).unwrap();
        pages.clone().oneshot(request).await.unwrap()
    };
    for (path, has_content) in [("/ui/cluster", true), ("/ui/pulse", false)] {
        let response = refresh(path, &cookie).await;
        assert!(!response.headers().contains_key("set-cookie"), "{path}");
        let (compressed, mut page) =
            (to_bytes(response.into_body(), MAX_PAGE_BYTES).await.unwrap(), String::new());
        GzDecoder::new(&compressed[..]).read_to_string(&mut page).unwrap();
        assert!(page.contains(r#"id="count""#) && !page.contains("<nav"), "{page}");
        assert_eq!(page.contains(r#"class="live""#), has_content, "{page}");
        assert_eq!(refresh(path, "").await.status(), StatusCode::UNAUTHORIZED);
    }
}

#[tokio::test]
async fn the_menu_has_every_kind_and_shows_the_current_one() {
    let (node, pages) = empty();
    let cookie = format!("revolve={}", token(&node, "ann"));
    for path in Kind::ALL.map(|kind| format!("/ui/{}", kind.plural())) {
        let page = text(get(&pages, &path, &cookie).await).await;
        let row = page.split("</nav>").next().unwrap();
        assert!(row.contains(&format!(r#"<a href="{path}" aria-current="page">"#)), "{path}: {row}");
    }
}

#[tokio::test]
async fn two_clusters_on_one_host_keep_their_sessions_apart() {
    let (node, pages) = empty();
    let mut jar = CookieJar(vec!["revolve-1=of-another-cluster".to_owned()]);
    jar.post(&pages, "/ui/enter", &[("token", &token(&node, "ann"))]).await;
    assert!(jar.0[1].starts_with(&format!("revolve-{:x}=", node.context.consensus.local().founded_at().0)));
    assert!(jar.get(&pages, "/ui/cluster").await.contains("<h1>Cluster</h1>"));
    jar.post(&pages, "/ui/leave", &[]).await;
    jar.0.retain(|cookie| cookie.starts_with("revolve"));
    assert_eq!(jar.0, ["revolve-1=of-another-cluster"]);
}

#[tokio::test]
async fn a_form_posted_without_a_session_is_restored_once_after_sign_in() {
    let (node, pages) = empty();
    testing::declare_credentials(&node.cluster, &node.context.keys, ["login".to_owned()].into_iter());
    let form = [("name", "login"), ("sure", "login"), ("code", "key-compromise"), ("text", "in a <log>")];
    let revocations = || node.context.consensus.local().revocations().len();
    let mut jar = CookieJar(Vec::new());

    let enter = jar.post(&pages, "/ui/do/revoke", &form).await;
    assert_eq!(enter, "/ui/enter?next=%2Fui%2Fcredentials%2Flogin");
    assert!(jar.get(&pages, &enter).await.contains("nothing was done"));
    let next = "/ui/credentials/login";
    jar.post(&pages, "/ui/enter", &[("token", &token(&node, "ann")), ("next", next)]).await;
    let page = jar.get(&pages, next).await;
    assert!(page.contains(r#"name="text" value="in a &lt;log&gt;""#), "{page}");
    assert_eq!(revocations(), 0);
    assert!(!jar.get(&pages, next).await.contains(r#"id="draft""#));

    let result = jar.post(&pages, "/ui/do/revoke", &form).await;
    assert_eq!(revocations(), 1);
    assert!(jar.get(&pages, &result).await.contains(r#"class="done""#));
    assert!(!jar.get(&pages, &result).await.contains(r#"class="done""#));

    jar.post(&pages, "/ui/leave", &[]).await;
    jar.post(&pages, "/ui/do/confirm", &[("name", "rot-1"), ("text", "a pasted secret")]).await;
    jar.post(&pages, "/ui/enter", &[("token", &token(&node, "ann"))]).await;
    let page = jar.get(&pages, next).await;
    assert!(page.contains(r#"value="rot-1""#) && !page.contains("pasted"), "{page}");
}

/// The cookies of a browser, each as `name=value`.
struct CookieJar(Vec<String>);

impl CookieJar {
    async fn get(&mut self, pages: &Router, path: &str) -> String {
        let response = get(pages, path, &self.0.join("; ")).await;
        self.store_cookies(&response);
        text(response).await
    }

    /// Submits a form and returns the redirect location.
    async fn post(&mut self, pages: &Router, path: &str, form: &[(&str, &str)]) -> String {
        let request = Request::post(path).header("sec-fetch-site", "same-origin");
        let request = request.header("referer", "https://node/ui/credentials/login");
        let body = Body::from(serde_urlencoded::to_string(form).unwrap());
        let request = request.header("cookie", self.0.join("; ")).body(body).unwrap();
        let response = pages.clone().oneshot(request).await.unwrap();
        self.store_cookies(&response);
        let location = header_str(response.headers(), "location").map(str::to_owned);
        let page = text(response).await;
        location.expect(&page)
    }

    fn store_cookies(&mut self, response: &Response) {
        for line in response.headers().get_all("set-cookie") {
            let pair = line.to_str().unwrap().split(';').next().unwrap();
            let (name, value) = pair.split_once('=').unwrap();
            self.0.retain(|cookie| !cookie.starts_with(&format!("{name}=")));
            self.0.extend((!value.is_empty()).then(|| pair.to_owned()));
        }
    }
}
