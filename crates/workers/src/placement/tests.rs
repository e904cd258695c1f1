use provider_sdk::{Login, Material, connection_string::parse_host};
use serde_json::json;

use super::*;

fn own_logins() -> OwnLogins {
    OwnLogins {
        users: vec!["app".into(), "app_b".into()],
        principals: vec!["former".into()],
        servers: vec![parse_host("db:5432")],
        default_port: Some(5432),
        ..OwnLogins::default()
    }
}

fn assert_check(source: &str, readers: Option<ReaderLogin>, secret: &Value, refusal: Option<&str>) {
    assert_check_by(own_logins(), source, readers, secret, refusal);
}

/// Checks a write by the credential `shop`, whose one declared key is filled from `source`.
fn assert_check_by(
    logins: OwnLogins,
    source: &str,
    readers: Option<ReaderLogin>,
    secret: &Value,
    refusal: Option<&str>,
) {
    let bundle = Bundle {
        credential: "shop".parse().unwrap(),
        version: 2,
        address: parse_host("proxy:6432"),
        login: Login::new("app_b", SecretString::from("new")),
        extra_keys: Material::default(),
        templates: BTreeMap::new(),
        address_sources: BTreeMap::new(),
    };
    let bundle = bundle.with_keys(&BTreeMap::from([("KEY".to_owned(), source.to_owned())])).unwrap();
    let stored = StoredSecret { data: Some(secret.to_string().into()), revision: String::new() };
    let claims = SecretOwnership { logins, readers, ..SecretOwnership::default() };
    match (claims.check("shop", &stored, &bundle), refusal) {
        (Ok(()), None) => {}
        (Err(fault), Some(text)) if fault.message.contains(text) => {}
        (result, _) => panic!("{secret}: expected {refusal:?}, got {result:?}"),
    }
}

#[test]
fn a_secret_may_name_only_the_target_or_a_recorded_server() {
    for (recorded, named, is_refused) in [
        ("pool:6432", "pool:6432", false),
        ("pool:5432", "POOL", false),
        ("pool:6432", "db", false),
        ("pool:6432", "proxy:6432", false),
        ("pool:6432", "new:6432", true),
        ("db:5432", "db:5433", true),
    ] {
        let url = json!({ "KEY": format!("postgres://app:old@{named}/shop") });
        let advice = format!("`in-place at {named}`");
        assert_check(&format!("in-place at {recorded}"), None, &url, is_refused.then_some(advice.as_str()));
        assert_check("in-place", None, &url, None);
        let checked = OwnLogins { first_servers: Some(vec![parse_host(recorded)]), ..own_logins() };
        assert_check_by(checked, "in-place", None, &url, is_refused.then_some(advice.as_str()));

        let server = parse_host(named);
        let mut kept = json!({ "host": server.host, "port": server.port, "revolve_keeps": "host,port" });
        assert_check("password", None, &kept, None);
        kept["revolve_keeps"] = format!("host,port,at={recorded}").into();
        let advice = format!("`at={named}`");
        assert_check("password", None, &kept, is_refused.then_some(advice.as_str()));
    }
}

#[test]
fn another_login_is_overwritten_only_after_it_is_handed_over() {
    let url = "postgres://{{username}}:{{password|url}}@db/shop";
    for (source, secret, refusal) in [
        ("password", json!({ "username": "app" }), None),
        ("password", json!({ "username": "former" }), None),
        ("password", json!({ "username": "mail" }), Some("write `shop` into its key `credential`")),
        ("password", json!({ "username": "mail", "credential": "shop" }), None),
        (
            "password",
            json!({ "username": "mail", "credential": "shop", "version": 1 }),
            Some("`version` to 0"),
        ),
        ("password", json!({ "username": "mail", "credential": "shop", "version": "0" }), None),
        ("username", json!({ "KEY": "mail" }), Some("key `KEY`")),
        (url, json!({ "KEY": "postgres://app:old@db/shop" }), None),
        (url, json!({ "KEY": "postgres://mail:old@db/shop" }), Some("key `KEY`")),
        ("in-place", json!({ "KEY": "postgres://mail:old@db/shop" }), Some("another user")),
    ] {
        assert_check(source, None, &secret, refusal);
    }
}

#[test]
fn nested_and_short_ids_that_no_rotation_writes_are_found() {
    let id = |id: &str| ReaderLogin::KeyId(Some(id.to_owned()));
    for (readers, secret, refusal) in [
        (ReaderLogin::User, json!({ "db": { "user": "app" } }), Some("`db.user`")),
        (ReaderLogin::User, json!({ "db": { "name": "app" } }), None),
        (id("first-key"), json!({ "s3": [{ "name": "first-key" }] }), Some("`s3.0.name`")),
        (id("42"), json!({ "TOKEN_ID": "42" }), Some("`TOKEN_ID: username`")),
        (id("42"), json!({ "api": { "id": 42 } }), Some("`api.id`")),
        (id("42"), json!({ "TIMEOUT": 42, "PROJECT_ID": "42" }), None),
    ] {
        assert_check("password", Some(readers), &secret, refusal);
    }
}

#[test]
fn a_version_key_is_overwritten_only_if_revolve_wrote_it() {
    assert_check("password", Some(ReaderLogin::User), &json!({ "version": "v7" }), Some("own key `version`"));
    assert_check("password", Some(ReaderLogin::User), &json!({ "version": 1, "credential": "shop" }), None);
}

#[test]
fn a_secret_that_revolve_created_follows_the_target_but_keeps_an_edited_address() {
    for (host, refusal) in [("db", None), ("former", None), ("other", Some("another server"))] {
        let secret =
            json!({ "credential": "shop", "version": 1, "host": host, "revolve_keeps": "at=former:5432" });
        assert_check("password", None, &secret, refusal);
    }
}

#[test]
fn a_foreign_key_is_kept_but_one_that_a_restore_has_lost_is_replaced() {
    for (has_key_ring, id, version, is_refused) in [
        (false, "former", 1, false),
        (false, "other", 1, true),
        (false, "lost", 2, false),
        (false, "lost", 3, false),
        (true, "shop@1,2", 1, false),
        (true, "other", 1, true),
    ] {
        let logins = OwnLogins {
            has_changing_names: true,
            has_key_ring,
            verified_versions: vec![1, 2],
            ..own_logins()
        };
        let secret = json!({ "username": id, "credential": "shop", "version": version });
        assert_check_by(logins, "password", None, &secret, is_refused.then_some("another user"));
    }
}

#[test]
fn a_secret_with_a_number_that_a_write_would_round_is_refused() {
    for (secret, refusal) in [
        (json!({ "account": 1.234_567_890_123e22 }), Some("`account` has a number")),
        (json!({ "bank": { "accounts": [-1e22] } }), Some("`bank` has a number")),
        (json!({ "account": u64::MAX, "ratio": 1.5, "text": "12345678901234567890123" }), None),
    ] {
        assert_check("password", Some(ReaderLogin::User), &secret, refusal);
    }
}
