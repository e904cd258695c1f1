//! The SSH provider, which rotates an account's key or password on a list of hosts. Revolve logs in with a key of its own
//! to edit the account's `authorized_keys` or to set its password, and tests a value by logging in with it.

mod account;
mod authorized_keys;
mod connection;
mod key;
mod key_file;
mod password;
mod preflight;
mod provider;
mod script;
mod settings;

use std::collections::{BTreeMap, BTreeSet};

use key::{PRIVATE_KEY, PUBLIC_KEY, SshKey};
use password::{PasswordProvider, check_password};
use provider::SshProvider;
use provider_sdk::{
    Capabilities, Fault, KeyRights, KeyRules, KindDocs, Login, Material, NodeSettings, Provider,
    RightsComparison, TargetAddress, Tested, ValueOrigin,
    key_ring::InvalidValueError,
    params::{KindDescription, ParamError},
    target::{OwnLoginError, StrategyError, TargetKind, invalid_target_fault, password_weakness},
};
use secrecy::{ExposeSecret as _, SecretString};
use settings::{DESCRIPTION, SshSettings, check_user_name};
use types::{
    strategy::Strategy,
    target::{ProviderProfile, Target},
};

pub struct Ssh;

impl TargetKind for Ssh {
    fn description(&self) -> &'static KindDescription {
        &DESCRIPTION
    }

    fn rights_comparison(&self) -> RightsComparison {
        RightsComparison::Described(
            "`key_options`, or for a password the account's groups, shell, sudo rules and sshd restrictions",
        )
    }

    fn remaining_access(&self) -> Option<&'static str> {
        Some("the key or password still works for any other account that has it; remove it there")
    }

    fn documentation(&self) -> KindDocs {
        KindDocs {
            account: "the name of an account that exists on every host",
            rights: &[
                "a shell as the account itself, as root, or as a user that may `sudo` to the account without a password",
                "with `secret: password`, a shell as root, or as a user that may `sudo` to root without a password",
            ],
            notes: &[
                "Connections that are already open stay open after their key or password is removed.",
                "A host that is removed from `hosts` keeps its key or password until the next rotation or revocation.",
            ],
            tested: Some(Tested::server("OpenSSH 9.2")),
        }
    }

    fn check(&self, target: &Target) -> Result<(), ParamError> {
        if !target.break_glass_roles.is_empty() {
            return Err(ParamError::invalid("breakGlassRoles", "an `ssh` target has no temporary users"));
        }
        SshSettings::parse(&target.params).map(drop)
    }

    fn check_access(&self, access: &Material) -> Result<(), ParamError> {
        SshKey::parse(access.get(PRIVATE_KEY))
            .map(drop)
            .map_err(|error| ParamError::invalid(PRIVATE_KEY, error))
    }

    fn check_strategy(&self, target: &Target, strategy: &Strategy) -> Result<(), StrategyError> {
        match (rotates_passwords(target), strategy) {
            (true, Strategy::Overlapping { .. }) => {
                Err(StrategyError::OnePassword { account: "a Unix account" })
            }
            (true, Strategy::AlternatingUsers { usernames: [first, second] }) if first == second => {
                Err(StrategyError::SameUserTwice { noun: "accounts", name: first.clone() })
            }
            (true, _) | (false, Strategy::Overlapping { .. }) => {
                Ok(strategy.usernames().into_iter().try_for_each(check_user_name)?)
            }
            (false, _) => {
                Err(StrategyError::NeedsOverlapping { reason: "an account has several SSH keys at a time" })
            }
        }
    }

    /// Revolve logs in with a key, and keys are rotated only with `overlapping`.
    fn check_own_login(&self, strategy: &Strategy) -> Result<(), OwnLoginError> {
        if matches!(strategy, Strategy::Overlapping { .. }) {
            return Ok(());
        }
        Err(OwnLoginError::NeedsOverlapping {
            product: "an `ssh` target, which logs in with a key and never a password,",
        })
    }

    fn profile(&self) -> ProviderProfile {
        ProviderProfile { is_identified_by_params: true, ..ProviderProfile::default() }
    }

    fn capabilities(&self, _: &Target) -> Capabilities {
        Capabilities { origin: ValueOrigin::Generated, distinguishes_sessions: false, expires_users: false }
    }

    fn key_rules(&self, _: &Target) -> KeyRules {
        KeyRules { has_independent_places: true, has_restrictions_per_key: true, ..KeyRules::default() }
    }

    fn declared_rights(&self, target: &Target) -> Result<KeyRights, Fault> {
        Ok(provider::options_as_rights(&declared_settings(target)?.key_options))
    }

    fn access_destinations(&self, target: &Target) -> BTreeSet<String> {
        let Ok(SshSettings { hosts, login_user, .. }) = declared_settings(target) else {
            return BTreeSet::new();
        };
        hosts.iter().map(|host| format!("{login_user}@{}", host.endpoint).to_lowercase()).collect()
    }

    fn generate_value(&self, target: &Target) -> Result<Option<Material>, Fault> {
        if rotates_passwords(target) {
            return Ok(None);
        }
        let key = SshKey::generate(declared_settings(target)?.algorithm);
        key.and_then(|key| key.to_material()).map(Some).map_err(Fault::permanent)
    }

    fn import_value(&self, target: &Target, text: &SecretString) -> Result<Material, InvalidValueError> {
        if rotates_passwords(target) {
            return check_password(text.expose_secret()).map(|()| text.clone().into());
        }
        SshKey::parse(text.expose_secret()).and_then(|key| key.to_material()).map_err(InvalidValueError::new)
    }

    fn weakness(&self, value: &Material) -> Option<String> {
        if let Some(weakness) = password_weakness(value) {
            return Some(weakness);
        }
        let key = russh::keys::PublicKey::from_openssh(value.get(PUBLIC_KEY)).ok()?;
        let bits = key.key_data().rsa()?.key_size();
        (bits < 2048).then(|| format!("it is an RSA key of only {bits} bits"))
    }

    fn key_name(&self, login: &Login) -> Option<String> {
        Some(SshKey::of_login(login).ok()?.name_at(&login.principal))
    }

    fn public_fields(&self) -> &'static [&'static str] {
        &[PUBLIC_KEY]
    }

    fn connection_fields(&self, target: &Target) -> BTreeMap<String, String> {
        let declared =
            ["hosts", "known_hosts"].into_iter().filter_map(|name| target.params.get_key_value(name));
        declared.map(|(name, value)| (name.clone(), value.clone())).collect()
    }

    fn address(&self, target: &Target) -> Result<TargetAddress, ParamError> {
        let first = settings::parse_hosts(&target.params)?.into_iter().next();
        let (host, port) = first.map(|endpoint| (endpoint.host, endpoint.port)).unzip();
        Ok(TargetAddress { engine: "ssh".to_owned(), host, port, database: None })
    }

    /// By default, sshd starts to drop connections when ten are logging in at once.
    fn max_concurrent_steps(&self, _: &Target) -> usize {
        2
    }

    fn connect(
        &self,
        target: &Target,
        access: Material,
        _: &NodeSettings,
    ) -> Result<Box<dyn Provider>, Fault> {
        let login_key = SshKey::parse(access.get(PRIVATE_KEY))
            .map_err(|error| Fault::wrong_credential(format!("`access.{PRIVATE_KEY}`: {error}")))?;
        let provider = SshProvider { settings: declared_settings(target)?, login_key };
        if rotates_passwords(target) {
            Ok(Box::new(PasswordProvider(provider)))
        } else {
            Ok(Box::new(provider))
        }
    }

    fn keeps_connections_open(&self, _note: &str) -> bool {
        true
    }
}

fn rotates_passwords(target: &Target) -> bool {
    target.params.get("secret").is_some_and(|secret| secret.trim() == "password")
}

fn declared_settings(target: &Target) -> Result<SshSettings, Fault> {
    SshSettings::parse(&target.params).map_err(|error| invalid_target_fault(target, &error))
}
