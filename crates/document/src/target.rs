//! The `Target` resource.

use std::collections::BTreeMap;

use model::{
    State, caps,
    command::{Command, PutTarget, RemoveTarget},
    name::TargetName,
    refusal::Code,
    resource::{
        credential::ManagedSystem,
        target::{Alphabet, SecretPolicy, Target, WithoutApproverPolicy},
    },
    table::Table,
    time::Time,
};

use crate::{
    FieldError, FromRow, SecretRef, Summary,
    conversion::{conversions, sealed_later},
    field::document,
    health::{self, SystemHealth},
    kind::ResourceMessage,
    names::names,
    scalar,
    teams::{self, TargetTeamSpec},
};
use api::v1;

document! {
    /// A system that accepts credentials
    struct TargetSpec declares v1::Target {
        /// The kind of system, such as `postgres`
        provider: String,
        /// Parameters specific to the provider; each provider's guide lists them
        #[serde(default)]
        #[schemars(with = "BTreeMap<String, scalar::Text>")]
        params: BTreeMap<String, String>,
        /// The administrator's password, short for `access: {password: …}`; omit to keep the current one
        #[serde(default, skip_serializing)]
        admin_password: Option<SecretRef>,
        /// The secrets for connecting to it; omit to keep the current ones
        #[serde(default, skip_serializing)]
        access: BTreeMap<String, SecretRef>,
        /// How secrets are generated
        #[serde(default, skip_serializing_if = "Option::is_none")]
        secrets: Option<SecretPolicySpec>,
        /// Roles that break-glass grants may request
        #[serde(default, skip_serializing_if = "Vec::is_empty")]
        break_glass_roles: Vec<String>,
        /// Allows short break-glass grants without an approver; only an admin can turn this on or widen it
        #[serde(default, skip_serializing_if = "Option::is_none")]
        break_glass_without_approver: Option<WithoutApproverSpec>,
        /// Refuses a break-glass request of a person whose earlier grants lack a review; only an admin may change this. It is
        /// on by default in a cluster that was upgraded from 0.5.0 or earlier
        #[serde(default, skip_serializing_if = "Option::is_none")]
        break_glass_requires_review: Option<bool>,
        /// The private network whose remote workers connect to the target; by default the nodes connect directly
        #[serde(default, skip_serializing_if = "String::is_empty")]
        network: String,
        /// The teams that may use it; omit to keep the current ones. Only an admin may change this
        #[serde(default, skip_serializing_if = "Option::is_none")]
        teams: Option<Vec<TargetTeamSpec>>,
    }
}

document! {
    /// The break-glass access that needs no approver
    struct WithoutApproverSpec declares v1::WithoutApproverPolicy {
        /// The roles that may be taken; each must also be in `breakGlassRoles`
        roles: Vec<String>,
        /// Maximum lifetime of such a grant, at most `1h`; `30m` by default
        #[serde(default, skip_serializing_if = "Option::is_none", deserialize_with = "scalar::nonzero_option")]
        max_ttl: Option<scalar::Span> = max_ttl_ms,
    }
}

document! {
    /// How secrets are generated
    #[serde(default)]
    struct SecretPolicySpec declares v1::SecretPolicy {
        /// 16 to 256; 40 by default
        #[serde(deserialize_with = "scalar::nonzero")]
        #[schemars(range(min = 1), extend("default" = 40))]
        length: u32,
        /// `alphanumeric` by default
        #[schemars(extend("enum" = names!(Alphabet), "default" = "alphanumeric"))]
        #[serde(deserialize_with = "scalar::nonempty")]
        alphabet: String,
        /// Adds a prefix and a checksum for secret scanners; on for new targets that allow it; omit to keep the current setting
        #[serde(skip_serializing_if = "Option::is_none")]
        findable: Option<bool>,
    }
}

document! {
    /// Read-only status
    struct TargetStatus shows v1::Target {
        has_admin_password: bool,
        #[serde(skip_serializing_if = "Option::is_none")]
        health: Option<SystemHealth>,
    }
}

conversions! {
    PutTarget / Target <=> v1::Target {
        name,
        provider,
        params,
        admin = (sealed_later, |row, wire| wire.has_admin_password = row.admin.is_some()),
        secrets,
        break_glass_roles,
        without_approver = break_glass_without_approver,
        requires_review = (|wire| Ok(wire.break_glass_requires_review), |row, wire| wire.break_glass_requires_review = row.requires_review),
        network,
        // The server fills this in from the provider.
        profile = (|_| Ok(None), |_, _| ()),
    }
}

conversions! {
    SecretPolicy <=> v1::SecretPolicy {
        length = (read_length, |row, wire| wire.length = row.length.into()),
        alphabet = [alphabet or SecretPolicy::default().alphabet],
        findable = (|wire| Ok(wire.findable), |row, wire| wire.findable = row.findable),
    }
}

conversions! {
    WithoutApproverPolicy <=> v1::WithoutApproverPolicy {
        roles,
        max_ttl = [max_ttl_ms or caps::UNAPPROVED_GRANT_TTL],
    }
}

fn read_length(wire: &v1::SecretPolicy) -> Result<u16, FieldError> {
    match wire.length {
        0 => Ok(SecretPolicy::default().length),
        length => u16::try_from(length)
            .map_err(|_| FieldError::new("length", "must be between 16 and 256").with_code(Code::OutOfRange)),
    }
}

impl ResourceMessage for v1::Target {
    type Spec = TargetSpec;
    type Status = TargetStatus;
    type Row = Target;

    const UNKNOWN: Code = Code::UnknownTarget;

    fn table(state: &State) -> &Table<Target> {
        state.targets()
    }

    fn of_row(state: &State, row: &Target, _now: Time) -> Self {
        let health = Some(health::to_wire(state, &ManagedSystem::Target(row.name.clone())));
        Self {
            health,
            teams: teams::to_wire(state, &format!("target/{}", row.name)),
            ..v1::Target::from_row(row)
        }
    }

    fn removal(name: TargetName) -> Command {
        RemoveTarget { name }.into()
    }

    fn status(&self) -> Option<TargetStatus> {
        Some(self.into())
    }

    fn summary(&self) -> Summary {
        let fallback = if self.has_admin_password { "declared" } else { "no access secrets" };
        let network = if self.network.is_empty() { String::new() } else { format!(" in {}", self.network) };
        Summary {
            about: format!("{}{network}", self.provider),
            target: Some(self.name.clone()),
            ..health::summarize(self.health.as_ref(), fallback)
        }
    }

    fn concerns(&self, credential: &v1::Credential) -> bool {
        credential.target == self.name
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::FromRequest as _;

    #[test]
    fn absent_secret_policies_take_the_default() {
        assert_eq!(SecretPolicy::from_request(v1::SecretPolicy::default()), Ok(SecretPolicy::default()));
        let wire = v1::SecretPolicy { length: 70_000, ..Default::default() };
        assert!(SecretPolicy::from_request(wire).is_err());
    }
}
