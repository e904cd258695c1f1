//! The table of remote calls. One line gives a provider method its message, and generates the node's side and the worker's side.
//! The names and shapes of the messages are those that released workers understand.

use std::collections::{BTreeMap, BTreeSet};

use async_trait::async_trait;
use model::{
    features::{
        misuse::TargetSession,
        usage::{AccessRight, GateEvidence, ObservedUsage},
    },
    resource::{credential::Strategy, permissions::LeasePermissions},
    time::Time,
};
use provider_sdk::{
    AccountControl, ClosedSessions, Fault, Inspector, InstallRequest, IssueRequest, IssuedKey, KeyInfo,
    KeyIssuer, KeyRights, Login, LoginActivity, Material, PartialRead, PreflightIssue, Probe, Provider,
    Requirements, RetireRequest, RightsByName, TargetPlace, TemporaryUser, TemporaryUsers, Topology,
    Verification,
    access_report::{AccessQuery, AccessReport},
};
use serde::{Deserialize, Serialize};

use super::{
    Payload,
    call::write,
    provider::RemoteProvider,
    wire::{
        Argument as _, FromView, Plain, Response, SentInstall, SentIssue, SentLogin, SentLogins,
        SentRequirements, SentRetire, SentTemporary,
    },
};

/// Whether a call changes the target. Such a call is not retried on another worker while the first may still be running
/// it.
#[derive(PartialEq, Eq)]
enum Access {
    Reads,
    Changes,
}

/// A line is `Access method: Message(argument: Type as SentType, ..) -> Response;`. With braces, the arguments are sent by name.
/// `via` names the accessor of [`Provider`] that returns the trait object, and `with` has the methods that run on the node.
macro_rules! operations {
    ($(
        impl $trait:ident via $select:expr => {$(
            $access:ident $method:ident: $message:ident
                $(($($positional:ident: $positional_type:ty as $positional_sent:ty),*))?
                $({$($named:ident: $named_type:ty as $named_sent:ty),*})?
                -> $response:ty;
        )*} $(with {$($local:tt)*})?
    )*) => {
        #[derive(Serialize, Deserialize)]
        pub(super) enum Operation {$($(
            $message $(($($positional_sent),*))? $({$($named: $named_sent),*})?,
        )*)*}

        impl Operation {
            pub(super) fn changes(&self) -> bool {
                match self {$($(Self::$message { .. } => Access::$access == Access::Changes,)*)*}
            }

            pub(super) fn secrets(&self) -> Vec<&Material> {
                let mut secrets = Vec::new();
                match self {$($(
                    Self::$message $(($($positional),*))? $({$($named),*})? => {
                        $($(secrets.extend($positional.secrets());)*)?
                        $($(secrets.extend($named.secrets());)*)?
                    }
                )*)*}
                secrets
            }

            pub(super) async fn run(self, provider: &(dyn Provider + 'static)) -> Payload {
                match self {$($(
                    Self::$message $(($($positional),*))? $({$($named),*})? => {
                        let response = $select(provider).$method(
                            $($(FromView::from_view(&$positional.view())),*)?
                            $($(FromView::from_view(&$named.view())),*)?
                        ).await;
                        write(&response.into_sent())
                    }
                )*)*}
            }
        }

        $(
            #[deny(clippy::missing_trait_methods, reason = "a default would respond in the place of the target")]
            #[async_trait]
            impl $trait for RemoteProvider {
                $(
                    async fn $method(
                        &self, $($($positional: $positional_type),*)? $($($named: $named_type),*)?
                    ) -> $response {
                        let operation = Operation::$message
                            $(($($positional.into()),*))? $({$($named: $named.into()),*})?;
                        Response::from_sent(self.call(operation).await)
                    }
                )*
                $($($local)*)?
            }
        )*
    };
}

operations! {
    impl Provider via std::convert::identity => {
        Reads check: Check(requirements: Requirements<'_> as SentRequirements) -> Result<Vec<PreflightIssue>, Fault>;
        Reads preflight: Preflight(requirements: Requirements<'_> as SentRequirements) -> Result<(), Fault>;
        Changes install: Install(request: &InstallRequest<'_> as SentInstall) -> Result<String, Fault>;
        Reads probe: Probe(login: &Login as SentLogin) -> Probe;
        Reads verify: Verify(login: &Login as SentLogin) -> Result<Verification, Fault>;
        Changes retire: Retire(request: &RetireRequest<'_> as SentRetire) -> Result<String, Fault>;
        Changes sever: Sever(request: &RetireRequest<'_> as SentRetire) -> Result<ClosedSessions, Fault>;
    } with {
        fn accounts(&self) -> &dyn AccountControl { self }
        fn inspector(&self) -> &dyn Inspector { self }
        fn issuer(&self) -> &dyn KeyIssuer { self }
        fn temporary_users(&self) -> &dyn TemporaryUsers { self }
        fn topology(&self) -> Option<&dyn Topology> { Some(self) }
    }

    impl Topology via std::convert::identity => {
        Reads places: Places -> Result<Vec<TargetPlace>, Fault>;
        Reads probe_everywhere: ProbeEverywhere(login: &Login as SentLogin) -> Vec<(String, Probe)>;
        Reads probe_for_consumers: ProbeForConsumers(login: &Login as SentLogin) -> Option<(String, Probe)>;
        Changes sever_at: SeverAt { ending: &RetireRequest<'_> as SentRetire, places: &[String] as Vec<String> }
            -> Result<ClosedSessions, Fault>;
    }

    impl KeyIssuer via Provider::issuer => {
        Changes issue_key: Issue(request: &IssueRequest<'_> as SentIssue) -> Result<IssuedKey, Fault>;
        Reads list_keys: Issued { account: &str as String } -> Result<Vec<KeyInfo>, Fault>;
        Reads identify_key: IdentifyKey { account: &str as String, login: &Login as SentLogin } -> Result<Option<KeyInfo>, Fault>;
        Reads find_marked_keys: FindMarkedKeys { account: &str as String, idempotency_key: &str as String }
            -> Result<Option<BTreeSet<String>>, Fault>;
        Reads list_active_keys: ActiveKeys { account: &str as String } -> Result<Option<BTreeSet<String>>, Fault>;
        Reads list_key_usage: KeyUsage { account: &str as String } -> Result<Option<Vec<KeyInfo>>, Fault>;
    } with {
        fn removal_command(&self, account: &str, principal: &str) -> Option<String> {
            self.local_provider()?.issuer().removal_command(account, principal)
        }
    }

    impl TemporaryUsers via Provider::temporary_users => {
        Changes install_user: InstallTemporary(user: &TemporaryUser as SentTemporary) -> Result<String, Fault>;
        Changes remove_user: Remove { principal: &str as String, role: &str as String } -> Result<String, Fault>;
        Reads list_users: ListTemporary -> Result<Option<Vec<String>>, Fault>;
        Reads check_permissions: CheckPermissions(permissions: &LeasePermissions as Plain<LeasePermissions>)
            -> Result<Vec<PreflightIssue>, Fault>;
        Reads report_access: ReportAccess(query: &AccessQuery as Plain<AccessQuery>) -> Result<Option<AccessReport>, Fault>;
        Reads right_to_all_data: RightToAllData(role: &str as String) -> Result<Option<String>, Fault>;
    }

    impl AccountControl via Provider::accounts => {
        Changes close_user: CloseUser(placeholder: &Login as SentLogin) -> Result<String, Fault>;
        Changes retire_many: RetireMany(logins: &[Login] as SentLogins) -> Result<BTreeMap<String, String>, Fault>;
        Changes sever_many: SeverMany(users: &BTreeSet<String> as Plain<BTreeSet<String>>) -> Result<BTreeMap<String, u64>, Fault>;
        Reads clear_failures: ClearFailures(survivor: &Login as SentLogin) -> ();
    }

    impl Inspector via Provider::inspector => {
        Reads list_logins: ListLogins -> Result<Vec<String>, Fault>;
        Reads list_user_databases: UserDatabases -> Result<Vec<(String, String)>, Fault>;
        Reads list_sessions: Sessions -> Result<Option<Vec<TargetSession>>, Fault>;
        Reads survey_sessions: SurveySessions -> Result<Option<PartialRead<Vec<TargetSession>>>, Fault>;
        Reads survey_users: SurveyUsers(names: &BTreeSet<String> as Plain<BTreeSet<String>>)
            -> Result<Option<PartialRead<(Vec<String>, RightsByName)>>, Fault>;
        Reads hidden_sessions: Unseen -> Result<Option<String>, Fault>;
        Reads list_rights: Rights(names: &BTreeSet<String> as Plain<BTreeSet<String>>) -> Result<RightsByName, Fault>;
        Reads describe_rights: DescribeRights(login: &Login as SentLogin) -> Result<Option<KeyRights>, Fault>;
        Reads find_lost_rights: LostRights { strategy: &Strategy as Plain<Strategy>, old: &Login as SentLogin, new: &Login as SentLogin }
            -> Result<Vec<String>, Fault>;
        Reads test_access: TestAccess(account: &str as String) -> Result<bool, Fault>;
        Reads access_expiry: AccessExpiry -> Result<Option<Time>, Fault>;
        Reads granted_rights: Granted(principal: &str as String) -> Result<BTreeSet<AccessRight>, Fault>;
        Reads access_stats: Used(principal: &str as String) -> Result<ObservedUsage, Fault>;
        Reads access_stats_with_gate: UsedThroughGate(principal: &str as String, gate: &GateEvidence as Plain<GateEvidence>)
            -> Result<ObservedUsage, Fault>;
        Reads logins_since: Usage { login: &Login as SentLogin, since: Time as Time } -> Result<LoginActivity, Fault>;
        Reads find_first_use: FirstUse { login: &Login as SentLogin, since: Time as Time } -> Result<LoginActivity, Fault>;
        Reads enabled_users: EnabledUsers(users: &BTreeSet<String> as Plain<BTreeSet<String>>)
            -> Result<Option<BTreeSet<String>>, Fault>;
    }
}

#[cfg(test)]
mod tests {
    use serde_json::{Value, json};

    use super::Operation;
    use crate::remote::wire::{SentIssuedKey, SentLogin};

    /// One message of each shape. All but those for many logins are from release 0.3.
    #[test]
    fn released_messages_keep_their_format_and_list_their_secrets() {
        let login = json!({ "principal": "app", "material": { "password": "p" } });
        let retire = json!({ "login": login, "survivor": login });
        let requirements = json!({ "strategy": null, "roles": ["r"], "current": login, "lifetime": 5, "is_own_login": true });
        let install = json!({ "login": login, "current": login, "needed_until": 7, "is_urgent": true, "overlaps": false });
        for (message, changes, secrets) in [
            (json!("Places"), false, 0),
            (json!({ "Check": requirements }), false, 1),
            (json!({ "Rights": ["a", "b"] }), false, 0),
            (json!({ "Used": "app" }), false, 0),
            (json!({ "Probe": login }), false, 1),
            (json!({ "Usage": { "login": login, "since": 7 } }), false, 1),
            (json!({ "Install": install }), true, 2),
            (json!({ "Issue": { "account": "a", "key": "k" } }), true, 0),
            (json!({ "Issued": { "account": "a" } }), false, 0),
            (json!({ "Retire": retire }), true, 2),
            (json!({ "RetireMany": [login, login, login] }), true, 3),
            (json!({ "SeverMany": ["a", "b"] }), true, 0),
            (json!({ "SeverAt": { "ending": retire, "places": ["db:1"] } }), true, 2),
            (
                json!({ "InstallTemporary": { "login": login, "role": "r", "may": null, "valid_until": 7 } }),
                true,
                1,
            ),
            (json!({ "Remove": { "principal": "u", "role": "r" } }), true, 0),
        ] {
            let operation: Operation = serde_json::from_value(message.clone()).unwrap();
            assert_eq!((operation.changes(), operation.secrets().len()), (changes, secrets), "{message}");
            let written: Value = serde_json::to_value(&operation).unwrap();
            assert_eq!(written, message);
        }
    }

    #[test]
    fn issuing_only_adds_fields_to_the_released_messages() {
        let login = json!({ "principal": "key-1", "material": { "password": "p" } });
        let issue = json!({ "Issue": { "account": "a", "key": "k", "current": login, "lifetime": 5, "needed_until": 7 } });
        let operation: Operation = serde_json::from_value(issue.clone()).unwrap();
        assert_eq!((operation.secrets().len(), serde_json::to_value(&operation).unwrap()), (1, issue));

        let issued: SentIssuedKey = serde_json::from_value(login.clone()).unwrap();
        let released: SentLogin = serde_json::from_value(serde_json::to_value(issued).unwrap()).unwrap();
        assert_eq!(serde_json::to_value(released).unwrap(), login);
    }
}
