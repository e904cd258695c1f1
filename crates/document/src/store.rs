//! The `Store` resource.

use std::collections::BTreeMap;

use model::{
    State,
    command::{Command, PutStore, RemoveStore},
    name::StoreName,
    refusal::Code,
    resource::{credential::ManagedSystem, store::Store},
    table::Table,
    time::Time,
};

use crate::{
    FromRow, SecretRef, Summary,
    conversion::{conversions, sealed_later},
    field::document,
    health::{self, SystemHealth},
    kind::ResourceMessage,
    scalar,
    teams::{self, StoreTeamSpec},
};
use api::v1;

document! {
    /// A system from which consumers read credential values
    struct StoreSpec declares v1::Store {
        /// Such as `aws-secrets-manager`; the `builtin` store always exists and is not declared
        kind: String,
        /// Parameters specific to the kind
        #[serde(default)]
        #[schemars(with = "BTreeMap<String, scalar::Text>")]
        params: BTreeMap<String, String>,
        /// The secrets for connecting to it; omit to keep the current ones
        #[serde(default, skip_serializing)]
        access: BTreeMap<String, SecretRef>,
        /// The teams that may use it; omit to keep the current ones. Only an admin may change this
        #[serde(default, skip_serializing_if = "Option::is_none")]
        teams: Option<Vec<StoreTeamSpec>>,
    }
}

document! {
    /// Read-only status
    struct StoreStatus shows v1::Store {
        has_access: bool,
        #[serde(skip_serializing_if = "Option::is_none")]
        health: Option<SystemHealth>,
    }
}

conversions! {
    PutStore / Store <=> v1::Store {
        name,
        kind,
        params,
        access = (sealed_later, |row, wire| wire.has_access = row.access.is_some()),
    }
}

impl ResourceMessage for v1::Store {
    type Spec = StoreSpec;
    type Status = StoreStatus;
    type Row = Store;

    const UNKNOWN: Code = Code::UnknownStore;

    fn table(state: &State) -> &Table<Store> {
        state.stores()
    }

    fn of_row(state: &State, row: &Store, _now: Time) -> Self {
        let health = Some(health::to_wire(state, &ManagedSystem::Store(row.name.clone())));
        Self {
            health,
            teams: teams::to_wire(state, &format!("store/{}", row.name)),
            ..v1::Store::from_row(row)
        }
    }

    fn removal(name: StoreName) -> Command {
        RemoveStore { name }.into()
    }

    fn status(&self) -> Option<StoreStatus> {
        Some(self.into())
    }

    fn summary(&self) -> Summary {
        Summary { about: self.kind.clone(), ..health::summarize(self.health.as_ref(), "declared") }
    }

    fn concerns(&self, credential: &v1::Credential) -> bool {
        credential.stores.iter().any(|placement| placement.store == self.name)
    }
}
