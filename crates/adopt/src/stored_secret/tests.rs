use serde_json::json;

use super::*;

fn content(value: &Value) -> SecretContent {
    SecretContent::parse(&value.to_string().into())
}

fn keys_for_app(value: &Value) -> Result<Value, RewriteError> {
    let content = content(value);
    let mut logins = content.logins();
    logins.retain(|login| login.username.as_deref() == Some("app"));
    assert_eq!(logins.len(), 1, "{value}");
    content.placement_keys(&logins).map(|keys| json!(keys))
}

#[test]
fn keys_and_urls_keep_their_form() {
    for (secret, keys) in [
        (json!({ "username": "app", "password": "p@ss/word", "token": "other" }), json!({})),
        (
            json!({ "PGUSER": "app", "PGPASSWORD": "p@ss/word", "URL": "postgresql+psycopg://app:p%40ss%2fword@DB:5/x?a=b" }),
            json!({ "PGUSER": "username", "PGPASSWORD": "password",
                "URL": "postgresql+psycopg://{{username|url}}:{{password|url}}@DB:5/x?a=b" }),
        ),
        (
            json!({ "jdbc": "jdbc:mysql://db/x?user=app&password=hunter22&ssl=1", "SMTP_USER": "m", "SMTP_PASS": "n" }),
            json!({ "jdbc": "jdbc:mysql://db/x?user={{username|url}}&password={{password|url}}&ssl=1" }),
        ),
    ] {
        assert_eq!(keys_for_app(&secret), Ok(keys));
    }
}

#[test]
fn a_secret_that_a_rotation_would_damage_is_refused() {
    let with = |key: &str, value: Value| {
        keys_for_app(&json!({ "DB_USER": "app", "DB_PASS": "hunter22", key: value }))
    };
    for key in ["version", "username", "password"] {
        assert_eq!(with(key, "other".into()), Err(RewriteError::ReservedKey(key.into())));
    }
    for value in [
        json!({ "a": ["hunter22"] }),
        json!("A=1\nB=hunter22"),
        json!("x://app:hunter22@db?sslpassword=other"),
    ] {
        assert_eq!(with("more", value), Err(RewriteError::UnwritableKey("more".into())));
    }
    let plain = SecretContent::parse(&"postgres://app:hunter22@db".into());
    assert_eq!(plain.placement_keys(&plain.logins()), Err(RewriteError::NotAnObject));
}

#[test]
fn no_part_of_a_password_is_reported_as_a_user_or_host() {
    for secret in [
        json!({ "url": "postgres://app:x@hunter22/y@db/shop" }),
        json!({ "url": "https://hunter22:x-oauth-basic@git.example" }),
        json!({ "url": "redis://hunter22@cache" }),
        json!({ "password": "p", "host": "app:hunter22@db" }),
    ] {
        assert!(!format!("{:?}", content(&secret).logins()).contains("hunter22"), "{secret}");
    }
}

#[test]
fn passwords_are_found_inside_other_values() {
    for text in [
        "A=1\nexport DB_PASSWORD='p@ss=word'\n",
        "host=db password=p@ss=word user=app",
        "Server=db;Password=p@ss=word;",
        "url: postgres://app:p%40ss%3Dword@db/x",
        "app:p@ss=word@tcp(db)/x",
        "db:5432:*:app:p@ss=word",
        r#"{"db": {"auth": "p@ss=word"}}"#,
    ] {
        assert!(content(&json!({ "file": text })).possible_passwords().contains("p@ss=word"), "{text}");
    }
}

#[test]
fn only_the_declared_host_and_port_match_a_target() {
    let params =
        [("host", "db"), ("admin_user", "revolve")].map(|(name, value)| (name.into(), value.into())).into();
    let message =
        api::v1::Target { name: "pg".into(), provider: "postgres".into(), params, ..Default::default() };
    let index = TargetIndex::new([crate::to_target(message).unwrap()].iter());
    for (url, is_match) in [
        ("postgresql://a:b@DB/x", true),
        ("postgres://a:b@db:5432", true),
        ("postgres://a:b@db:5433", false),
        ("postgres://a:b@db.example", false),
        ("smtp://a:b@db", false),
    ] {
        assert_eq!(index.find(&ConnectionUrl::parse(url).unwrap().address).is_some(), is_match, "{url}");
    }
}
