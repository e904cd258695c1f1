//! The `signing-key` target: random secrets and key pairs that exist only in Revolve and its consumers.

mod key;
mod pair;
mod ring;
mod verifiers;

use aws_lc_rs::rsa::KeySize;
use provider_sdk::{
    Capabilities, Fault, KindDocs, Material, NodeSettings, Password, Provider, RightsComparison,
    TargetAddress, Tested, ValueOrigin,
    key_ring::{CHECK_URL_PREFIX, InvalidValueError, KeyRing, RenderedRing},
    params::{KindDescription, Param, ParamError, ParamType, Params},
    secret::PASSWORD,
    target::{StrategyError, TargetKind, invalid_target_fault},
};
use secrecy::{ExposeSecret as _, SecretString};
use types::{
    strategy::Strategy,
    target::{ProviderProfile, SecretPolicy, Target},
};

pub use crate::pair::EncodedPair;
use crate::{
    key::{Algorithm, Scheme},
    pair::KeyPair,
    verifiers::Verifiers,
};

/// HS512 needs a key as long as its hash (RFC 7518, section 3.2).
const MIN_SECRET_CHARS: u16 = 64;
/// The length of the hash of HS256. A shorter imported secret is reported as weak.
const MIN_IMPORTED_BYTES: usize = 32;

static DESCRIPTION: KindDescription = KindDescription {
    name: "signing-key",
    about: "random secrets and key pairs that sign sessions, tokens and webhooks; needs no server",
    params: &[
        Param::default(
            "algorithm",
            ParamType::OneOf(Algorithm::NAMES),
            "random",
            "the algorithm of new keys",
        ),
        Param::default(
            "rsa_bits",
            ParamType::OneOf(&["2048", "3072", "4096"]),
            "2048",
            "the size of new RSA keys",
        ),
        Param::optional(
            "imported_kid",
            ParamType::Text,
            "the key id that tokens of an imported key already have",
        ),
    ],
    access: &[],
    accepts_unlisted: false,
};

pub struct SigningKey;

impl TargetKind for SigningKey {
    fn description(&self) -> &'static KindDescription {
        &DESCRIPTION
    }

    fn rights_comparison(&self) -> RightsComparison {
        RightsComparison::Equal
    }

    fn remaining_access(&self) -> Option<&'static str> {
        Some("a verifier that has cached the JWKS may accept the key until `jwksMaxAge` has passed")
    }

    fn documentation(&self) -> KindDocs {
        KindDocs {
            account: "only a label; it defaults to the credential's name",
            rights: &[],
            notes: &["Revolve proves that an old key is refused only at verifiers that have a check URL."],
            tested: Some(Tested::server("services built with PyJWT, jose and Django")),
        }
    }

    fn check(&self, target: &Target) -> Result<(), ParamError> {
        if !target.break_glass_roles.is_empty() {
            return Err(ParamError::invalid(
                "breakGlassRoles",
                "a signing key has no users to grant or lease",
            ));
        }
        if target.secrets.alphabet.characters().contains(',') {
            let reason = "it includes the comma, which separates the keys of a ring; use another alphabet";
            return Err(ParamError::invalid("secrets.alphabet", reason));
        }
        // Only consumers may set check URLs. This rejects them in the target, where `KeySettings::read` would skip them.
        Params::read(&target.params, &DESCRIPTION)?;
        KeySettings::read(target).map(drop)
    }

    fn check_strategy(&self, _: &Target, strategy: &Strategy) -> Result<(), StrategyError> {
        if matches!(strategy, Strategy::Overlapping { .. }) {
            return Ok(());
        }
        Err(StrategyError::NeedsOverlapping { reason: "verifiers trust several keys at a time" })
    }

    fn profile(&self) -> ProviderProfile {
        ProviderProfile { has_key_ring: true, ..ProviderProfile::default() }
    }

    fn capabilities(&self, _: &Target) -> Capabilities {
        Capabilities { origin: ValueOrigin::Generated, distinguishes_sessions: true, expires_users: false }
    }

    fn pending_change(&self, old: &Target, new: &Target) -> Option<String> {
        let is_changed = |name: &str| old.params.get(name) != new.params.get(name);
        let notes = [
            (
                is_changed("algorithm") || is_changed("rsa_bits"),
                "the keys in use keep their algorithm and size until the next rotation",
            ),
            (
                is_changed("imported_kid") && new.params.contains_key("imported_kid"),
                "`imported_kid` applies only to the next import, and keys that were imported before keep their ids",
            ),
        ];
        let notes: Vec<_> = notes.into_iter().filter_map(|(applies, note)| applies.then_some(note)).collect();
        (!notes.is_empty()).then(|| notes.join("; "))
    }

    fn generate_value(&self, target: &Target) -> Result<Option<Material>, Fault> {
        let KeySettings { algorithm, rsa_size, .. } =
            KeySettings::read(target).map_err(|error| invalid_target_fault(target, &error))?;
        let Scheme::Pair(scheme) = algorithm.scheme else {
            let policy =
                SecretPolicy { length: target.secrets.length.max(MIN_SECRET_CHARS), ..target.secrets };
            return Ok(Some(key::store_secret(algorithm, Password::generate(&policy).into(), None)));
        };
        KeyPair::generate(scheme, rsa_size)
            .and_then(|pair| key::store_pair(algorithm, &pair, None))
            .map(Some)
            .map_err(|_| Fault::retryable(format!("failed to generate a key for {}", algorithm.name)))
    }

    fn import_value(&self, target: &Target, text: &SecretString) -> Result<Material, InvalidValueError> {
        let settings = KeySettings::read(target).map_err(InvalidValueError::new)?;
        key::import(settings.algorithm, text.expose_secret(), settings.imported_kid)
    }

    fn weakness(&self, value: &Material) -> Option<String> {
        (key::is_shared(value) && value.get(PASSWORD).len() < MIN_IMPORTED_BYTES).then(|| {
            format!("it has fewer than {MIN_IMPORTED_BYTES} bytes, so anyone with a signed token can try to guess it")
        })
    }

    fn render_ring(&self, ring: &KeyRing, is_signer: bool) -> Result<RenderedRing, Fault> {
        Ok(ring::render(ring, is_signer))
    }

    fn address(&self, _: &Target) -> Result<TargetAddress, ParamError> {
        Ok(TargetAddress { engine: DESCRIPTION.name.to_owned(), ..TargetAddress::default() })
    }

    fn connect(&self, target: &Target, _: Material, node: &NodeSettings) -> Result<Box<dyn Provider>, Fault> {
        let settings = KeySettings::read(target).map_err(|error| invalid_target_fault(target, &error))?;
        Ok(Box::new(Verifiers::new(target, settings.algorithm, node)))
    }
}

struct KeySettings {
    algorithm: Algorithm,
    rsa_size: KeySize,
    imported_kid: Option<String>,
}

impl KeySettings {
    fn read(target: &Target) -> Result<Self, ParamError> {
        let mut declared = target.params.clone();
        declared.retain(|name, _| !name.starts_with(CHECK_URL_PREFIX));
        let params = Params::read(&declared, &DESCRIPTION)?;
        Ok(Self {
            algorithm: params
                .choice("algorithm")?
                .and_then(Algorithm::find)
                .ok_or(ParamError::Missing("algorithm"))?,
            rsa_size: match params.choice("rsa_bits")? {
                Some("4096") => KeySize::Rsa4096,
                Some("3072") => KeySize::Rsa3072,
                _ => KeySize::Rsa2048,
            },
            imported_kid: params.text("imported_kid")?.map(str::to_owned),
        })
    }
}
