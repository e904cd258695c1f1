//! Builds the connection URLs that most frameworks expect, from the fields of a login.

use text::placeholder::percent_encode;

/// The default port for AMQP over TLS.
const AMQPS_PORT: &str = "5671";

/// Returns `url`, and `jdbc_url` for SQL databases. Returns nothing for an engine that has no such URL.
pub fn connection_urls<'a>(field: impl Fn(&str) -> Option<&'a str>) -> Vec<(&'static str, String)> {
    let (scheme, has_jdbc) = match field("engine") {
        // SQLAlchemy refuses the shorter `postgres`.
        Some("postgres" | "postgresql") => ("postgresql", true),
        Some("mysql" | "mariadb") => ("mysql", true),
        Some("redis" | "valkey") => ("redis", false),
        Some("rabbitmq" | "amqp") if field("port") == Some(AMQPS_PORT) => ("amqps", false),
        Some("rabbitmq" | "amqp") => ("amqp", false),
        Some("mongodb") => ("mongodb", false),
        Some(_) | None => return Vec::new(),
    };
    let (Some(host), Some(username), Some(password)) = (field("host"), field("username"), field("password"))
    else {
        return Vec::new();
    };
    let (username, password) = (percent_encode(username), percent_encode(password));
    let port = field("port").map(|port| format!(":{port}")).unwrap_or_default();
    let server = url_host(host) + &port;
    let database = field("dbname").map(percent_encode).unwrap_or_default();
    let path = if database.is_empty() { String::new() } else { format!("/{database}") };
    let mut urls = vec![("url", format!("{scheme}://{username}:{password}@{server}{path}"))];
    if has_jdbc {
        urls.push((
            "jdbc_url",
            format!("jdbc:{scheme}://{server}/{database}?user={username}&password={password}"),
        ));
    }
    urls
}

/// Puts an IPv6 address in brackets (RFC 6874), and escapes any other host, such as the directory of a Unix socket.
fn url_host(host: &str) -> String {
    let address = host.trim_start_matches('[').trim_end_matches(']');
    let without_zone = address.split_once('%').map_or(address, |(address, _)| address);
    if without_zone.parse::<std::net::Ipv6Addr>().is_ok() {
        format!("[{}]", address.replace('%', "%25"))
    } else {
        percent_encode(host)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn urls(engine: &str, host: &str, port: &str, dbname: Option<&str>) -> Vec<String> {
        let fields =
            [("engine", engine), ("host", host), ("port", port), ("username", "a@b"), ("password", "p:/+ é")];
        let fields: Vec<_> = fields.into_iter().chain(dbname.map(|name| ("dbname", name))).collect();
        let field = |name: &str| fields.iter().find(|(key, _)| *key == name).map(|(_, text)| *text);
        connection_urls(field).into_iter().map(|(_, url)| url).collect()
    }

    #[test]
    fn each_engine_has_its_url_with_every_part_escaped() {
        let login = "a%40b:p%3A%2F%2B%20%C3%A9";
        assert_eq!(
            urls("postgres", "::1", "5432", Some("my db")),
            [
                format!("postgresql://{login}@[::1]:5432/my%20db"),
                "jdbc:postgresql://[::1]:5432/my%20db?user=a%40b&password=p%3A%2F%2B%20%C3%A9".to_owned()
            ]
        );
        assert_eq!(urls("mysql", "db", "3306", None)[0], format!("mysql://{login}@db:3306"));
        assert_eq!(
            urls("redis", "[fe80::1%eth0]", "1", None),
            [format!("redis://{login}@[fe80::1%25eth0]:1")]
        );
        assert_eq!(urls("rabbitmq", "mq", "5671", Some("/")), [format!("amqps://{login}@mq:5671/%2F")]);
        assert_eq!(urls("ldap", "directory", "389", None), [""; 0]);
    }
}
