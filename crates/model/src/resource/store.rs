//! The commands that declare and remove a store.

use serde::{Deserialize, Serialize};

use crate::{
    Actor, State,
    access::scope::ChangeScope,
    apply::{Apply, check, put_if_changed, refuse},
    name::StoreName,
    outcome::{CommandEffect, CommandOutcome},
    refusal::Code,
    resource::credential::{Credential, ManagedSystem},
    sealed::Ciphertext,
    table::Row,
};
pub use types::store::Store;

impl Row for Store {
    type Key = StoreName;
    const TAG: u8 = 3;
    const IN_LEDGER: bool = true;

    fn sealed_secret(&self) -> Option<&Ciphertext> {
        self.access.as_ref()
    }
}

/// Declares a store. Without a secret it keeps the existing one.
pub type PutStore = Store;

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct RemoveStore {
    pub name: StoreName,
}

impl Apply for PutStore {
    fn object(&self) -> String {
        format!("store/{}", self.name)
    }

    fn detail(&self) -> String {
        format!("kind {}", self.kind)
    }

    fn scopes<'a>(&'a self, _: &'a State) -> Vec<ChangeScope<'a>> {
        vec![ChangeScope::Shared("a store")]
    }

    fn apply(&self, state: &mut State, _: &Actor) -> CommandOutcome {
        check::required_text("kind", &self.kind, Code::TextRequired)?;
        check::params(state.level(), &self.params)?;
        state.check_data_key_usable(self.access.as_ref())?;
        let old = state.stores().get(&self.name);
        if let Some(old) = old.filter(|old| old.kind != self.kind) {
            return refuse(Code::Immutable, format!("store `{}` is of kind `{}`", self.name, old.kind));
        }
        let store = Store {
            name: self.name.clone(),
            kind: self.kind.clone(),
            params: self.params.clone(),
            access: self.access.clone().or_else(|| old.and_then(|old| old.access.clone())),
        };
        if old.is_some_and(|old| old.access != store.access) {
            state.forget_access_expiry(&ManagedSystem::Store(self.name.clone()));
        }
        if state.stores().get(&self.name) != Some(&store) {
            state.invalidate_health(&ManagedSystem::Store(self.name.clone()));
        }
        Ok(put_if_changed(&mut state.resource.stores, self.name.clone(), store))
    }
}

impl Apply for RemoveStore {
    const REMOVES: bool = true;

    fn object(&self) -> String {
        format!("store/{}", self.name)
    }

    fn scopes<'a>(&'a self, _: &'a State) -> Vec<ChangeScope<'a>> {
        vec![ChangeScope::Shared("a store")]
    }

    fn apply(&self, state: &mut State, _: &Actor) -> CommandOutcome {
        state.require_store(&self.name)?;
        state.check_has_no_access_credential(&ManagedSystem::Store(self.name.clone()))?;
        let uses_store =
            |credential: &&Credential| credential.stores.iter().any(|placement| placement.store == self.name);
        if let Some(credential) = state.credentials().values().find(uses_store) {
            return refuse(
                Code::InUse,
                format!("store `{}` holds the credential `{}`", self.name, credential.name),
            );
        }
        state.resource.stores.remove(&self.name);
        state.resource.health_records.remove(&ManagedSystem::Store(self.name.clone()));
        state.forget_access_expiry(&ManagedSystem::Store(self.name.clone()));
        Ok(CommandEffect::Changed)
    }
}
