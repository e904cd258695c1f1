use provider_sdk::{
    Effect, Fault, InstallRequest, IssueRequest, IssuedKey, Login, Material, NodeSettings, Probe, Provider,
    Requirements, RetireRequest, target::TargetKind as _,
};
use secrecy::SecretString;
use types::{
    observation::FailureClass,
    strategy::Strategy,
    target::{SecretPolicy, Target},
    time::{Span, Time},
};

use super::*;

const ADMIN_SECRET: &str = "admin/secret+0123456789";
const BEARER: &str = r#"{bearer: "{{ access.token }}"}"#;
const NEW_KEY: (u16, &str, &str) = (201, "", r#"{"id": 7, "key": "new-key", "expires_at": 1900000000}"#);
const OK: (u16, &str, &str) = (200, "", r#"{"data": []}"#);

fn connect(server: &ScriptedServer, name: &str, edits: Edits<'_>) -> Box<dyn Provider> {
    connect_to_text(server, name, &guide_recipe(name, edits), &[])
}

fn connect_to_text(
    server: &ScriptedServer,
    name: &str,
    text: &str,
    params: &[(&str, &str)],
) -> Box<dyn Provider> {
    let params = params.iter().map(|(name, value)| ((*name).to_owned(), (*value).to_owned()));
    let target = Target {
        name: "test".parse().unwrap(),
        provider: name.into(),
        params: params.chain([("url".to_owned(), server.url.clone())]).collect(),
        admin: None,
        secrets: SecretPolicy::default(),
        break_glass_roles: Vec::new(),
        network: None,
        profile: None,
        without_approver: None,
        requires_review: None,
    };
    let access =
        Material::new(["token", "password"].map(|name| (name.into(), format!("{ADMIN_SECRET}\n").into())));
    load(text).connect(&target, access, &NodeSettings::default()).unwrap()
}

fn login(principal: &str, password: &str) -> Login {
    Login::new(principal, SecretString::from(password))
}

async fn issue(server: &ScriptedServer, edits: Edits<'_>) -> Result<IssuedKey, Fault> {
    let request = IssueRequest { lifetime: Some(Span::days(999)), ..IssueRequest::initial("app", "attempt") };
    connect(server, MAIL, edits).issuer().issue_key(&request).await
}

async fn list(server: &ScriptedServer, edits: Edits<'_>) -> Result<Vec<String>, Fault> {
    Ok(connect(server, MAIL, edits).issuer().list_keys("app").await?.into_iter().map(|key| key.id).collect())
}

#[tokio::test]
async fn neither_a_key_of_another_account_nor_the_access_itself_is_adopted() {
    let identify = "identify: {requests: [{url: '{{ params.url }}/self'}], id: body.id}\nretire:";
    let server = ScriptedServer::start(&[(404, "", "")]);
    let provider = connect(&server, MAIL, &[("retire:", identify)]);
    for (value, message) in [("another-key", "is not a key of `app`"), (ADMIN_SECRET, "own `access`")] {
        assert_contains(
            provider.issuer().identify_key("app", &login("app", value)).await.unwrap_err(),
            message,
        );
    }
}

#[tokio::test]
async fn a_key_is_issued_with_a_capped_lifetime_after_polling() {
    let server = ScriptedServer::start(&[(202, "", r#"{"job": "j"}"#), OK, NEW_KEY]);
    let polling = "    - {url: '{{ params.url }}/{{ body.job }}', until: body.key}\n  id: body.id";
    let key = issue(&server, &[("expires | rfc3339", "lifetime"), ("  id: body.id", polling)]).await.unwrap();
    assert_eq!((key.login.principal.as_str(), key.login.password()), ("app/7", "new-key"));
    assert_eq!(key.expires, Some(Time(1_900_000_000_000)));
    server.assert_received(&[r#""expires_at":31536000"#, "GET /j ", "GET /j "]);
}

#[tokio::test]
async fn a_failure_after_a_write_has_an_unknown_effect_and_hides_the_new_key() {
    let second = "      name: made\n    - {url: '{{ params.url }}'}\n  id: body.id";
    let two_requests = [("  id: body.id", second), ("body.key", "made.body.key")];
    for (responses, edits, line) in [
        (&[NEW_KEY, (400, "", "bad new-key")][..], &two_requests[..], "r.yaml:24"),
        (&[NEW_KEY], &[("body.id", "body.uid")], "r.yaml:23"),
        (&[NEW_KEY], &[("body.id", "body.key")], "r.yaml:20"),
        (&[(500, "", "failed to save new-key")], &[], "r.yaml:21"),
    ] {
        let fault = issue(&ScriptedServer::start(responses), edits).await.err().unwrap();
        assert!(fault.effect == Effect::Unknown && !fault.message.contains("new-key"), "{fault:?}");
        assert_contains(fault, line);
    }
}

#[tokio::test]
async fn every_paging_style_reads_all_pages() {
    let first = r#"{"data": [{"id": 1, "label": "revolve"}, {"id": 2}], "next": "c"}"#;
    let pages = [
        (200, r#"link: </p0>; rel="prev", </p2>; rel="next""#, first),
        (200, "", r#"{"data": [{"id": 3, "label": "revolve"}]}"#),
    ];
    for (style, requests) in [
        ("next: links.next}", ["/keys ", "GET /p2 "]),
        ("cursor: body.next}\n      query: {after: '{{ cursor }}'}", ["/keys ", "/keys?after=c "]),
        ("more: body.next}\n      query: {p: '{{ page }}-{{ offset }}'}", ["?p=1-0 ", "?p=2-2 "]),
    ] {
        let server = ScriptedServer::start(&pages);
        assert_eq!(list(&server, &[("next: links.next}", style)]).await.unwrap(), ["app/1", "app/3"]);
        server.assert_received(&requests);
    }
    let login_page = ScriptedServer::start(&[(200, "", "<html>")]);
    assert_contains(list(&login_page, &[]).await.unwrap_err(), "expected a list");
}

#[tokio::test]
async fn links_redirects_and_sign_ins_cannot_reach_an_undeclared_host() {
    let other = ScriptedServer::start(&[OK]);
    let (link, location) = (format!("link: <{}>; rel=next", other.url), format!("location: {}", other.url));
    let server = ScriptedServer::start(&[(200, &link, OK.2), (307, &location, "")]);
    assert_contains(list(&server, &[]).await.unwrap_err(), "not one of the recipe's `hosts`");
    assert_contains(list(&server, &[]).await.unwrap_err(), "redirects are not followed");
    let sign_in = format!("{{login: {{url: '{}'}}}}", other.url);
    assert_contains(
        list(&server, &[(BEARER, &sign_in)]).await.unwrap_err(),
        "not one of the recipe's `hosts`",
    );
    other.assert_received(&[]);
}

#[tokio::test]
async fn echoed_secrets_and_values_computed_from_them_are_redacted() {
    for (auth, redacted) in [
        (BEARER, "Bearer … "),
        ("{basic: {username: u, password: '{{ access.token }}'}}", "Basic … "),
        ("{headers: {x-sig: \"u:{{ 'text' | hmac_sha256(access.token) }}\"}}", "x-sig: u:… "),
        (
            "{sigv4: {region: r, service: s, accessKeyId: i, secretAccessKey: '{{ access.token }}'}}",
            "AWS4-HMAC-SHA256 … ",
        ),
        ("{oauth2: {url: '{{ params.url }}', form: {secret: '{{ access.token }}'}}}", "secret=… "),
    ] {
        let server = ScriptedServer::start(&[(400, "", "ECHO")]);
        let quote_all = ("errors:", "errors:\n  - {when: true, message: '{{ text }}'}");
        assert_contains(list(&server, &[(BEARER, auth), quote_all]).await.unwrap_err(), redacted);
    }
}

#[tokio::test]
async fn a_token_is_shared_between_providers_until_it_is_rejected() {
    let (first, second) = ((200, "", r#"{"session": "s-1"}"#), (200, "", r#"{"session": "s-2"}"#));
    let failure = (200, "", r#"{"error": "s-2 cannot set it's"}"#);
    let (server, login) =
        (ScriptedServer::start(&[first, OK, (401, "", ""), second, OK, failure]), login("app", "it's"));
    let install = async || connect(&server, DATABASE, &[]).install(&InstallRequest::initial(&login)).await;
    install().await.unwrap();
    server.assert_received(&["POST /login", r#"ALTER USER "app" PASSWORD 'it''s'"#]);
    install().await.unwrap();
    server.assert_received(&["x-session: s-1", "POST /login", "x-session: s-2"]);
    assert_contains(install().await.unwrap_err(), "HTTP 200: … cannot set … (");
}

#[tokio::test]
async fn a_digest_challenge_is_answered() {
    let server = ScriptedServer::start(&[
        (401, r#"www-authenticate: Digest realm="r", nonce="n", qop="auth""#, ""),
        OK,
    ]);
    list(&server, &[(BEARER, "{digest: {username: u, password: '{{ access.token }}'}}")]).await.unwrap();
    server.assert_received(&["GET", r#"uri="/projects/app/keys""#]);
}

#[tokio::test]
async fn rate_limits_hold_back_later_attempts() {
    let server = ScriptedServer::start(&[(429, "retry-after: 0", ""), OK, (429, "retry-after: 500", "")]);
    list(&server, &[]).await.unwrap();
    for _ in 0..2 {
        assert_eq!(list(&server, &[]).await.unwrap_err().class, FailureClass::Retryable);
    }
    server.assert_received(&["GET"; 3]);

    let (server, limit) = (ScriptedServer::start(&[OK]), [("errors:", "rateLimit: 1/h\nerrors:")]);
    list(&server, &limit).await.unwrap();
    assert_contains(list(&server, &limit).await.unwrap_err(), "rate limit");
}

#[tokio::test]
async fn only_a_rejection_of_the_value_itself_counts_as_refused() {
    let own_auth = r#"auth: {bearer: "{{ password }}"}"#;
    for (status, replacement, is_refused) in [
        (401, own_auth, true),
        (200, "auth: {bearer: '{{ jwt({}, password) }}'}", true),
        (200, "auth: {}\n  refused: not body.active", true),
        (503, "auth: {}\n  refused: not body.active", false),
        (200, "auth: {}\n  refused: password != text | fromjson", false),
        (401, "admin: true", false),
    ] {
        let server = ScriptedServer::start(&[(status, "", "")]);
        let probe = connect(&server, MAIL, &[(own_auth, replacement)]).probe(&login("app/7", "wrong")).await;
        assert!(
            matches!((&probe, is_refused), (Probe::Refused(_), true) | (Probe::Unknown(_), false)),
            "{replacement}: {probe:?}"
        );
    }
}

#[tokio::test]
async fn a_probe_does_not_send_the_access() {
    let server = ScriptedServer::start(&[OK]);
    let provider = connect(&server, DATABASE, &[]);
    assert_eq!(provider.probe(&login("app", "right")).await, Probe::Live);
    server.assert_received(&[r#""password":"right""#]);
}

#[tokio::test]
async fn malformed_values_are_not_sent() {
    let server = ScriptedServer::start(&[]);
    let fault = list(&server, &[("access.token", "access.token | fromjson")]).await.unwrap_err();
    assert_eq!(fault.class, FailureClass::WrongCredential);
    let probe = connect(&server, MAIL, &[]).probe(&login("app/7", "one\r\ntwo: 2")).await;
    assert_contains(format!("{probe:?}"), "cannot hold a line break");
}

#[tokio::test]
async fn the_own_access_is_neither_listed_nor_retired() {
    let server = ScriptedServer::start(&[(200, "", r#"{"data": [{"id": 1, "label": "revolve"}]}"#), OK]);
    let own_key = [("retire:", "ownKey: {id: 1}\nretire:")];
    assert!(list(&server, &own_key).await.unwrap().is_empty());
    let provider = connect(&server, MAIL, &own_key);
    let retire = async |login| provider.retire(&RetireRequest { login: &login, survivor: None }).await;
    assert_contains(retire(login("app/1", "")).await.unwrap_err(), "own `access`");
    assert_contains(retire(login("app/2", ADMIN_SECRET)).await.unwrap_err(), "own `access`");
    retire(login("app/3", "")).await.unwrap();
    server.assert_received(&["GET", "DELETE /projects/app/keys/3 "]);
}

const RSA_PAIR: Edits<'static> = &[
    ("max: 5", "max: 5, pair: rsa"),
    ("  secrets: {password: body.key}\n", ""),
    ("label: revolve", r#"key: "{{ public_key }}", old: "{{ current | tojson }}""#),
    ("{{ password }}", "{{ password | fingerprint }} {{ public_key | fingerprint }}"),
];

#[tokio::test]
async fn the_service_gets_only_the_public_half_of_a_pair() {
    let server = ScriptedServer::start(&[NEW_KEY, NEW_KEY]);
    let first = issue(&server, RSA_PAIR).await.unwrap().login;
    let pair = provider_signing_key::EncodedPair::parse_rsa(first.password()).unwrap();
    server.assert_received(&[&pair.public.replace('\n', "\\n")]);

    let request = IssueRequest { current: Some(&first), ..IssueRequest::initial("app", "attempt") };
    let second = connect(&server, MAIL, RSA_PAIR).issuer().issue_key(&request).await.unwrap().login;
    assert_ne!(first.password(), second.password());
    let request = server.requests.recv().unwrap();
    assert!(request.contains("PUBLIC KEY") && !request.contains("PRIVATE"), "{request}");

    let leaking = [RSA_PAIR, &[("- method: DELETE", r#"- json: {key: "{{ password }}"}"#)]].concat();
    let error = crate::check_recipe("r.yaml", &guide_recipe(MAIL, &leaking)).unwrap_err();
    assert_contains(error, "unknown variable `password`");
}

#[tokio::test]
async fn only_the_service_can_refuse_a_key_pair() {
    let server = ScriptedServer::start(&[OK]);
    let provider = connect(&server, MAIL, RSA_PAIR);
    // The control must notice a service that accepts every key.
    assert_eq!(provider.probe(&login("app/7", "deliberately-wrong")).await, Probe::Live);
    let request = server.requests.recv().unwrap();
    let fingerprints = Vec::from_iter(request.split_whitespace().filter(|word| word.starts_with("SHA256:")));
    assert_eq!(fingerprints[0], fingerprints[1]);
    for damaged in ["", "-----BEGIN PRIVATE KEY-----"] {
        assert!(matches!(provider.probe(&login("app/7", damaged)).await, Probe::Unknown(_)));
    }
}

#[tokio::test]
async fn a_lookup_is_not_reported_as_a_login() {
    let server = ScriptedServer::start(&[OK, OK, (401, "", ""), (401, "", "")]);
    let (provider, key) =
        (connect(&server, MAIL, &[("max: 5", "testedByLookup: true")]), login("app/7", "old-key"));
    assert_contains(provider.verify(&key).await.unwrap().note, "not by a login");
    assert!(
        matches!(provider.probe(&key).await, Probe::Refused(reason) if reason.contains("not by a login"))
    );
}

#[tokio::test]
async fn a_check_names_the_rights_that_the_second_account_lacks() {
    let server = ScriptedServer::start(&[
        (200, "", r#"{"session": "s"}"#),
        OK,
        OK,
        (200, "", r#"["read", "write"]"#),
        (200, "", r#"["read"]"#),
    ]);
    let describe =
        "describe: {requests: [{url: '{{ params.url }}/{{ account }}'}], rights: {roles: body}}\ninstall:";
    let strategy = types::strategy::Strategy::AlternatingUsers { usernames: ["a".into(), "b".into()] };
    let requirements = provider_sdk::Requirements::rotation(&strategy);
    let issues = connect(&server, DATABASE, &[("install:", describe)]).check(requirements).await.unwrap();
    assert_contains(provider_sdk::preflight::fail_if_blocking(&issues).unwrap_err(), "`roles` loses `write`");
}

#[tokio::test]
async fn a_web_page_proves_no_login_at_a_service_of_the_catalog() {
    let server = ScriptedServer::start(&[(200, "content-type: text/html", "<p>Sign in</p>"); 2]);
    let key = login("app/7", "some-key");
    let probe = connect(&server, MAIL, &[(MAIL, "sendgrid-api-key")]).probe(&key).await;
    assert!(matches!(probe, Probe::Unknown(_)), "{probe:?}");
    assert_eq!(connect(&server, MAIL, &[]).probe(&key).await, Probe::Live);
}

#[tokio::test]
async fn only_marked_keys_count_as_issued_and_adopted_keys_count_as_active() {
    let (_, text) = crate::CATALOG.iter().find(|(name, _)| *name == "gitea-access-token").unwrap();
    let tokens =
        r#"[{"id": 1, "name": "adopted"}, {"id": 2, "name": "r-app-2"}, {"id": 3, "name": "r-app-20"}]"#;
    let server = ScriptedServer::start(&[(200, "x-total-count: 3", tokens); 3]);
    let params = [("admin_user", "revolve"), ("name_prefix", "r-")];
    let provider = connect_to_text(&server, "gitea-access-token", text, &params);
    let marked = provider.issuer().find_marked_keys("app", "app-2").await.unwrap();
    assert_eq!(Vec::from_iter(marked.unwrap()), ["app/2"]);
    let active = provider.issuer().list_active_keys("app").await.unwrap();
    assert_eq!(Vec::from_iter(active.unwrap()), ["app/1", "app/2", "app/3"]);
    let usage = provider.issuer().list_key_usage("app").await.unwrap();
    assert_eq!(usage.unwrap()[0].id, "app/1");
}

#[tokio::test]
async fn the_usage_list_fails_for_an_unreadable_key_and_skips_items_without_an_id() {
    let (_, text) = crate::CATALOG.iter().find(|(name, _)| *name == "gitea-access-token").unwrap();
    let text = text.replace("item.last_used_at if item.last_used_at != item.created_at", "item.used + 1");
    for (tokens, is_readable) in [(r#"[{"used": "x"}]"#, true), (r#"[{"id": 1, "used": "x"}]"#, false)] {
        let server = ScriptedServer::start(&[(200, "x-total-count: 1", tokens)]);
        let provider = connect_to_text(&server, "gitea-access-token", &text, &[("admin_user", "revolve")]);
        assert_eq!(provider.issuer().list_key_usage("app").await.is_ok(), is_readable, "{tokens}");
    }
}

#[tokio::test]
async fn a_key_that_has_got_a_retired_id_after_a_restore_is_not_deleted() {
    let (gitea, grafana, gitlab) = (
        ("gitea-access-token", ("admin_user", "revolve")),
        ("grafana-token", ("service_account_id", "3")),
        ("gitlab-access-token", ("owner", "shop")),
    );
    let found = |body: &'static str| (200_u16, "x-total-count: 1", body);
    let (own_key, laptop) = (found(r#"{"id": 1}"#), found(r#"{"id": 7, "name": "laptop"}"#));
    let replacement = found(r#"[{"id": 7, "name": "app (revolve 1)"}]"#);
    for ((name, param), mut responses, survivor, is_deleted) in [
        (gitea, vec![found(r#"[{"id": 7, "token_last_eight": "12345678"}]"#)], "app/8", true),
        (gitea, vec![found(r#"[{"id": 7, "token_last_eight": "87654321"}]"#)], "app/8", false),
        (grafana, vec![replacement], "app/8", true),
        (grafana, vec![replacement], "app/7", false),
        (grafana, vec![found(r#"[{"id": 7, "name": "laptop"}]"#)], "app/8", false),
        (gitlab, vec![own_key, found(r#"{"id": 7, "name": "app"}"#)], "app/8", true),
        (gitlab, vec![own_key, found(r#"{"id": 7, "name": "app"}"#)], "app/7", false),
        (gitlab, vec![own_key, laptop, laptop], "app/8", true),
        (gitlab, vec![own_key, laptop, (401, "", "")], "app/8", false),
    ] {
        responses.push((204, "", ""));
        let server = ScriptedServer::start(&responses);
        let (_, text) = crate::CATALOG.iter().find(|(embedded, _)| *embedded == name).unwrap();
        let (old, new) = (login("app/7", "old-key-12345678"), login(survivor, "new-key"));
        let request = RetireRequest { login: &old, survivor: Some(&new) };
        connect_to_text(&server, name, text, &[param]).retire(&request).await.unwrap();
        let has_deleted = server.requests.try_iter().any(|request| request.starts_with("DELETE "));
        assert_eq!(has_deleted, is_deleted, "{name}, {survivor}: {responses:?}");
    }
}

#[tokio::test]
async fn a_rotation_stops_if_the_name_belongs_to_another_account() {
    let found = |body: &'static str| (200_u16, "x-total-count: 0", body);
    let (empty, account) = (found("[]"), found(r#"{"id": 2}"#));
    let (strategy, current) = (Strategy::Overlapping { username: "app".into() }, login("app/7", "old-key"));
    for (name, param, responses) in [
        ("gitea-access-token", ("admin_user", "revolve"), vec![empty, account]),
        ("gitlab-access-token", ("owner", "shop"), vec![empty, found(r#"{"id": 1}"#), account]),
    ] {
        let (_, text) = crate::CATALOG.iter().find(|(embedded, _)| *embedded == name).unwrap();
        // Earlier releases recorded no id, and a revoked key has no current value.
        for (recorded_id, has_current, is_stopped) in
            [(Some(1), true, true), (Some(2), true, false), (None, true, false), (Some(1), false, false)]
        {
            let recorded = provider_sdk::rights::describe([
                ("scopes", serde_json::json!(["api"])),
                ("stable_account_id", serde_json::json!(recorded_id)),
            ]);
            let requirements = Requirements {
                current: has_current.then_some(&current),
                inherited: Some(&recorded),
                ..Requirements::rotation(&strategy)
            };
            let server = ScriptedServer::start(&responses);
            let checked = connect_to_text(&server, name, text, &[param]).preflight(requirements).await;
            assert_eq!(checked.is_err(), is_stopped, "{name}, {recorded_id:?}: {checked:?}");
            if let Err(fault) = checked {
                assert_contains(fault, "`stable_account_id` is `2` instead of `1`");
            }
        }
    }
}
