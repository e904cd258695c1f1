use provider_registry as _;
use provider_sdk::shell::shell_quote;

use super::*;

fn params(text: &str) -> String {
    let url = LoginUrl::parse(text).expect(text);
    let params = url.params().into_iter().map(|(name, value)| format!(" {name}={value}"));
    format!(
        "{} {}:{}",
        url.provider(),
        url.user,
        url.password.as_ref().map_or("", |text| text.expose_secret())
    ) + &params.collect::<String>()
}

#[test]
fn every_form_means_what_it_means_to_its_driver() {
    for (text, expected) in [
        (
            " \"postgres://my%20app:p%40ss@[::1]:6432/shop?sslmode=verify-full\"\n",
            "postgres my app:p@ss database=shop host=::1 port=6432 tls=verify-full",
        ),
        ("postgis://wiki@db", "postgres wiki: database=wiki host=db"),
        (
            "postgresql+asyncpg://app@one:1,two:2/shop",
            "postgres app: database=shop host=one port=1 standbys=two:2",
        ),
        ("postgres:///?host=db&port=5&dbname=shop&user=app", "postgres app: database=shop host=db port=5"),
        (
            r"host=one,two port=5 user = app password='it\'s; a=b' sslmode=require",
            "postgres app:it's; a=b database=app host=one port=5 standbys=two:5 tls=require",
        ),
        (
            "jdbc:mysql://db/shop?user=app&password=a+b&sslMode=VERIFY_IDENTITY",
            "mysql app:a b database=shop host=db tls=verify-full",
        ),
        (
            "jdbc:mariadb:sequential://one,two/shop?user=app@corp",
            "mysql app@corp: database=shop endpoints=two host=one",
        ),
        (
            r#"Host=db;Username=app;Password="a;""b";Database=shop;SSL Mode=VerifyCA"#,
            "postgres app:a;\"b database=shop host=db tls=verify-ca",
        ),
        ("Server=db; Uid=app; Pwd=x; SslMode=None;", "mysql app:x host=db tls=disable"),
        ("Server=db;Port=5432;User ID=app", "postgres app: database=app host=db port=5432"),
        ("redis://:secret@cache/2", "redis default:secret host=cache tls=disable"),
        ("export DB='mysql2://app:x@db/shop' # main", "mysql app:x database=shop host=db"),
    ] {
        assert_eq!(params(text), expected);
    }
}

#[test]
fn the_application_gets_the_same_string_with_the_current_login() {
    let (login, address) = ("{{username|url}}:{{password|url}}", TargetAddress::default());
    for (text, expected) in [
        ("postgres://app@db/shop", "DATABASE_URL=url".to_owned()),
        ("postgres://app@db/shop?password=old&sslpassword=other", "DATABASE_URL=postgres://{{username|url}}@db/shop?password={{password|url}}&sslpassword=REPLACE-ME".to_owned()),
        ("postgresql+psycopg://wiki@one,two:5?a=b", format!("DATABASE_URL=postgresql+psycopg://{login}@one,two:5/wiki?a=b")),
        ("jdbc:postgresql://db/shop?user=app&ssl=true", "DATABASE_URL=jdbc:postgresql://db/shop?user={{username|url}}&ssl=true&password={{password|url}}".to_owned()),
        ("host=db user=wiki", "DATABASE_URL=host=db user={{username|libpq}} dbname='wiki' password={{password|libpq}}".to_owned()),
        ("Host=db;Username=wiki;", "DATABASE_URL=Host=db;Username={{username|ado}};Database=\"wiki\";Password={{password|ado}}".to_owned()),
        ("CACHE=rediss://:old@cache/2", format!("CACHE=rediss://{login}@cache/2")),
        ("redis://cache/2", format!("REDIS_URL=redis://{login}@cache/2")),
    ] {
        assert_eq!(LoginUrl::parse(text).unwrap().env_argument(&address, &address), expected);
    }
    // The target of another application sends its consumers through a pooler.
    let pooler = TargetAddress { port: Some(6432), ..address.clone() };
    let argument = LoginUrl::parse("postgres://app@db/shop").unwrap().env_argument(&address, &pooler);
    assert_eq!(argument, format!("DATABASE_URL=postgres://{login}@db/shop"));
}

#[test]
fn a_variable_is_read_from_a_file_as_people_write_it() {
    let file = "# settings\r\nPW=\"a\\\"b\"\r\nSITE=https://example.com\r\n\r\nDB = \"postgres://app:${PW}@${HOST:-db}/shop\"\r\n";
    let url = LoginUrl::from_env_file(file, None).unwrap();
    assert_eq!((url.password.unwrap().expose_secret(), url.host.as_str()), ("a\"b", "db"));
    let two = format!("{file}CACHE=redis://cache #local\n");
    assert_eq!(
        LoginUrl::from_env_file(&two, None).err(),
        Some(LoginUrlError::SeveralVariables("CACHE, DB".into()))
    );
    assert_eq!(LoginUrl::from_env_file(&two, Some("CACHE")).unwrap().host, "cache");
    assert_eq!(
        LoginUrl::from_env_file("DB=postgres://a:${PW}@db", None).err(),
        Some(LoginUrlError::UnknownReference)
    );
}

#[test]
fn errors_name_the_problem_and_never_quote_the_string() {
    for (text, expected) in [
        ("postgres://app:hunter/2@db/shop", "not valid"),
        ("postgres://app:12/hunter@db/shop", "not valid"),
        ("redis://app:12?hunter@cache", "not valid"),
        ("redis://app:12?a=hunter@cache", "not valid"),
        ("host=db password='hunter", "not valid"),
        ("hunter", "not valid"),
        ("mongodb://app:hunter@db", "`postgres://`"),
        ("postgres://db/shop?password=hunter", "no user"),
        ("postgres:///shop?user=app&password=hunter", "no host"),
        ("host=/run/postgresql user=app password=hunter", "no host"),
    ] {
        let message = LoginUrl::parse(text).err().expect(text).to_string();
        assert!(message.contains(expected) && !message.contains("hunter"), "{text}: {message}");
    }
}

fn env_arguments(url: &LoginUrl, param: Option<(&str, &str)>) -> Result<String, AdoptError> {
    let params = BTreeMap::from_iter(param.map(|(name, value)| (name.to_owned(), value.to_owned())));
    let server = crate::describe_server(url, &params, "revolve")?;
    let mappings = url.env_arguments(&server, &server, params.contains_key("consumer_port"))?;
    Ok(Vec::from_iter(mappings.iter().map(|mapping| shell_quote(mapping))).join(" --env "))
}

#[test]
fn other_variables_with_the_login_are_kept_current_or_named() {
    let file = "DB=postgres://app:p%40ss@db/shop\nJOBS=postgres://app:p%40ss@db:5432/jobs\nPW=p@ss\n\
                TEST=postgres://app:other@test/shop\nREPORTS=postgres://reports:other@db/shop\n";
    let url = LoginUrl::from_env_file(file, Some("DB")).unwrap();
    assert_eq!(
        env_arguments(&url, None).unwrap(),
        "DB=url --env 'JOBS=postgres://{{username|url}}:{{password|url}}@db:5432/jobs'"
    );
    let warning = url.stale_variable_warning("p@ss").unwrap();
    assert!(warning.contains("also in `PW`, which"), "{warning}");
    assert_eq!(url.stale_variable_warning("unrelated"), None);
}

#[test]
fn the_same_login_at_another_address_is_refused_until_the_target_declares_it() {
    let file = "DB=postgres://app:p%40ss@db/shop\nOTHER=postgres://app:p%40ss@db:6432/shop\n";
    let url = LoginUrl::from_env_file(file, Some("DB")).unwrap();
    let message = env_arguments(&url, None).unwrap_err().to_string();
    assert!(message.contains("`OTHER` has the same login at `db:6432`"), "{message}");

    let start = "postgres://{{username|url}}:{{password|url}}@db";
    assert_eq!(
        env_arguments(&url, Some(("consumer_port", "6432"))).unwrap(),
        format!("'DB={start}/shop' --env 'OTHER={start}:6432/shop'")
    );
    assert_eq!(
        env_arguments(&url, Some(("standbys", "db:6432"))).unwrap(),
        format!("DB=url --env 'OTHER={start}:6432/shop'")
    );
}

#[test]
fn a_login_is_read_from_separate_variables() {
    let file = "DB_CONNECTION: pgsql\nDB_HOST: db\nDB_USERNAME=app\nDB_PASSWORD='p@: s/#'\nDB_DATABASE=shop\n\
                MAIL_PASSWORD=other\nREDIS_PASSWORD=null\n";
    let url = LoginUrl::from_env_file(file, None).unwrap();
    assert_eq!(env_arguments(&url, None).unwrap(), "DB_USERNAME=username --env DB_PASSWORD=password");
    assert_eq!(
        (url.provider(), url.host.as_str(), url.database.as_deref()),
        ("postgres", "db", Some("shop"))
    );
    assert_eq!(url.password.unwrap().expose_secret(), "p@: s/#");
    for (file, missing) in [
        ("DB_HOST=db\nDB_USER=app\nDB_PASS=hunter", "`DB_ENGINE`"),
        ("DB_PORT=3306\nDB_USER=app\nDB_PASS=hunter", "`DB_HOST`"),
        ("PGHOST=db\nPGUSER=app\nPGPASSWORD=hunter", "`PGDATABASE`"),
        ("REDIS_HOST=cache\nREDIS_PASSWORD=hunter", "`REDIS_USERNAME`"),
    ] {
        let message = LoginUrl::from_env_file(file, None).err().expect(file).to_string();
        assert!(message.contains(missing) && !message.contains("hunter"), "{message}");
    }
}

#[test]
fn variables_may_have_lowercase_names_and_references_without_braces() {
    let start = "pw=secret\nhost=db\n";
    for (rest, password) in [
        ("db_port=3306\ndb_host=$host\ndb_user=app\ndb_password=$pw", "secret"),
        ("url=mysql://app:$pw@$host/shop", "secret"),
        ("url=mysql://app:my$pw@db/shop", "my$pw"),
    ] {
        let url = LoginUrl::from_env_file(&format!("{start}{rest}"), None).unwrap();
        assert_eq!(url.host, "db");
        assert_eq!(url.password.unwrap().expose_secret(), password);
    }
}

#[test]
fn secret_options_stay_out_of_the_template() {
    let url = LoginUrl::parse("postgres://app@db/shop?apikey=hunter&password2=hunter&sslkey=a.pem").unwrap();
    let template = url.template();
    assert!(!template.contains("hunter") && template.contains("sslkey=a.pem"), "{template}");
}

#[test]
fn each_other_login_of_a_file_is_listed_once() {
    let file = "CACHE=redis://:a@cache/1\nQUEUE=redis://:a@cache/2\nONE=mysql://app:b@db/one\nTWO=mysql://app:b@db/two\n\
                DB_HOST=db\nDB_PASSWORD=c\nMAIL_HOST=mail\nMAIL_PASSWORD=d\n";
    let url = LoginUrl::from_env_file(file, Some("CACHE")).unwrap();
    assert_eq!(
        url.unadopted_variables(&[]),
        [("DB_PASSWORD".to_owned(), None), ("ONE".to_owned(), Some("mysql"))]
    );
}

#[test]
fn copies_of_a_login_count_as_one() {
    let file = "BROKER=redis://:a@cache/1\nREDIS_URL=redis://:a@cache/2\n";
    assert_eq!(LoginUrl::from_env_file(file, None).unwrap().variable.as_deref(), Some("REDIS_URL"));
    assert_eq!(
        LoginUrl::from_env_file(&format!("{file}DB=mysql://app:b@db/one\n"), None).err(),
        Some(LoginUrlError::SeveralVariables("DB, REDIS_URL".into()))
    );
}

#[test]
fn a_file_may_export_with_a_tab_name_a_client_and_repeat_the_port() {
    let file = "export\tDB_CLIENT=mysql2\nDB_HOST=db:5\nDB_PORT=5\nDB_USER=app\nDB_PASS=x\nDB_NAME=shop\n";
    let url = LoginUrl::from_env_file(file, None).unwrap();
    assert_eq!((url.provider(), url.host.as_str(), url.parsed.address().port), ("mysql", "db", Some(5)));
}
