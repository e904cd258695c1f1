//! Writes a bundle into a secret that keeps its own shape: only the user and the password change, where they stand.

use secrecy::{ExposeSecret as _, SecretString};

use super::{Bundle, IN_PLACE_AT};
use crate::{
    Fault, Login,
    secret_document::{PasswordSearch, SecretDocument},
};

/// Declares that a key holds the login, in whatever form the secret has it.
pub const IN_PLACE: &str = "in-place";

pub(super) fn is_in_place_source(source: &str) -> bool {
    source == IN_PLACE || source.starts_with(IN_PLACE_AT)
}

impl Bundle {
    #[must_use]
    pub fn is_in_place(&self) -> bool {
        !self.login_keys().is_empty()
    }

    /// Returns `stored` with this bundle's login.
    pub fn rewrite(&self, stored: Option<&SecretString>) -> Result<SecretString, Fault> {
        if !self.login.material.is_empty() && self.login.password().is_empty() {
            return Err(Fault::rejected(format!("`{IN_PLACE}` needs a credential that has a `password`")));
        }
        let stored = stored.ok_or_else(|| {
            Fault::rejected(
                "the secret does not exist or was deleted: restore it, or remove it from the credential",
            )
        })?;
        let document = SecretDocument::parse(stored.expose_secret());
        document.rewrite(&self.login_keys(), &self.address.engine, &self.login).map_err(Fault::rejected)
    }

    /// The logins that [`Self::rewrite`] would replace.
    #[must_use]
    pub fn logins_in(&self, stored: &SecretString) -> Vec<Login> {
        let sites = SecretDocument::parse(stored.expose_secret())
            .logins_under(&self.login_keys(), &self.address.engine);
        let user = |name: Option<String>| name.unwrap_or_else(|| self.login.principal.clone());
        sites.into_iter().map(|site| Login::new(user(site.username), site.password)).collect()
    }

    /// Fails if an edit has put someone else's login under the keys, or has removed a user name that alternates.
    pub fn check_users(&self, stored: &SecretString, users: &[String]) -> Result<(), Fault> {
        let sites = SecretDocument::parse(stored.expose_secret())
            .logins_under(&self.login_keys(), &self.address.engine);
        for site in sites {
            let problem = if site.username.as_ref().is_some_and(|name| !users.contains(name)) {
                "now holds the login of another user: put the login back, or change the store's `keys`"
            } else if users.len() > 1 && site.has_fixed_user() {
                "has no user name next to it, and the users alternate: add the user to the secret"
            } else {
                continue;
            };
            return Err(Fault::rejected(format!("key `{}` {problem}", site.key.escape_debug())));
        }
        Ok(())
    }

    /// Finds a key that holds the password of `login`, and that [`Self::rewrite`] would leave as it is.
    #[must_use]
    pub fn find_unwritten_key(&self, stored: &SecretString, login: &Login) -> Option<String> {
        // Rewrite the secret with a dummy password, and search the result for the real one.
        let other =
            Self { login: Login::new(&self.login.principal, SecretString::from("*")), ..self.clone() };
        let rewritten = other.rewrite(Some(stored)).unwrap_or_else(|_| stored.clone());
        let document = SecretDocument::parse(rewritten.expose_secret());
        // A rotation does not affect another user that has the same password.
        let other_users: Vec<String> = document
            .logins()
            .filter(|site| site.password.expose_secret() == login.password())
            .filter(|site| site.username.as_ref().is_some_and(|name| *name != login.principal))
            .map(|site| site.key)
            .collect();
        let found = PasswordSearch::new([login.password()]).find(&document);
        let mut keys = found.into_iter().map(|(key, _)| key);
        keys.find(|key| other_users.iter().all(|other| other != key))
            .map(|key| key.escape_debug().to_string())
    }

    pub(super) fn login_keys(&self) -> Vec<&str> {
        self.templates
            .iter()
            .filter(|(_, source)| is_in_place_source(source))
            .map(|(key, _)| key.as_str())
            .collect()
    }
}
