//! The operations that only some targets have. A provider implements the traits that apply to it, and returns itself
//! from the matching method of [`Provider`].

use std::collections::{BTreeMap, BTreeSet};

use async_trait::async_trait;
use types::{
    observation::TargetSession,
    permissions::LeasePermissions,
    strategy::Strategy,
    time::Time,
    usage::{AccessRight, GateEvidence, ObservedUsage},
};

use super::{
    ClosedSessions, LoginActivity, Probe, Provider, RetireRequest, RightsByName, TargetPlace, TemporaryUser,
    unknown_password_fault,
};
use crate::{
    Fault, IssueRequest, IssuedKey, KeyInfo, KeyRights, Login, PartialRead, PreflightIssue,
    access_report::{AccessQuery, AccessReport},
};

/// A target that creates the secrets itself, such as access keys.
#[async_trait]
pub trait KeyIssuer: Send + Sync {
    async fn issue_key(&self, request: &IssueRequest<'_>) -> Result<IssuedKey, Fault>;

    /// Lists the keys that `account` has. The list may be empty at a target that replaces values in place.
    async fn list_keys(&self, account: &str) -> Result<Vec<KeyInfo>, Fault>;

    /// Finds the key that has the value of `login`, if the target can. The principal is the key's id if known, or else `account`.
    async fn identify_key(&self, _account: &str, _login: &Login) -> Result<Option<KeyInfo>, Fault> {
        Ok(None)
    }

    /// Lists the keys with the name or mark that `issue_key` gives for this idempotency key. `None` if the target stores
    /// no such mark, so that a person has to delete the key of a lost response.
    async fn find_marked_keys(
        &self,
        _account: &str,
        _idempotency_key: &str,
    ) -> Result<Option<BTreeSet<String>>, Fault> {
        Ok(None)
    }

    /// Lists every working key of `account`, if `list_keys` can leave out an adopted one and the target shows it.
    async fn list_active_keys(&self, _account: &str) -> Result<Option<BTreeSet<String>>, Fault> {
        Ok(None)
    }

    /// Lists keys with their last use, including those that `list_keys` filters out. `None` if the target's list does not
    /// show use.
    async fn list_key_usage(&self, _account: &str) -> Result<Option<Vec<KeyInfo>>, Fault> {
        Ok(None)
    }

    /// The command that removes a key of `account` by hand, if there is one.
    fn removal_command(&self, _account: &str, _principal: &str) -> Option<String> {
        None
    }
}

/// A target with users that expire, for leases and break-glass grants.
#[async_trait]
pub trait TemporaryUsers: Send + Sync {
    /// Creates the user, or changes an existing one to match the description.
    async fn install_user(&self, temporary: &TemporaryUser) -> Result<String, Fault>;

    /// Removes the user. Objects that it owns are reassigned to `role`. A permanent fault means that the user has to stay,
    /// and says what a person can do about that.
    async fn remove_user(&self, principal: &str, role: &str) -> Result<String, Fault>;

    /// Lists the temporary users at a target that has no [`Inspector::list_logins`]. Returns `None` if it cannot.
    async fn list_users(&self) -> Result<Option<Vec<String>>, Fault> {
        Ok(None)
    }

    /// Reports what a temporary member of a role can change, or has changed. Changes nothing.
    async fn report_access(&self, _query: &AccessQuery) -> Result<Option<AccessReport>, Fault> {
        Ok(None)
    }

    /// Lists the reasons why a temporary user cannot be given exactly these permissions. Changes nothing.
    async fn check_permissions(&self, _permissions: &LeasePermissions) -> Result<Vec<PreflightIssue>, Fault> {
        Ok(vec![PreflightIssue::refused("this kind of target does not support `may`: set `role` instead")])
    }

    /// Returns the privilege that gives `role` access to all data at the target, if it has one.
    async fn right_to_all_data(&self, _role: &str) -> Result<Option<String>, Fault> {
        Ok(None)
    }
}

/// Reads a target's users, sessions and privileges, without changing anything. The default of each method reports
/// that the information is not available.
#[async_trait]
pub trait Inspector: Send + Sync {
    /// Lists the users that may log in, except the administrative user and the target's built-in users.
    async fn list_logins(&self) -> Result<Vec<String>, Fault> {
        Err(Fault::permanent("this kind of target cannot list its users"))
    }

    /// Lists pairs of a user and a database that it uses. A user's most likely database comes first.
    async fn list_user_databases(&self) -> Result<Vec<(String, String)>, Fault> {
        Ok(Vec::new())
    }

    /// Lists the open sessions at every server. Fails if one does not respond, or hides them from the administrative
    /// user.
    async fn list_sessions(&self) -> Result<Option<Vec<TargetSession>>, Fault> {
        self.survey_sessions().await?.map(PartialRead::into_complete).transpose()
    }

    /// Lists the open sessions at the servers that respond. A kind with one server only needs `list_sessions`.
    async fn survey_sessions(&self) -> Result<Option<PartialRead<Vec<TargetSession>>>, Fault> {
        Ok(None)
    }

    /// Combines `list_logins` and `list_rights` at the servers that respond, if each server has its own users.
    async fn survey_users(
        &self,
        _names: &BTreeSet<String>,
    ) -> Result<Option<PartialRead<(Vec<String>, RightsByName)>>, Fault> {
        Ok(None)
    }

    /// Describes where sessions may exist that [`Provider::sever`] cannot see.
    async fn hidden_sessions(&self) -> Result<Option<String>, Fault> {
        Ok(None)
    }

    /// Returns the privileges of these users and roles. Names that do not exist are left out.
    async fn list_rights(&self, _names: &BTreeSet<String>) -> Result<RightsByName, Fault> {
        Ok(RightsByName::new())
    }

    /// Describes what a value may do, if that is a property of the value. Returns `None` if the target does not have it.
    async fn describe_rights(&self, _login: &Login) -> Result<Option<KeyRights>, Fault> {
        Ok(None)
    }

    /// Describes what `old` may do and `new` may not, while both are enabled. This is for kinds whose rights belong to
    /// alternating users, or differ from place to place. It does not log in with either value.
    async fn find_lost_rights(
        &self,
        _strategy: &Strategy,
        _old: &Login,
        _new: &Login,
    ) -> Result<Vec<String>, Fault> {
        Ok(Vec::new())
    }

    /// Sends a cheap request with the administrative login, and returns `false` if the target has no such request.
    /// `account` is that of a credential, or empty. This is not called for a kind that lists sessions.
    async fn test_access(&self, _account: &str) -> Result<bool, Fault> {
        Ok(false)
    }

    /// When the administrative secret expires, if the target reports that.
    async fn access_expiry(&self) -> Result<Option<Time>, Fault> {
        Ok(None)
    }

    /// Returns the data that a user may read and write, including through its roles and default privileges.
    async fn granted_rights(&self, _principal: &str) -> Result<BTreeSet<AccessRight>, Fault> {
        Ok(BTreeSet::new())
    }

    /// Returns the data that a user has accessed, summed over all places. For a temporary user, this is called after
    /// its sessions were closed and before it is removed.
    async fn access_stats(&self, _principal: &str) -> Result<ObservedUsage, Fault> {
        Ok(ObservedUsage::unmeasured("this kind of target does not report what a login did"))
    }

    /// Like `access_stats`, for a temporary user whose password only a gate had. Adds what the gate has recorded.
    async fn access_stats_with_gate(
        &self,
        principal: &str,
        _gate: &GateEvidence,
    ) -> Result<ObservedUsage, Fault> {
        self.access_stats(principal).await
    }

    /// Returns the clients that have opened a session or run a statement with a login since `since`. If sessions are
    /// short-lived, it watches the target for about a second.
    async fn logins_since(&self, _login: &Login, _since: Time) -> Result<LoginActivity, Fault> {
        Ok(LoginActivity::Unsupported)
    }

    /// Like `logins_since`, but watches closely enough to see a session of a few milliseconds. It returns at the first
    /// sighting.
    async fn find_first_use(&self, login: &Login, since: Time) -> Result<LoginActivity, Fault> {
        self.logins_since(login, since).await
    }

    /// Returns those of `users` that are not disabled in the way that [`Provider::retire`] disables them. Returns `None`
    /// if the target cannot show that. If a server cannot be read, it fails unless another one has an enabled user.
    async fn enabled_users(&self, _users: &BTreeSet<String>) -> Result<Option<BTreeSet<String>>, Fault> {
        Ok(None)
    }
}

/// Operations on a whole account rather than on one of its secrets.
#[async_trait]
pub trait AccountControl: Send + Sync {
    /// Revokes every password of a user, although none is known. `stand_in` has the user's name and a random password.
    async fn close_user(&self, stand_in: &Login) -> Result<String, Fault>;

    /// Does what [`Provider::retire`] does without a survivor, for many logins at once. Returns a note for each user that is
    /// done. A user that causes any trouble is left out, so that it delays no other, and is then retired on its own.
    async fn retire_many(&self, _logins: &[Login]) -> Result<BTreeMap<String, String>, Fault> {
        Ok(BTreeMap::new())
    }

    /// Does what [`Provider::sever`] does without a survivor, for many users at once. Returns the number of closed sessions
    /// for each user that is done at every place, and leaves the others out.
    async fn sever_many(&self, _users: &BTreeSet<String>) -> Result<BTreeMap<String, u64>, Fault> {
        Ok(BTreeMap::new())
    }

    /// Logs in successfully after deliberate failures, to reset the target's lockout counter.
    async fn clear_failures(&self, _survivor: &Login) {}
}

/// A target that consists of several places, such as a primary, its replicas and a pooler.
#[async_trait]
pub trait Topology: Provider {
    /// Discovers the places by querying the target. Unreachable places are included.
    async fn places(&self) -> Result<Vec<TargetPlace>, Fault>;

    /// Attempts a login at each place, and returns the results by place. They may differ for a while after a change.
    /// The target's own server comes first. Each gap, such as servers that cannot be listed, follows as a
    /// [`Probe::Untestable`], whose place name is only for display.
    async fn probe_everywhere(&self, login: &Login) -> Vec<(String, Probe)>;

    /// Attempts a login at the address that consumers use. Returns `None` if [`Provider::probe`] uses the same address.
    /// The name of the place is empty if the address could not be determined.
    async fn probe_for_consumers(&self, _login: &Login) -> Option<(String, Probe)> {
        None
    }

    /// Like [`Provider::sever`], but only at the named places. At the others, the user may already have sessions with
    /// its next password.
    async fn sever_at(
        &self,
        request: &RetireRequest<'_>,
        _places: &[String],
    ) -> Result<ClosedSessions, Fault> {
        self.sever(request).await
    }
}

/// Stands in for an optional trait that a provider does not implement.
pub(super) struct Unsupported;

impl Inspector for Unsupported {}

#[async_trait]
impl KeyIssuer for Unsupported {
    async fn issue_key(&self, _: &IssueRequest<'_>) -> Result<IssuedKey, Fault> {
        Err(Fault::permanent("this kind of target does not issue keys"))
    }

    async fn list_keys(&self, _: &str) -> Result<Vec<KeyInfo>, Fault> {
        Err(Fault::permanent("this kind of target does not issue keys"))
    }
}

#[async_trait]
impl TemporaryUsers for Unsupported {
    async fn install_user(&self, _: &TemporaryUser) -> Result<String, Fault> {
        Err(Fault::permanent("this kind of target has no temporary users"))
    }

    async fn remove_user(&self, _: &str, _: &str) -> Result<String, Fault> {
        Err(Fault::permanent("this kind of target has no temporary users"))
    }
}

#[async_trait]
impl AccountControl for Unsupported {
    async fn close_user(&self, _: &Login) -> Result<String, Fault> {
        Err(unknown_password_fault())
    }
}
