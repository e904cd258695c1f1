//! Credentials and their versions.

use std::collections::BTreeMap;

use model::{
    State,
    command::{Command, PutCredential, RemoveCredential},
    ledger::LoginCheck,
    name::CredentialName,
    process::attempt::{Liveness, PlaceStatus},
    refusal::Code,
    resource::{
        credential::{
            CompensatingControls, ConsumerAddress, Credential, CredentialSettings, LeakAction, RuleException,
            SecretPlacement, Strategy, Version, VersionState,
        },
        target::Target,
    },
    table::Table,
    time::Time,
};

use crate::{
    Date, FieldError, FromRow, SecretRef, Span, Summary, Timestamp, Tone,
    conversion::{conversions, read, read_or, sealed_later, write, write_unless},
    credential_health::CredentialHealth,
    field::document,
    key_ring::KeyRingSpec,
    kind::ResourceMessage,
    names::names,
    or_zero, renamed, scalar,
};
use api::v1;

/// How many of the newest versions are shown with a credential. Older versions are shown only if they are live.
const VERSIONS_SHOWN: usize = 20;

document! {
    /// What an identity authenticates with at a target
    struct CredentialSpec declares v1::Credential {
        /// The identity it belongs to
        identity: String,
        /// The target that accepts it
        target: String,
        /// How old and new versions overlap
        #[serde(default = "single_user")]
        #[schemars(extend("enum" = Strategy::NAMES))]
        strategy: String,
        /// One user, or two for `alternating-users`. Omit this and `strategy` for a signing key, certificate or trust bundle
        #[serde(default)]
        usernames: Vec<String>,
        /// The database that its consumers use; the target's by default
        #[serde(default, skip_serializing_if = "String::is_empty")]
        database: String,
        /// The host that consumers connect to, such as a pooler; the target's by default. Only an admin may set this
        #[serde(default, skip_serializing_if = "String::is_empty")]
        consumer_host: String,
        /// The port that consumers connect to; the target's by default. Only an admin may set this
        #[serde(default, skip_serializing_if = "Option::is_none", deserialize_with = "scalar::nonzero_option")]
        #[schemars(range(min = 1, max = 65535))]
        consumer_port: Option<u32>,
        /// Additional stores; the `builtin` store always has every credential
        #[serde(default)]
        stores: Vec<PlacementSpec>,
        /// The workloads that use it; the identity's workload by default. More than one requires `shared`
        #[serde(default, skip_serializing_if = "Vec::is_empty")]
        workloads: Vec<String>,
        /// The exception that lets several workloads share the credential
        #[serde(default, skip_serializing_if = "Option::is_none")]
        shared: Option<SharedExceptionSpec>,
        /// The exception that lets the credential go without a rotation schedule
        #[serde(default, skip_serializing_if = "Option::is_none")]
        rotation_exception formerly unrotated: Option<SharedExceptionSpec> = unrotated,
        /// Controls that compensate for the missing rotation; requires `rotationException`
        #[serde(default, skip_serializing_if = "Option::is_none")]
        compensating_controls: Option<CompensatingControlsSpec>,
        /// Makes this Revolve's own login for `target/NAME`, or for one `access` field of a store as `store/NAME#FIELD`
        #[serde(default, skip_serializing_if = "String::is_empty")]
        access_for: String,
        /// The response when a scanner reports one of its values; `alert` by default
        #[serde(default, skip_serializing_if = "String::is_empty", deserialize_with = "scalar::nonempty")]
        #[schemars(extend("enum" = LeakAction::ALL.map(LeakAction::as_str)))]
        on_leak: String,
        /// How long `replace-first` lets a leaked version work at most; `5m` by default
        #[serde(default, skip_serializing_if = "Option::is_none", deserialize_with = "scalar::nonzero_option")]
        leak_deadline: Option<Span> = leak_deadline_ms,
        /// The settings of a signing key or trust bundle
        #[serde(default, skip_serializing_if = "Option::is_none")]
        key_ring: Option<KeyRingSpec>,
        /// For a certificate: the trust bundle that holds its authority. A rotation of the bundle replaces the certificate
        #[serde(default, skip_serializing_if = "String::is_empty")]
        issued_by: String,
        /// The value currently in use, adopted as version 1 of a new credential. It is refused if a test login fails
        #[serde(default, skip_serializing)]
        adopt_password: Option<SecretRef>,
    }
}

document! {
    /// Where a credential is written in a store
    struct PlacementSpec declares v1::Placement {
        store: String,
        #[serde(default, skip_serializing_if = "String::is_empty")]
        path: String,
        /// Additional keys to write into the secret. Each value is a field name, as in `DB_PASSWORD: password`, or a
        /// template with `{{field}}` or `{{field|url}}`. With `in-place` for every key, the secret keeps its shape, and only
        /// the login that those keys hold is replaced
        #[serde(default, skip_serializing_if = "BTreeMap::is_empty")]
        keys: BTreeMap<String, String>,
    }
}

document! {
    /// An exception with an owner, a reason and an expiry date
    struct SharedExceptionSpec declares v1::SharedException {
        owner: String,
        reason: String,
        #[serde(default, skip_serializing_if = "renamed::is_unset")]
        expires formerly ends: Date = ends_ms,
    }
}

document! {
    /// Controls that limit the risk of a key that is not rotated
    struct CompensatingControlsSpec declares v1::CompensatingControls {
        /// The networks that its sessions may come from, such as `10.2.0.0/16`
        #[serde(default, skip_serializing_if = "Vec::is_empty", deserialize_with = "scalar::nonempty")]
        networks: Vec<String>,
        /// All privileges that its users may have, in the target's syntax, such as `SELECT on public.invoices`
        #[serde(default, skip_serializing_if = "Vec::is_empty", deserialize_with = "scalar::nonempty")]
        privileges: Vec<String>,
        /// Report the first use from each address
        #[serde(default, skip_serializing_if = "std::ops::Not::not")]
        report_use: bool,
        /// A control that Revolve cannot verify, such as an allowlist at the vendor
        #[serde(default, skip_serializing_if = "String::is_empty")]
        unverified: String,
    }
}

document! {
    /// Read-only status
    struct CredentialStatus shows v1::Credential {
        /// `healthy` if everything is known to be well, or else the worst problem
        #[serde(skip_serializing_if = "Option::is_none")]
        #[schemars(extend("enum" = names!(CredentialHealth)))]
        health: Option<String>,
        current_version: u32,
        /// The rotation in progress
        rotation: Option<String>,
        versions: Vec<VersionStatus>,
        /// The consumers that have read the credential and still have access to it
        #[serde(skip_serializing_if = "Vec::is_empty")]
        readers: Vec<String>,
        /// The versions in its key ring, with the current one first
        #[serde(default, skip_serializing_if = "Vec::is_empty")]
        ring: Vec<u32>,
    }
}

document! {
    struct VersionStatus shows v1::Version {
        number: u32,
        #[schemars(extend("enum" = names!(VersionState)))]
        state: String,
        username: String,
        created: Timestamp = created_ms,
        /// When a test login last succeeded
        verified: Timestamp = verified_ms,
        revoked: Timestamp = revoked_ms,
        /// When a test login was refused
        refused: Timestamp = refused_ms,
        /// When the target itself stops accepting it, if the target reports that
        expires: Timestamp = expires_ms,
        /// When the target last saw it in use, if the target reports that
        last_used: Timestamp = last_used_ms,
        /// The result of the test login after a restore
        #[serde(skip_serializing_if = "Option::is_none")]
        look: Option<LoginProbe>,
        /// The result at each endpoint, if the target has several
        #[serde(skip_serializing_if = "Vec::is_empty")]
        places: Vec<AtPlace>,
    }
}

document! {
    /// The state of a version at one endpoint
    struct AtPlace shows v1::AtPlace {
        place: String,
        #[schemars(extend("enum" = names!(PlaceStatus)))]
        found: String,
        note: String,
        /// The code of `note`, such as `PasswordUnknown`
        #[serde(skip_serializing_if = "Option::is_none")]
        note_code: Option<String>,
    }
}

document! {
    /// The result of a test login
    struct LoginProbe shows v1::Look {
        /// `live`, `refused`, `absent`, or `unknown` if the login could not be tested
        #[schemars(extend("enum" = names!(Liveness)))]
        found: String,
        at: Timestamp = at_ms,
        note: String,
    }
}

fn single_user() -> String {
    "single-user".to_owned()
}

conversions! {
    PutCredential / Credential <=> v1::Credential {
        name,
        identity,
        target,
        strategy = (|wire| parse_strategy(&wire.strategy, wire.usernames.clone()), write_strategy),
        stores,
        workloads,
        shared,
        adopt = (sealed_later, |_, _| ()),
        unrotated,
        settings = ..,
    }
}

conversions! {
    CredentialSettings <=> v1::Credential {
        access_for = (
            |wire| read("accessFor", &wire.access_for),
            |row, wire| wire.access_for = write(&row.access_for),
        ),
        controls = compensating_controls,
        address = (read_address, write_address),
        on_leak = (
            |wire| read_or("onLeak", &wire.on_leak, LeakAction::Alert),
            |row, wire| wire.on_leak = write_unless(&row.on_leak, LeakAction::Alert),
        ),
        leak_deadline = leak_deadline_ms,
        key_ring,
        issued_by = (
            |wire| read("issuedBy", &wire.issued_by),
            |row, wire| wire.issued_by = write(&row.issued_by),
        ),
    }
}

conversions! {
    SecretPlacement <=> v1::Placement {
        store,
        path = (read_path, |row, wire| wire.path.clone_from(&row.path)),
        keys = (read_keys, |row, wire| wire.keys.clone_from(&row.keys)),
    }
}

conversions! {
    RuleException <=> v1::SharedException { owner, reason, ends = ends_ms, }
}

conversions! {
    CompensatingControls <=> v1::CompensatingControls { networks, privileges, report_use, unverified, }
}

fn read_address(wire: &v1::Credential) -> Result<Option<Box<ConsumerAddress>>, FieldError> {
    let port = u16::try_from(wire.consumer_port)
        .map_err(|_| FieldError::new("consumerPort", "must be at most 65535").with_code(Code::OutOfRange))?;
    let address = ConsumerAddress { database: wire.database.clone(), host: wire.consumer_host.clone(), port };
    Ok((address != ConsumerAddress::default()).then(|| Box::new(address)))
}

fn write_address(settings: &CredentialSettings, wire: &mut v1::Credential) {
    let ConsumerAddress { database, host, port } = settings.address.as_deref().cloned().unwrap_or_default();
    (wire.database, wire.consumer_host, wire.consumer_port) = (database, host, port.into());
}

fn write_strategy(credential: &Credential, wire: &mut v1::Credential) {
    wire.strategy = credential.strategy.as_str().to_owned();
    wire.usernames = credential.strategy.usernames().into_iter().map(str::to_owned).collect();
}

/// Converts a credential to its message, with its newest versions and all live ones.
#[must_use]
pub fn to_wire(state: &State, credential: &Credential) -> v1::Credential {
    let mut versions: Vec<_> = state
        .versions_of(&credential.name)
        .rev()
        .enumerate()
        .filter(|(newer_count, version)| *newer_count < VERSIONS_SHOWN || version.state.is_live())
        .map(|(_, version)| v1::Version {
            look: login_probe(state, version),
            ..v1::Version::from_row(version)
        })
        .collect();
    versions.reverse();
    let ring = if state.has_key_ring(credential) { state.key_ring(credential) } else { Vec::new() };
    v1::Credential {
        current_version: credential.current.unwrap_or_default(),
        versions,
        rotation: credential.rotation.map(|id| id.to_string()).unwrap_or_default(),
        readers: state.readers_of(credential).into_iter().map(ToString::to_string).collect(),
        ring: ring.iter().map(|version| version.number).collect(),
        ..v1::Credential::from_row(credential)
    }
}

impl FromRow<&Version> for v1::Version {
    fn from_row(row: &Version) -> Self {
        Self {
            number: row.number,
            state: row.state.as_str().to_owned(),
            username: row.principal.clone(),
            created_ms: row.created.0,
            verified_ms: or_zero(row.verified),
            revoked_ms: or_zero(row.revoked),
            refused_ms: or_zero(row.refused),
            expires_ms: or_zero(row.times.expires),
            last_used_ms: or_zero(row.times.last_used),
            look: None,
            places: super::revocation::named_places(row),
        }
    }
}

fn login_probe(state: &State, version: &Version) -> Option<v1::Look> {
    state.login_checks().get(&(version.credential.clone(), version.number)).map(v1::Look::from_row)
}

impl FromRow<&LoginCheck> for v1::Look {
    fn from_row(row: &LoginCheck) -> Self {
        Self { found: row.found.as_str().to_owned(), at_ms: row.at.0, note: row.note.clone() }
    }
}

impl ResourceMessage for v1::Credential {
    type Spec = CredentialSpec;
    type Status = CredentialStatus;
    type Row = Credential;

    const UNKNOWN: Code = Code::UnknownCredential;

    fn table(state: &State) -> &Table<Credential> {
        state.credentials()
    }

    fn of_row(state: &State, row: &Credential, _now: Time) -> Self {
        to_wire(state, row)
    }

    fn removal(name: CredentialName) -> Command {
        RemoveCredential { name }.into()
    }

    fn status(&self) -> Option<CredentialStatus> {
        Some(self.into())
    }

    fn summary(&self) -> Summary {
        let current = self.current_version;
        let (state, tone) = match (self.rotation.as_str(), current) {
            ("", 0) => ("no version now".to_owned(), Tone::Warn),
            ("", _) => (format!("v{current}"), Tone::Good),
            (rotation, _) => (format!("v{current}, {rotation}"), Tone::Warn),
        };
        let about = format!("{} at {}", self.identity, self.target);
        Summary { about, state, tone, credential: Some(self.name.clone()), ..Summary::default() }
    }
}

/// Fills in the strategy and user name of a signing key, certificate or trust bundle, which has no user at a server.
pub fn fill_default_strategy(wire: &mut v1::Credential, target: &Target) {
    let profile = target.profile();
    // A document without a strategy arrives as `single-user`.
    if (profile.has_key_ring || profile.is_certificate)
        && wire.usernames.is_empty()
        && matches!(wire.strategy.as_str(), "" | "single-user" | "overlapping")
    {
        (wire.strategy, wire.usernames) = ("overlapping".to_owned(), vec![wire.name.clone()]);
    }
}

fn parse_strategy(name: &str, usernames: Vec<String>) -> Result<Strategy, FieldError> {
    let count = usernames.len();
    let wrong_count =
        |expected| FieldError::new("usernames", format!("`{name}` takes {expected}, not {count}"));
    let single_username =
        |usernames: Vec<String>| <[String; 1]>::try_from(usernames).map_err(|_| wrong_count("one username"));
    match name {
        "single-user" => single_username(usernames).map(|[username]| Strategy::SingleUser { username }),
        "overlapping" => single_username(usernames).map(|[username]| Strategy::Overlapping { username }),
        "alternating-users" => <[String; 2]>::try_from(usernames)
            .map(|usernames| Strategy::AlternatingUsers { usernames })
            .map_err(|_| wrong_count("two usernames")),
        _ => Err(FieldError::new("strategy", "use one of `single-user`, `alternating-users`, `overlapping`")),
    }
}

fn read_path(wire: &v1::Placement) -> Result<String, FieldError> {
    if wire.path.contains('\n') {
        return Err(FieldError::new("path", "must be a single line"));
    }
    Ok(wire.path.clone())
}

fn read_keys(wire: &v1::Placement) -> Result<BTreeMap<String, String>, FieldError> {
    let is_key =
        |key: &str| !key.is_empty() && key.chars().all(|c| c.is_ascii_alphanumeric() || "_-./".contains(c));
    let in_place_count =
        wire.keys.values().filter(|value| *value == "in-place" || value.starts_with("in-place at ")).count();
    if ![0, wire.keys.len()].contains(&in_place_count) {
        return Err(FieldError::new("keys", "either all keys of a secret are `in-place`, or none"));
    }
    for (key, value) in &wire.keys {
        // An `in-place` key already exists in the secret, so its name may have other characters too.
        let is_existing_key = in_place_count > 0 && !key.contains(|c: char| c == '=' || c.is_control());
        if !is_key(key) && !is_existing_key {
            return Err(FieldError::new(
                "keys",
                "a key must consist of letters, digits, `_`, `-`, `.` and `/`",
            ));
        }
        if value.is_empty() || value.contains('\n') {
            let problem = format!(
                "`{key}` must be a field such as `password`, or a single line that contains `{{{{password}}}}`"
            );
            return Err(FieldError::new("keys", problem));
        }
    }
    Ok(wire.keys.clone())
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::FromRequest as _;

    #[test]
    fn a_strategy_takes_exactly_its_number_of_users() {
        let users = |count: usize| (0..count).map(|n| format!("app{n}")).collect::<Vec<_>>();
        for (name, expected) in [("single-user", 1), ("overlapping", 1), ("alternating-users", 2)] {
            for count in 0..4 {
                let parsed = parse_strategy(name, users(count));
                assert_eq!(parsed.is_ok(), count == expected, "{name} with {count}");
                if let Ok(parsed) = parsed {
                    assert_eq!((parsed.as_str(), parsed.usernames().len()), (name, expected));
                }
            }
        }
        assert!(parse_strategy("whatever", users(1)).is_err());
    }

    #[test]
    fn the_error_for_an_invalid_placement_includes_its_index() {
        let wire = v1::Credential {
            name: "c".into(),
            identity: "i".into(),
            target: "t".into(),
            strategy: "single-user".into(),
            usernames: vec!["app".into()],
            stores: vec![
                v1::Placement { store: "aws".into(), path: "p".into(), ..Default::default() },
                v1::Placement { store: "A W S".into(), path: "p".into(), ..Default::default() },
            ],
            ..Default::default()
        };
        assert_eq!(PutCredential::from_request(wire).unwrap_err().field(), "stores[1].store");
    }
}
