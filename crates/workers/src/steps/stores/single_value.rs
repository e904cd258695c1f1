//! Decides whether a store that holds one value in each secret would give its readers a whole login. The check of a
//! credential and the steps of a rotation share this decision.

use model::resource::target::Target;
use provider_sdk::{
    Fault, Login, UsernameChange,
    secret::PASSWORD,
    store::find_store_kind,
    target::{TargetKind, find_target_kind},
};

use crate::{placement::StorePlacement, steps::StepTools};

const MISSING_USERNAME: &str = "each rotation changes the user name or key id, but this store gets only the password: \
    add a key with `{{username}}` to the store's `keys` in the credential";

/// The logins of a credential, and the stores that get them.
pub(in crate::steps) struct StoredLogins<'a> {
    pub target: &'a Target,
    pub user_count: usize,
    /// Any version. It has no secrets if the target has yet to issue the first one.
    pub sample: &'a Login,
    pub placements: &'a [StorePlacement],
}

impl StoredLogins<'_> {
    /// Fails if the readers of `placement` could not log in after a rotation, and returns a notice if that is uncertain.
    /// It contacts nothing.
    pub(in crate::steps) fn check_fit(
        &self,
        placement: &StorePlacement,
        tools: &dyn StepTools,
    ) -> Result<Option<&'static str>, Fault> {
        let StorePlacement { store, path, keys, .. } = placement;
        if !find_store_kind(&store.kind).is_ok_and(|kind| kind.holds_only_password(store)) {
            return Ok(None);
        }
        if let Some(conflict) = &placement.claims.shared_secret {
            return Err(Fault::rejected(conflict));
        }
        let kind = find_target_kind(&self.target.provider).ok();
        let variables = kind.and_then(TargetKind::key_variables);
        let lacks_password = if self.sample.material.is_empty() {
            variables.is_some_and(|it| it.field != PASSWORD)
                || kind.is_some_and(|it| it.profile().is_certificate)
        } else {
            self.sample.password().is_empty()
        };
        if lacks_password && !keys.contains_key(path) {
            let field = variables.map_or("FIELD", |it| it.field);
            return Err(Fault::rejected(format!(
                "`format: value` holds a password, and this credential has none: add `{path}: {field}` to the \
                 store's `keys` in the credential, or use `format: bundle`"
            )));
        }
        if self.has_username_key(placement) {
            return Ok(None);
        }
        let origin = tools.capabilities(self.target)?.origin;
        match tools.key_rules(self.target).username_change(origin, self.user_count) {
            None => Ok(None),
            // Unless clients take the id from a variable of its own, the key may contain it.
            Some(UsernameChange::KeyId) if variables.is_none() => Ok(Some(MISSING_USERNAME)),
            Some(UsernameChange::KeyId | UsernameChange::AlternatingUsers) => {
                Err(Fault::rejected(MISSING_USERNAME))
            }
        }
    }

    /// Whether a key in the same store has the user name. Another store counts if it gets nothing else, as when only the
    /// password can be masked.
    fn has_username_key(&self, placement: &StorePlacement) -> bool {
        self.placements.iter().any(|other| {
            let has_only_username = other.keys.contains_key(&other.path)
                && other.keys.values().all(|source| source.trim_matches(['{', ' ', '}']) == "username");
            let is_same_store = other.store.name == placement.store.name;
            has_only_username
                || (is_same_store && other.keys.values().any(|source| source.contains("username")))
        })
    }
}
