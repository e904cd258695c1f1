//! Recipes in the forms.

use axum::{
    Router,
    http::{HeaderMap, StatusCode},
    routing::get,
};
use document::kind::Kind;
use provider_sdk::params::Requiredness;

use super::{SECRET, Site, providers_of};

/// Starts a service whose account `shop` has the key [`SECRET`], and returns its URL.
async fn start_service() -> String {
    let respond = |token: String, body: &'static str| {
        get(move |headers: HeaderMap| async move {
            (headers["authorization"] == format!("Bearer {token}"))
                .then_some(body)
                .ok_or(StatusCode::UNAUTHORIZED)
        })
    };
    let keys = r#"[{"id": "first", "expires": "2099-01-02", "used": "2020-03-04"}]"#;
    let routes = Router::new()
        .route("/me", respond(SECRET.to_owned(), "{}"))
        .route("/shop/keys", respond(format!("{SECRET}-admin"), keys));
    let listener = tokio::net::TcpListener::bind("127.0.0.1:0").await.unwrap();
    let url = format!("http://{}", listener.local_addr().unwrap());
    tokio::spawn(axum::serve(listener, routes).into_future());
    url
}

#[tokio::test]
async fn every_parameter_and_secret_has_an_input_and_no_required_one_is_hidden() {
    let site = Site::start();
    for kind in [Kind::Target, Kind::Store] {
        for provider in providers_of(kind).unwrap().descriptions {
            let page = site.get("admin", &format!("/ui/new/{kind}?provider={}", provider.name)).await;
            let (common, _) = page.html.split_once("<summary>Advanced").unwrap();
            for (prefix, params) in
                [("spec.params", provider.params), ("secret.spec.access", provider.access)]
            {
                for param in params {
                    let part = if param.requiredness == Requiredness::Required { common } else { &page.html };
                    assert!(
                        part.contains(&format!("name=\"{prefix}.{}\"", param.name)),
                        "{}: {param:?}",
                        provider.name
                    );
                }
            }
        }
    }
}

#[tokio::test]
async fn a_key_is_adopted_after_a_test_and_shows_its_expiry_and_last_use() {
    let recipes = concat!(env!("CARGO_MANIFEST_DIR"), "/../../tests/e2e/quick/own_recipes");
    provider_sdk::load_recipes(recipes.as_ref()).unwrap();
    let (site, url) = (Site::start(), start_service().await);
    site.get("admin", "/ui/adopt-key").await.assert(StatusCode::OK, "/ui/adopt-key/acme-key");
    let form = site.get("admin", "/ui/adopt-key/acme-key").await;
    for expected in
        ["A token that may manage keys.", "Tested against", "<textarea id=\"spec.access.key_file\""]
    {
        form.assert(StatusCode::OK, expected);
    }
    let key_file = format!("{{\r\n\"token\": \"{SECRET}-admin\"\r\n}}");
    let typed = [
        ("spec.params.url", url.as_str()),
        ("secret.spec.access.key_file", &key_file),
        ("accounts", "shop"),
        ("secret.adoptPassword", "another-key"),
    ];
    let refused = site.submit("admin", &form, "preview", &typed).await;
    refused.assert(StatusCode::BAD_REQUEST, "field-error");
    let preview = site
        .submit("admin", &refused, "preview", &[("secret.adoptPassword", &format!("{SECRET}\r\n"))])
        .await;
    preview.assert(StatusCode::OK, "strategy: overlapping");
    assert_eq!(site.declared(Kind::Target, "acme-key"), None);

    site.submit("admin", &preview, "apply", &[]).await.assert(StatusCode::OK, "API_KEY=password");
    let page = site.get("admin", "/ui/credentials/shop").await;
    for expected in ["Expires", "2099-01-02", "Last used", "2020-03-04"] {
        page.assert(StatusCode::OK, expected);
    }
    site.get("admin", "/ui/adopt-key/acme-key").await.assert(StatusCode::OK, "?target=acme-key");
}
