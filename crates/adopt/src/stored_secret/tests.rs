use proptest::{prelude::*, test_runner::RngSeed};
use provider_sdk::{connection_string::ConnectionString, secret_document::PasswordSearch};
use serde_json::{Value, json};
use text::placeholder::{percent_encode, quote_ado, quote_libpq};

use super::*;

fn target() -> Target {
    let params =
        [("host", "db"), ("admin_user", "revolve")].map(|(name, value)| (name.into(), value.into())).into();
    crate::to_target(api::v1::Target {
        name: "pg".into(),
        provider: "postgres".into(),
        params,
        ..Default::default()
    })
    .unwrap()
}

fn login(user: &str, password: &str) -> Login {
    Login::new(user, SecretString::from(password))
}

fn keys_for_app(secret: &str) -> Result<BTreeMap<String, String>, Fault> {
    let mut logins = find_logins(&SecretDocument::parse(secret));
    logins.retain(|login| {
        login.username.as_deref() == Some("app") && login.address.host.as_deref() != Some("other")
    });
    logins.retain(|login| login.password_keys != ["SMTP_PASSWORD"]);
    placement_keys(&secret.into(), &logins, &target(), &login("app", logins[0].password.expose_secret()))
}

fn rotate(secret: &str, keys: &BTreeMap<String, String>, login: &Login) -> Result<String, Fault> {
    let bundle = Bundle::new(&"shop".parse().unwrap(), 2, &target(), login).unwrap().with_keys(keys).unwrap();
    let stored = SecretString::from(secret);
    Ok(bundle.keeping_address_of(Some(&stored))?.to_json_merged(Some(&stored)).expose_secret().to_owned())
}

/// A member of a JSON object, with `<U…>` and `<P…>` for the user and the password in each encoding.
const LOGIN_MEMBERS: [&str; 11] = [
    r#""USERNAME": "<U>", "PASSWORD": "<P>""#,
    r#""DB_USER": "<U>", "DB_PASSWORD": "<P>", "DB_PORT": "5432", "POOL_URL": "postgres://<U%>@pool/shop""#,
    r#""username":"<U>","password":"<P>\n","port":5432"#,
    r#""db": {"main": {"login": "<U>", "pwd": "<P>"}, "pool": [1.50, 1e3, null]}"#,
    r#""DATABASE_URL": "postgresql+psycopg:\/\/<U%>:<P%>@DB:5432\/shop?a=%2f\u0026b=app""#,
    r#""urls": ["postgres://<U%>:<P%>@db,standby/app"]"#,
    r#""jdbc": "jdbc:postgresql://db/shop?user=<U%>&ssl=true&password=<P%>""#,
    r#""dsn": "host=db  user='<U>' application_name='\ud83d\ude00 é' password=<P'> dbname=app""#,
    r#""ConnectionStrings:Shop": "Host=db; Username=<U>;Password=<P;> ;Database=shop;""#,
    r#""SPRING_DATASOURCE_URL": "jdbc:postgresql://db/shop?user=<U%>", "SPRING_DATASOURCE_PASSWORD": "<P>""#,
    r#""PGUSER": "<U>", "PGPASSWORD": "<P>", "PGDATABASE": "app""#,
];
const OTHER_MEMBERS: [&str; 7] = [
    r#""PORT": 8080"#,
    r#""version": "1.10", "credential": true"#,
    r#""APP_NAME": "app", "id": 123456789012345678901234567890"#,
    r#""SMTP_USER": "app", "SMTP_PASSWORD": "mail password", "SMTP_URL": "smtp://app@mail""#,
    r#""REDIS_URL": "redis://app@cache""#,
    r#""note": "{\"a\": \"b\"} \\ \u00e9", "empty": {}"#,
    r#""REPORTS_USER": "reports", "REPORTS_PASSWORD": "<OLD>""#,
];

fn render(shape: &str, user: &str, password: &str, old: &str) -> String {
    let escape = |text: &str| Value::from(text).to_string()[1..].strip_suffix('"').unwrap().to_owned();
    let fillings = [
        ("<U>", user.to_owned()),
        ("<U%>", percent_encode(user)),
        ("<P>", password.to_owned()),
        ("<P%>", percent_encode(password)),
        ("<P'>", quote_libpq(password)),
        ("<P;>", quote_ado(password, '"')),
        ("<OLD>", old.to_owned()),
    ];
    fillings.iter().fold(shape.to_owned(), |text, (mark, filling)| text.replace(mark, &escape(filling)))
}

fn shapes() -> impl Strategy<Value = String> {
    let members =
        (prop::sample::subsequence(&LOGIN_MEMBERS, 1..=11), prop::sample::subsequence(&OTHER_MEMBERS, 0..=7));
    let members = members.prop_map(|(logins, others)| [logins, others].concat()).prop_shuffle();
    (members, prop::sample::select(&[",", " ,\n\t", ",\r\n  "]))
        .prop_map(|(members, comma)| format!(" {{{}}}\n", members.join(comma)))
}

proptest! {
    #![proptest_config(ProptestConfig { cases: 300, rng_seed: RngSeed::Fixed(81), failure_persistence: None, ..Default::default() })]

    #[test]
    fn a_rotation_changes_only_the_login(shape in shapes(), old in "A[ -;=?-~äß😀]{7,20}z", new in "B[ -;=?-~é]{7,20}z") {
        let before = render(&shape, "app", &old, &old);
        let keys = keys_for_app(&before).unwrap();
        let after = rotate(&before, &keys, &login("app_b", &new)).unwrap();
        prop_assert_eq!(&after, &render(&shape, "app_b", &new, &old));
        prop_assert_eq!(rotate(&after, &keys, &login("app", &old)).unwrap(), before);
    }

    #[test]
    fn any_text_can_be_parsed_and_rewritten(text in r#"(jdbc:|postgres://|host=|Server=|user=|password=|[ @:/?&;='"\\,é%a])*"#) {
        crate::fuzz::connection_string(text.as_bytes());
        crate::fuzz::connection_string(json!({ "url": text, "password": "old" }).to_string().as_bytes());
    }
}

#[test]
fn edits_are_kept_and_later_copies_follow() {
    let keys = keys_for_app("postgres://app:old-one@db/shop").unwrap();
    let new = login("app_b", "new-one");
    assert_eq!(
        rotate("postgres://app:old-one@pool/x?a=b\n", &keys, &new).unwrap(),
        "postgres://app_b:new-one@pool/x?a=b\n"
    );
    let keys = keys_for_app(r#"{"URL": "postgres://app:old-one@db/shop"}"#).unwrap();
    let edited = r#"{"URL": "postgres://app:old-one@pool/shop", "DIRECT": "postgres://app:old-one@db/shop"}"#;
    assert_eq!(rotate(edited, &keys, &new).unwrap(), edited.replace("app:old-one", "app_b:new-one"));
    for (edited, problem) in [
        (r#"{"DSN": "postgres://app:old-one@db/shop"}"#, "no longer has a login under `URL`"),
        (r#"{"URL": "postgres://app:old-one@db"}"#, "names no database"),
        (r#"{"URL": "Host=db;Username=app;Password=old-one"}"#, "names no database"),
    ] {
        assert!(rotate(edited, &keys, &new).unwrap_err().message.contains(problem), "{edited}");
    }
}

#[test]
fn a_secret_with_a_copy_that_cannot_be_rewritten_is_refused() {
    for value in [
        json!({ "a": ["hunter22"] }),
        json!("A=1\nB=hunter22"),
        json!({ "REDIS_PASSWORD": "hunter22" }),
        json!({ "orders-db": "hunter22" }),
        json!({ ".pgpass": "db:5432:shop:app:hunter22\n" }),
        json!("redis://app:hunter22@other"),
        json!("postgres://app:hunter22@other/x"),
    ] {
        let secret = json!({ "DB_HOST": "db", "DB_USER": "app", "DB_PASS": "hunter22", "more": value });
        assert!(keys_for_app(&secret.to_string()).unwrap_err().message.starts_with("key `more"), "{secret}");
    }
    keys_for_app(
        r#"{"DB_USER": "app", "DB_PASS": "app", "DB_NAME": "app", "URL": "postgres://app:app@db/app"}"#,
    )
    .unwrap();
}

#[test]
fn no_part_of_a_password_is_reported_as_a_user_or_host() {
    for secret in [
        json!({ "url": "postgres://app:x@hunter22/y@db/shop" }),
        json!({ "url": "https://hunter22:x-oauth-basic@git.example" }),
        json!({ "url": "redis://hunter22@cache" }),
        json!({ "password": "p", "host": "app:hunter22@db" }),
    ] {
        let logins = find_logins(&SecretDocument::parse(&secret.to_string()));
        assert!(!format!("{logins:?}").contains("hunter22"), "{secret}");
    }
}

#[test]
fn a_password_is_found_in_its_usual_encodings() {
    let search = PasswordSearch::new(["other", "Xy7&p'q $?:9Zk"]);
    let is_found = |text: &str| {
        let secret = json!({ "file": text }).to_string();
        search.find(&SecretDocument::parse(&secret)).contains(&("file", 1))
    };
    for text in [
        "\"shop\" \"Xy7&p'q $?:9Zk\"\n",
        "mysql -pXy7&p'q $?:9Zk shop",
        "sqlplus shop/Xy7&p'q $?:9Zk@db",
        "url: postgres://app:Xy7%26p'q%20%24%3f%3A9Zk@db/x",
        "password=Xy7%26p%27q+%24%3F%3A9Zk",
        "<password>Xy7&amp;p&apos;q $?:9Zk</password>",
        r#"{"db": {"auth": "Xy7\u0026p'q $?:9Zk"}}"#,
        r"db:5432:*:app:Xy7&p'q $?\:9Zk",
        "PASSWORD 'Xy7&p''q $?:9Zk'",
        r"export PW='Xy7&p'\''q $?:9Zk'",
        "PW: Xy7&p'q $$?:9Zk",
        "Basic YXBwOlh5NyZwJ3EgJD86OVpr",
    ] {
        assert!(is_found(text), "{text}");
    }
    assert!(!is_found("PW=Xy7&p'q $?:9Zk2"));
}

#[test]
fn only_the_declared_host_and_port_match_a_target() {
    let index = TargetIndex::new([target()].iter());
    for (url, is_match) in [
        ("postgresql://a:b@DB/x", true),
        ("postgres://a:b@db:5432", true),
        ("postgres://a:b@db:5433", false),
        ("postgres://a:b@db.example", false),
        ("smtp://a:b@db", false),
    ] {
        assert_eq!(index.find(&ConnectionString::parse(url).unwrap().address()).is_some(), is_match, "{url}");
    }
}

#[test]
fn the_secret_id_of_an_approle_is_listed_but_its_role_id_is_not() {
    let logins = find_logins(&SecretDocument::parse(r#"{"VAULT_ROLE_ID": "a", "VAULT_SECRET_ID": "b"}"#));
    let keys = Vec::from_iter(logins.into_iter().flat_map(|login| login.password_keys));
    assert_eq!(keys, ["VAULT_SECRET_ID"]);
}

#[test]
fn the_port_of_the_application_does_not_split_a_login() {
    for (url, port) in [("postgres://app:p@db:5432/shop", Some(5432)), ("postgres://app:p@db/shop", None)] {
        let secret = json!({ "USERNAME": "app", "PASSWORD": "p", "PORT": "8080", "DATABASE_URL": url });
        let logins = find_logins(&SecretDocument::parse(&secret.to_string()));
        assert_eq!(logins.len(), 1, "{url}");
        assert_eq!((logins[0].address.port, logins[0].password_keys.len()), (port, 2), "{url}");
    }
}
