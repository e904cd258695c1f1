//! Validates the declaration of a credential: its fields, its conflicts with others, and what it may change or adopt.

use std::collections::BTreeSet;

use types::target::TEMPORARY_PREFIX;

use super::{AdoptedSecret, Credential, PutCredential, VersionState, packed_placement, strategy};
use crate::{
    State,
    apply::{check, refuse},
    caps,
    level::Level,
    name::{CredentialName, TargetName},
    refusal::{Code, Refusal},
    resource::{replay, target::Target},
    time::Span,
};

impl State {
    /// Validates a declaration, apart from comparing it with the stored credential. Returns the effective workloads.
    pub(super) fn check_credential(&self, command: &PutCredential) -> Result<Vec<String>, Refusal> {
        let identity = self.require_identity(&command.identity)?;
        self.require_target(&command.target)?;
        check::max_count("stores", command.stores.len(), caps::MAX_LIST_ENTRIES)?;
        for placement in &command.stores {
            self.require_store(&placement.store)?;
            check::required_text("path", &packed_placement::packed_path(placement), Code::TextRequired)?;
        }
        strategy::check_strategy(&command.strategy)?;
        let stored =
            self.credentials().get(&command.name).and_then(|credential| credential.unrotated.as_deref());
        if let Some(exception) = command.unrotated.as_ref().filter(|exception| Some(*exception) != stored) {
            exception.check("unrotated", Code::ExceptionRequired, self)?;
        }
        if let Some(controls) = &command.settings.controls {
            controls.check(command.unrotated.as_ref(), self.now())?;
        }
        if let Some(address) = &command.settings.address {
            address.check()?;
        }
        let deadline = command.settings.leak_deadline;
        check::span_in_range("leakDeadline", deadline, Span(0), caps::LEAK_DEADLINE_MAX)?;
        self.check_no_temporary_user(command)?;
        self.check_no_conflicting_credential(command)?;
        self.check_access_for(command)?;
        self.check_key_settings(command)?;

        let own_workload = std::slice::from_ref(&identity.workload);
        let workloads = if command.workloads.is_empty() { own_workload } else { &command.workloads };
        check::max_count("workloads", workloads.len(), caps::MAX_LIST_ENTRIES)?;
        for workload in workloads {
            check::required_text("workloads", workload, Code::WorkloadRequired)?;
        }
        match &command.shared {
            None if workloads == own_workload => {}
            None => {
                let message = format!(
                    "credential `{}` is used by {}, but identity `{}` belongs to `{}` alone",
                    command.name,
                    workloads.join(", "),
                    identity.name,
                    identity.workload
                );
                return refuse(Code::SharedExceptionRequired, message);
            }
            Some(exception) => exception.check("shared", Code::SharedExceptionRequired, self)?,
        }
        Ok(workloads.to_vec())
    }

    /// A credential would keep the access of a grant or lease beyond its end. Some targets ignore case, and some accept
    /// a qualified name.
    fn check_no_temporary_user(&self, command: &PutCredential) -> Result<(), Refusal> {
        let is_stored =
            self.credentials().get(&command.name).is_some_and(|it| it.strategy == command.strategy);
        if self.level() < Level::SIXTH || is_stored {
            return Ok(());
        }
        let users = command.strategy.usernames();
        users.iter().find(|user| user.to_lowercase().contains(TEMPORARY_PREFIX)).map_or(Ok(()), |user| {
            let message = format!(
                "user `{user}` cannot belong to a credential, because names with `{TEMPORARY_PREFIX}` are \
                 reserved for the temporary users of grants and leases"
            );
            refuse(Code::TakenByAnother, message)
        })
    }

    /// No other credential may use the same user at the same target, or the same secret name in a store.
    fn check_no_conflicting_credential(&self, command: &PutCredential) -> Result<(), Refusal> {
        let is_other = |holder: &&CredentialName| **holder != command.name;
        for user in command.strategy.usernames() {
            if let Some(other) = self.index.credential_with_user(&command.target, user).filter(is_other) {
                let message =
                    format!("user `{user}` at target `{}` belongs to credential `{other}`", command.target);
                return refuse(Code::TakenByAnother, message);
            }
            self.check_user_unique_on_server(command, user)?;
        }
        let mut seen = BTreeSet::new();
        for placement in &command.stores {
            let secret = placement.path.as_str();
            if !seen.insert((&placement.store, secret)) {
                let message = format!("`{secret}` in store `{}` is named twice", placement.store);
                return refuse(Code::TakenByAnother, message);
            }
            if let Some(other) =
                self.index.credential_at_store_path(&placement.store, secret).filter(is_other)
            {
                let message =
                    format!("`{secret}` in store `{}` belongs to credential `{other}`", placement.store);
                return refuse(Code::TakenByAnother, message);
            }
        }
        Ok(())
    }

    /// Several targets may point to one server. Rotating a login through one target would lock out the same user of
    /// another.
    fn check_user_unique_on_server(&self, command: &PutCredential, user: &str) -> Result<(), Refusal> {
        // Level 1 does not compare targets by server.
        if self.level() < Level::SECOND {
            return Ok(());
        }
        let target = self.require_target(&command.target)?;
        let holder = |name: &TargetName| {
            self.index.credential_with_user(name, user).filter(|other| **other != command.name)
        };
        let other = self.index.targets_on_same_server(target).find_map(|name| Some((name, holder(name)?)));
        match other {
            None => Ok(()),
            Some((name, credential)) => refuse(
                Code::TakenByAnother,
                format!(
                    "target `{name}` is the same server as `{}`, and user `{user}` there belongs to credential `{credential}`",
                    command.target
                ),
            ),
        }
    }

    /// The identity is immutable, and the strategy can only gain a second user. The target may change only to another
    /// target for the same server.
    pub(super) fn check_immutable_fields(
        &self,
        old: &Credential,
        command: &PutCredential,
    ) -> Result<(), Refusal> {
        if self.level() < Level::FOURTH {
            return self.check_immutable_fields_below_level_4(old, command);
        }
        let server = |name| self.targets().get(name).map(Target::server_key);
        let same_server = server(&old.target) == server(&command.target);
        let gains_user = old.strategy.gains_second_user(&command.strategy);
        // The audit log records the refusal, so earlier levels keep its text.
        let is_same_kind = self.level() >= Level::SIXTH && old.strategy.as_str() == command.strategy.as_str();
        let changed = [
            ("identity", old.identity != command.identity),
            ("target", old.target != command.target && !same_server),
            (
                if is_same_kind { "usernames" } else { "strategy" },
                old.strategy != command.strategy && !gains_user,
            ),
        ];
        let name = &old.name;
        if let Some((field, _)) = changed.into_iter().find(|(_, differs)| *differs) {
            let message = format!(
                "`{field}` of credential `{name}` cannot be changed: save its value with `revolve secret get {name}`, run \
                 `revolve credential release {name} --reason REASON`, and declare it again with `adoptPassword`"
            );
            return refuse(Code::Immutable, message);
        }
        if old.target != command.target {
            self.check_no_former_server(old, "change its target")?;
        }
        if gains_user && let Some(id) = old.rotation {
            let message = format!(
                "credential `{name}` is being rotated by {id}: add the second user after its end, or abort it"
            );
            return refuse(Code::InUse, message);
        }
        Ok(())
    }

    /// Only the target knows its former servers, and only for the versions that existed when it left them.
    pub(super) fn check_no_former_server(
        &self,
        credential: &Credential,
        action: &str,
    ) -> Result<(), Refusal> {
        if self.level() < Level::SIXTH {
            return Ok(());
        }
        let (name, target) = (&credential.name, &credential.target);
        let mut versions = self.versions_of(name).filter(|it| it.state != VersionState::Destroyed);
        let Some(server) = versions.find_map(|it| self.former_servers_of(target, it.created).next()) else {
            return Ok(());
        };
        let message = format!(
            "the former server `{}` of target `{target}` may still accept credential `{name}`: rotate it before \
             you {action}, or run `revolve target forget-old-servers {target} --reason REASON`",
            server.address
        );
        refuse(Code::InUse, message)
    }

    pub(super) fn check_adoption(
        &self,
        command: &PutCredential,
        adopt: &AdoptedSecret,
    ) -> Result<(), Refusal> {
        self.check_data_key_usable(Some(&adopt.sealed))?;
        if self.credentials().contains(&command.name) {
            return refuse(
                Code::AlreadyExists,
                format!("credential `{}` is declared already; its value is not adopted anew", command.name),
            );
        }
        if adopt.version != self.next_version(&command.name) {
            return refuse(
                Code::Conflict,
                format!("the value was sealed for version {}, which is taken", adopt.version),
            );
        }
        if self.level() < Level::FOURTH {
            return replay::check_adopted_user_below_level_4(command, adopt);
        }
        // `username` may also be the id of a value that the target issued.
        check::required_text("username", &adopt.username, Code::TextRequired)
    }
}
