//! Turns a connection URL into a template. Unlike a URL library, it keeps every byte outside the login as it is.

use provider_sdk::{TargetAddress, params::looks_like_secret_name, target::target_kinds};

use super::{SecretLogin, contains_password, percent_decode};

const USER: &str = "{{username|url}}";
const PASSWORD: &str = "{{password|url}}";
const MAX_HOST_BYTES: usize = 253;

#[derive(Default)]
pub(super) struct ConnectionUrl {
    pub address: TargetAddress,
    username: Option<String>,
    password: Option<String>,
    template: String,
    /// Templates are not encrypted, so a URL with a second secret cannot become one.
    has_other_secret: bool,
}

impl ConnectionUrl {
    pub fn parse(text: &str) -> Option<Self> {
        let (prefix, rest) = text.split_once("://")?;
        let scheme = prefix.strip_prefix("jdbc:").unwrap_or(prefix).to_ascii_lowercase();
        let is_scheme = scheme.chars().all(|c| c.is_ascii_alphanumeric() || "+-._".contains(c));
        let (authority, rest) = rest.split_at(rest.find(['/', '?']).unwrap_or(rest.len()));
        // The user of an HTTP URL is often a token. A later `@` means that a password was not escaped.
        let is_ambiguous = scheme.contains("http") || rest.contains(['@', ';', '#']) || text.contains("{{");
        if !is_scheme || is_ambiguous || text.contains(char::is_whitespace) {
            return None;
        }
        let (login, hosts) = authority.rsplit_once('@').unwrap_or(("", authority));
        let (path, query) = rest.split_once('?').map_or((rest, None), |(path, query)| (path, Some(query)));
        let database = decode_non_empty(path.trim_matches('/'));
        let address = TargetAddress { engine: scheme, database, ..parse_host(hosts) };
        let mut url = Self { address, has_other_secret: hosts.contains([';', '=']), ..Self::default() };
        let (user, password) = login.split_once(':').unwrap_or((login, ""));
        (url.username, url.password) = (decode_non_empty(user), decode_non_empty(password));
        let login = match (&url.username, &url.password) {
            (Some(_), Some(_)) => format!("{USER}:{PASSWORD}@"),
            (Some(_), None) => format!("{USER}@"),
            (None, Some(_)) => format!(":{PASSWORD}@"),
            (None, None) => String::new(),
        };
        let query = query.map(|query| url.read_query(query)).unwrap_or_default();
        url.template = format!("{prefix}://{login}{hosts}{path}{query}");
        Some(url)
    }

    pub const fn has_only_user(&self) -> bool {
        self.username.is_some() && self.password.is_none()
    }

    pub fn into_login(self, key: &str) -> Option<SecretLogin> {
        let password = self.password?;
        let query = self.template.split_once('?').map_or("", |(_, query)| query);
        let is_safe = !self.has_other_secret && !contains_password(&query.into(), &password);
        Some(SecretLogin {
            password: password.into(),
            has_fixed_user: self.username.is_none(),
            username: self.username.or_else(|| default_user(&self.address.engine)),
            address: self.address,
            password_keys: vec![key.to_owned()],
            templates: is_safe.then(|| (key.to_owned(), self.template)).into_iter().collect(),
        })
    }

    /// Takes the login from the options, and returns their template.
    fn read_query(&mut self, query: &str) -> String {
        let options = query.split('&').map(|option| {
            let (name, value) = option.split_once('=').unwrap_or((option, ""));
            if name.eq_ignore_ascii_case("user") && self.username.is_none() {
                self.username = decode_non_empty(value);
                format!("{name}={USER}")
            } else if name.eq_ignore_ascii_case("password") && self.password.is_none() {
                self.password = decode_non_empty(value);
                format!("{name}={PASSWORD}")
            } else {
                self.has_other_secret |= looks_like_secret_name(name) || looks_like_secret_name(value);
                option.to_owned()
            }
        });
        format!("?{}", options.collect::<Vec<_>>().join("&"))
    }
}

/// Parses the first `HOST[:PORT]` of a list. Any other text could hold a secret, and is replaced.
pub(super) fn parse_host(text: &str) -> TargetAddress {
    let first = text.split(',').next().unwrap_or_default().trim();
    let with_port = first.rsplit_once(':').and_then(|(host, port)| Some((host, port.parse().ok()?)));
    let (host, port) = with_port.map_or((first, None), |(host, port)| (host, Some(port)));
    let host = host.trim_matches(['[', ']']);
    let is_name = (1..=MAX_HOST_BYTES).contains(&host.len())
        && host.chars().all(|c| c.is_ascii_alphanumeric() || "._-".contains(c));
    let host = if is_name || host.parse::<std::net::Ipv6Addr>().is_ok() { host } else { "[not shown]" };
    TargetAddress { host: Some(host.to_owned()), port, ..TargetAddress::default() }
}

fn decode_non_empty(text: &str) -> Option<String> {
    (!text.is_empty()).then(|| percent_decode(text))
}

fn default_user(scheme: &str) -> Option<String> {
    let mut conventions = target_kinds().into_iter().filter_map(|kind| Some(kind.adoptable()?.conventions()));
    let found = conventions.find(|conventions| conventions.schemes.iter().any(|(name, _)| *name == scheme));
    found?.default_user.map(str::to_owned)
}
