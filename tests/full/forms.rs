//! The forms of the kinds that are written in Rust. The dashboard's own tests see the recipes, but only the slim build.

use axum::{
    body::{Body, to_bytes},
    http::{Request, StatusCode},
};
use node::testing::TestNode;
use provider_sdk::{is_builtin_kind, params::Requiredness, store, target};
use tower::ServiceExt as _;

#[tokio::test]
async fn every_provider_of_the_full_build_has_a_form_with_all_its_fields() {
    let node = TestNode::start_upgraded();
    let pages = dashboard::routes(&node.context);
    let authorized = node.request("admin", ());
    let cookie =
        authorized.metadata().get("authorization").unwrap().to_str().unwrap().replace("Bearer ", "revolve=");
    let send = async |request: axum::http::request::Builder, body: String| {
        let request = request.header("cookie", &cookie).header("sec-fetch-site", "same-origin");
        let response = pages.clone().oneshot(request.body(Body::from(body)).unwrap()).await.unwrap();
        let status = response.status();
        let html = to_bytes(response.into_body(), usize::MAX).await.unwrap();
        (status, String::from_utf8(html.to_vec()).unwrap())
    };
    let targets = target::target_kinds().into_iter().map(|kind| ("target", kind.description()));
    let stores = store::store_kinds().into_iter().map(|kind| ("store", kind.description()));
    for (kind, description) in targets.chain(stores).filter(|(_, it)| is_builtin_kind(it.name)) {
        let provider = description.name;
        let (status, html) =
            send(Request::get(format!("/ui/new/{kind}?provider={provider}")), String::new()).await;
        assert!(
            status == StatusCode::OK && html.contains("<summary>Advanced</summary>"),
            "{provider}: {html}"
        );
        let (common, _) = html.split_once("<summary>Advanced").unwrap();
        for (prefix, params) in
            [("spec.params", description.params), ("secret.spec.access", description.access)]
        {
            for param in params {
                let part = if param.requiredness == Requiredness::Required { common } else { &html };
                assert!(part.contains(&format!("name=\"{prefix}.{}\"", param.name)), "{provider}: {param:?}");
            }
        }

        let typed = format!("provider={provider}&generation=0&metadata.name=%22%3E%3Cscript%3E&step=preview");
        let (status, html) = send(Request::post(format!("/ui/new/{kind}")), typed).await;
        assert!(status == StatusCode::BAD_REQUEST && html.contains("callout error"), "{provider}: {html}");
        assert!(html.contains("value=\"&quot;&gt;&lt;script&gt;\"") && !html.contains("<script>"), "{html}");
    }
}
