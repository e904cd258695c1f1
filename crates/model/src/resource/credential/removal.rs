//! Removes a credential that has no valid version, or releases one whose login keeps working.

use serde::{Deserialize, Serialize};

use crate::{
    Actor, State,
    access::scope::ChangeScope,
    apply::{Apply, check, refuse},
    caps,
    feed::budget::InstanceConnection,
    hooks::{self, CoreEvent},
    level::Level,
    name::CredentialName,
    outcome::{CommandEffect, CommandOutcome},
    refusal::{Code, Refusal},
    resource::{
        consumer::Consumer,
        credential::{Credential, VersionState},
        replay,
        schedule::RemoveSchedule,
    },
};

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct RemoveCredential {
    pub name: CredentialName,
}

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct ReleaseCredential {
    pub name: CredentialName,
    pub reason: String,
}

impl Apply for RemoveCredential {
    const REMOVES: bool = true;

    fn object(&self) -> String {
        format!("credential/{}", self.name)
    }

    fn scopes<'a>(&'a self, _: &'a State) -> Vec<ChangeScope<'a>> {
        vec![ChangeScope::Credential(&self.name)]
    }

    fn apply(&self, state: &mut State, _: &Actor) -> CommandOutcome {
        let credential = state.require_credential(&self.name)?;
        state.check_not_webhook_signer(&self.name)?;
        state.check_not_access_credential(&self.name)?;
        state.check_not_issuer(&self.name)?;
        if let Some(rotation) = credential.rotation.or(credential.owed) {
            return refuse(Code::InUse, format!("credential `{}` is being rotated by {rotation}", self.name));
        }
        if let Some(live) = state.versions_of(&self.name).find(|version| version.state.is_live()) {
            return refuse(Code::InUse, describe_live_version(state.level(), &self.name, live.number));
        }
        if let Some(schedule) = state.index.schedule_of(&self.name) {
            return refuse(Code::InUse, format!("schedule `{schedule}` rotates credential `{}`", self.name));
        }
        state.remove_credential(&self.name);
        Ok(CommandEffect::Changed)
    }
}

impl Apply for ReleaseCredential {
    const SINCE: Level = Level::SECOND;
    const REMOVES: bool = true;

    fn object(&self) -> String {
        format!("credential/{}", self.name)
    }

    fn detail(&self) -> String {
        self.reason.clone()
    }

    fn scopes<'a>(&'a self, _: &'a State) -> Vec<ChangeScope<'a>> {
        vec![ChangeScope::Credential(&self.name)]
    }

    /// Stops managing the credential. Its secrets are erased and their versions become `Destroyed`, but nothing is
    /// retired at the target, so the login keeps working.
    fn apply(&self, state: &mut State, _: &Actor) -> CommandOutcome {
        check::required_text("reason", &self.reason, Code::TextRequired)?;
        state.check_not_served_by_gate(state.require_credential(&self.name)?)?;
        state.check_not_watched_by_pool(state.require_credential(&self.name)?)?;
        state.check_not_webhook_signer(&self.name)?;
        state.check_not_access_credential(&self.name)?;
        state.check_not_issuer(&self.name)?;
        state.versions_of(&self.name).try_for_each(|version| state.check_protects_no_data(version))?;
        if let Some(id) = state.unfinished_rotation(&self.name) {
            let message =
                format!("credential `{}` is being rotated by {id}: wait for its end, or abort it", self.name);
            return refuse(Code::RotationInFlight, message);
        }
        state.check_no_former_server(state.require_credential(&self.name)?, "release it")?;
        hooks::announce(state, CoreEvent::CredentialReleased(&self.name));
        if let Some(schedule) = state.index.schedule_of(&self.name).cloned() {
            let removal = RemoveSchedule { name: schedule };
            state.remove_schedule(&removal.name);
            // The engine removes only the generation of the command's own object, which is the credential.
            state.remove_generation(&removal.object());
        }
        let now = state.now();
        let with_secret: Vec<u32> = state
            .versions_of(&self.name)
            .filter(|version| version.sealed.is_some())
            .map(|version| version.number)
            .collect();
        for number in with_secret {
            state.resource.versions.update(&(self.name.clone(), number), |version| {
                version.state = VersionState::Destroyed;
                version.sealed = None;
                version.revoked.get_or_insert(now);
            });
        }
        state.remove_credential(&self.name);
        Ok(CommandEffect::Changed)
    }
}

impl State {
    /// A gate keeps no login of a released credential, so its callers would be cut off.
    fn check_not_served_by_gate(&self, credential: &Credential) -> Result<(), Refusal> {
        if self.level() < Level::SIXTH {
            return Ok(());
        }
        let name = &credential.name;
        for gate in self.consumers().values().filter(|consumer| consumer.settings.gate) {
            let has_listener = gate.subscription.covers_credential(name, &credential.target)
                && hooks::has_fixed_password(self, &gate.name, name);
            // A gate reads only the credentials of its listeners, however broad its subscription is.
            let has_read = self.readers_of(credential).contains(&gate.name);
            if has_listener || has_read || gate.subscription.credentials.contains(name) {
                let message = format!(
                    "gate `{}` serves credential `{name}`, and its callers would lose their access: \
                     connect them directly, and then list only the gate's other credentials in the \
                     `subscription` of its consumer",
                    gate.name
                );
                return refuse(Code::InUse, message);
            }
        }
        Ok(())
    }

    /// A connected instance of the consumer whose pools use the credential. A client library's pool drops its login as soon
    /// as a snapshot omits it. Such pools poll the feed, and list the credentials that they watch.
    #[must_use]
    pub fn instance_with_pool(&self, consumer: &Consumer, credential: &Credential) -> Option<&str> {
        if self.level() < Level::SIXTH || !consumer.may_read(credential) {
            return None;
        }
        self.instances_of(&consumer.name).find_map(|(instance, row)| {
            let is_polling =
                row.status.connection == InstanceConnection::Polling && !row.status.is_gone(self.now());
            (is_polling && row.credentials.contains(&credential.name)).then_some(instance)
        })
    }

    fn check_not_watched_by_pool(&self, credential: &Credential) -> Result<(), Refusal> {
        let name = &credential.name;
        for consumer in self.consumers().values() {
            if let Some(instance) = self.instance_with_pool(consumer, credential) {
                let message = format!(
                    "instance `{instance}` of consumer `{}` watches credential `{name}`, and its connection \
                     pools would lose their login: restart it with the login from `revolve secret get {name}`, \
                     and without the watcher; a killed instance counts as connected for up to {}",
                    consumer.name,
                    caps::INSTANCE_GONE_AFTER
                );
                return refuse(Code::InUse, message);
            }
        }
        Ok(())
    }

    fn remove_credential(&mut self, name: &CredentialName) {
        self.forget_ended_logins(name);
        hooks::announce(self, CoreEvent::CredentialRemoved(name));
        self.resource.readers.remove(name);
        if let Some(removed) = self.resource.credentials.remove(name) {
            self.index.remove_credential(&removed);
            hooks::announce(self, CoreEvent::IssuerLeft(removed.settings.issued_by.clone()));
        }
    }
}

fn describe_live_version(level: Level, name: &CredentialName, number: u32) -> String {
    if level < Level::SECOND {
        return replay::describe_live_version_below_level_2(name, number);
    }
    format!(
        "version {number} of credential `{name}` is still honoured; leave its login working with `revolve credential \
         release {name} --reason REASON`, or end it: `revolve revocation create credential {name} --reason-code \
         cessation-of-operation --reason REASON`"
    )
}
