//! Lists the accounts in a secret of a store, finds their targets, and names the keys that a rotation has to write.

#[cfg(test)]
mod tests;

use std::collections::BTreeMap;

use model::{caps, resource::target::Target};
use provider_sdk::{
    Fault, Login, TargetAddress,
    bundle::{Bundle, IN_PLACE, parse_json_object},
    secret_document::SecretDocument,
    target::find_target_kind,
};
use secrecy::{ExposeSecret as _, SecretString};

/// Further logins of one secret are not reported.
const MAX_LOGINS: usize = 64;

/// A password or key in a secret.
#[derive(Debug)]
pub struct SecretLogin {
    pub password: SecretString,
    pub username: Option<String>,
    /// The server that the secret names. `engine` is the scheme of a URL, or empty.
    pub address: TargetAddress,
    /// The keys that hold the password.
    pub password_keys: Vec<String>,
    /// Whether some readers take the user name from elsewhere, so that it must not change.
    pub has_fixed_user: bool,
}

/// Lists the logins. One that appears in several keys, such as a password and a URL, is listed once.
#[must_use]
pub fn find_logins(document: &SecretDocument<'_>) -> Vec<SecretLogin> {
    let mut logins: Vec<SecretLogin> = Vec::new();
    for site in document.logins().take(MAX_LOGINS) {
        let login = SecretLogin {
            has_fixed_user: site.has_fixed_user(),
            password: site.password,
            username: site.username.filter(|name| name.len() <= caps::USERNAME_BYTES),
            address: site.address,
            password_keys: vec![site.key],
        };
        match logins.iter_mut().find(|other| other.is_same_account(&login)) {
            Some(other) => other.merge(login),
            None => logins.push(login),
        }
    }
    logins
}

/// Returns the `keys` of a placement that rewrites `logins`, the occurrences of `login` in the secret `data`. Fails if the
/// secret has the password anywhere else, because a rotation would either break that reader or change another account.
pub fn placement_keys(
    data: &SecretString,
    logins: &[SecretLogin],
    target: &Target,
    login: &Login,
) -> Result<BTreeMap<String, String>, Fault> {
    let keys = logins.iter().flat_map(|login| &login.password_keys);
    let keys: BTreeMap<_, _> = keys.map(|key| (key.clone(), IN_PLACE.to_owned())).collect();
    let name = "adopted".parse().expect("the name is valid");
    let bundle = Bundle::new(&name, 1, target, login).map_err(Fault::rejected)?;
    let bundle = bundle.with_keys(&keys).map_err(Fault::rejected)?;
    let names: Vec<&str> = keys.keys().map(String::as_str).collect();
    let sites = SecretDocument::parse(data.expose_secret()).logins_under(&names, &bundle.address.engine);
    if let Some(site) = sites.iter().find(|site| !keys.contains_key(&site.key) && site.address.host.is_some())
    {
        let key = site.key.escape_debug();
        return Err(Fault::rejected(format!(
            "key `{key}` has the same password at another address: add `--map-host` if that leads to the same server"
        )));
    }
    match bundle.find_unwritten_key(data, login) {
        Some(key) => Err(Fault::rejected(format!(
            "key `{key}` also holds the password, in a form that cannot be rewritten, or without its \
             user: give the login a connection string or a pair of keys there, or remove that key"
        ))),
        None => Ok(keys),
    }
}

/// Returns the `keys` of a placement that writes the id and the secret of `key`, both of which each rotation changes.
/// `field` is the name of the secret in its value.
pub fn key_pair_keys(
    data: &SecretString,
    key: &Login,
    field: &str,
) -> Result<BTreeMap<String, String>, Fault> {
    let mut keys = BTreeMap::new();
    let fields = parse_json_object(Some(data));
    for (source, text) in [("username", key.principal.as_str()), (field, key.material.get(field))] {
        let holders: Vec<_> = fields.iter().filter(|(_, value)| value.to_string().contains(text)).collect();
        if holders.is_empty() || holders.iter().any(|(_, value)| value.as_str() != Some(text)) {
            return Err(Fault::rejected(format!(
                "a rotation replaces both the id `{}` and its secret: give each a top-level key of its own in a \
                 JSON object",
                key.principal
            )));
        }
        // Revolve writes each field under its own name anyway.
        let renamed = holders.into_iter().filter(|(name, _)| name.as_str() != source);
        keys.extend(renamed.map(|(name, _)| (name.clone(), source.to_owned())));
    }
    Ok(keys)
}

impl SecretLogin {
    fn is_same_account(&self, other: &Self) -> bool {
        let (ours, theirs) = (&self.address, &other.address);
        self.password.expose_secret() == other.password.expose_secret()
            && self.username == other.username
            && ours
                .host
                .as_ref()
                .zip(theirs.host.as_ref())
                .is_none_or(|(ours, theirs)| normalize_host(ours) == normalize_host(theirs))
            && ours.port.zip(theirs.port).is_none_or(|(ours, theirs)| ours == theirs)
    }

    fn merge(&mut self, other: Self) {
        if self.address.host.is_none() {
            (self.address.engine, self.address.host) = (other.address.engine, other.address.host);
        }
        self.address.port = self.address.port.or(other.address.port);
        self.address.database = self.address.database.take().or(other.address.database);
        self.has_fixed_user |= other.has_fixed_user;
        self.password_keys.extend(other.password_keys);
    }
}

/// The declared targets by their own host and their consumers' host.
pub struct TargetIndex(BTreeMap<String, Vec<(TargetAddress, Target)>>);

impl TargetIndex {
    pub fn new<'a>(targets: impl Iterator<Item = &'a Target>) -> Self {
        let mut by_host: BTreeMap<_, Vec<_>> = BTreeMap::new();
        for target in targets {
            let Ok(kind) = find_target_kind(&target.provider) else { continue };
            for address in [kind.server_address(target), kind.address(target)].into_iter().flatten() {
                if let Some(host) = address.host.as_deref().map(normalize_host) {
                    by_host.entry(host).or_default().push((address, target.clone()));
                }
            }
        }
        Self(by_host)
    }

    /// Finds the target at an address, without DNS. An address that fits several servers matches none.
    #[must_use]
    pub fn find(&self, wanted: &TargetAddress) -> Option<&Target> {
        let fits = |(address, target): &&(TargetAddress, Target)| match wanted.port {
            Some(port) => address.port == Some(port),
            None => {
                address.port == target.profile().default_port
                    && (wanted.engine.is_empty() || wanted.engine.starts_with(&address.engine))
            }
        };
        let matches: Vec<_> =
            self.0.get(&normalize_host(wanted.host.as_ref()?))?.iter().filter(fits).collect();
        let same_database = matches.iter().find(|(address, _)| address.database == wanted.database);
        let (_, best) = same_database.or(matches.first()).copied()?;
        matches.iter().all(|(_, other)| other.server_key() == best.server_key()).then_some(best)
    }
}

fn normalize_host(host: &str) -> String {
    if host == "127.0.0.1" { "localhost".to_owned() } else { host.trim_end_matches('.').to_ascii_lowercase() }
}
