//! The `SignIn` resource: single sign-on with OpenID Connect.

use std::collections::BTreeMap;

use model::{
    State,
    access::token::Role,
    command::{Command, PutSignIn, RemoveSignIn},
    name::SignInName,
    refusal::Code,
    resource::sign_in::{GroupLimits, SignIn, SignInFlow},
    table::Table,
    time::{Span, Time},
};

use crate::{
    FieldError, FromRow, ReadSecret, SecretRef, Summary,
    conversion::{conversions, read, sealed_later, write},
    field::{FromWire, IntoWire, document},
    kind::ResourceMessage,
    names::names,
    scalar,
};
use api::v1;

/// Defaults that match common providers.
const DEFAULT_SCOPE: &str = "openid email groups";
const DEFAULT_NAME_CLAIM: &str = "email";
const DEFAULT_GROUPS_CLAIM: &str = "groups";
const DEFAULT_SESSION_TTL: Span = Span::hours(8);

document! {
    /// Single sign-on through an OpenID provider, whose groups are mapped to roles
    struct SignInSpec declares v1::SignIn {
        /// The `iss` claim, such as `https://login.example.com`
        issuer: String,
        /// Revolve's client id at the provider
        client_id: String,
        /// The client secret, if the provider requires one; omit to keep the current one for the same issuer and client
        #[serde(default, skip_serializing)]
        client_secret: Option<SecretRef>,
        /// `device` for `revolve login` only, `browser` for the dashboard only; both by default
        #[serde(default, skip_serializing_if = "Option::is_none", deserialize_with = "scalar::nonempty_option")]
        #[schemars(extend("enum" = names!(SignInFlow)))]
        flow: Option<String>,
        /// The role of each group, such as `platform: operator`
        #[schemars(extend("additionalProperties" = { "type": "string", "enum": names!(Role) }))]
        roles: BTreeMap<String, String>,
        /// Limits the role of a group to some owners or environments; the other groups are unlimited. Omit to keep
        /// the current limits
        #[serde(default, skip_serializing_if = "Option::is_none")]
        limits: Option<Vec<GroupLimitsSpec>>,
        /// The scopes to request; `openid email groups` by default
        #[serde(default, skip_serializing_if = "Option::is_none", deserialize_with = "scalar::nonempty_option")]
        scope: Option<String>,
        /// The claim that names the person; `email` by default
        #[serde(default, skip_serializing_if = "Option::is_none", deserialize_with = "scalar::nonempty_option")]
        name_claim: Option<String>,
        /// The claim that lists their groups, by name or as a path such as `/realm_access/roles`; `groups` by default
        #[serde(default, skip_serializing_if = "Option::is_none", deserialize_with = "scalar::nonempty_option")]
        groups_claim: Option<String>,
        /// Session lifetime, at most `24h`; `8h` by default
        #[serde(default, skip_serializing_if = "Option::is_none", deserialize_with = "scalar::nonzero_option")]
        ttl formerly lasts: Option<scalar::Span> = lasts_ms,
        /// The provider's keys (JWKS), for when the nodes cannot fetch them from the provider
        #[serde(default, skip_serializing_if = "Option::is_none", deserialize_with = "scalar::nonempty_option")]
        keys: Option<String>,
    }
}

document! {
    /// The owners and environments within which a group is operator or approver
    struct GroupLimitsSpec declares v1::GroupLimits {
        /// A group of `roles`
        group: String,
        /// All owners by default
        #[serde(default, skip_serializing_if = "Vec::is_empty", deserialize_with = "scalar::nonempty")]
        owners: Vec<String>,
        /// All environments by default
        #[serde(default, skip_serializing_if = "Vec::is_empty", deserialize_with = "scalar::nonempty")]
        environments: Vec<String>,
    }
}

document! {
    /// Read-only status
    struct SignInStatus shows v1::SignIn {
        has_client_secret: bool,
    }
}

/// Returns the scopes to request. Drops `groups` from the default scopes if the provider does not list it as supported,
/// because most providers reject it.
#[must_use]
pub fn scope_for<'a>(declared: &'a str, supported: &[String]) -> &'a str {
    let lacks_groups = !supported.is_empty() && !supported.iter().any(|scope| scope == "groups");
    if declared == DEFAULT_SCOPE && lacks_groups { "openid email" } else { declared }
}

conversions! {
    PutSignIn / SignIn <=> v1::SignIn {
        flow = (read_flow, |row, wire| wire.flow = row.flow.map(SignInFlow::as_str).unwrap_or_default().to_owned()),
        name,
        issuer,
        client_id,
        scope = [scope unless DEFAULT_SCOPE.to_owned()],
        name_claim = [name_claim unless DEFAULT_NAME_CLAIM.to_owned()],
        groups_claim = [groups_claim unless DEFAULT_GROUPS_CLAIM.to_owned()],
        roles,
        limits = (read_limits, write_limits),
        lasts = [lasts_ms unless DEFAULT_SESSION_TTL],
        keys,
        client_secret = (sealed_later, |row, wire| wire.has_client_secret = row.client_secret.is_some()),
    }
}

conversions! {
    GroupLimits <=> v1::GroupLimits { group, environments, owners, }
}

impl<T: FromWire<v1::GroupLimits>> FromWire<v1::SignInLimits> for Vec<T> {
    fn from_wire(wire: &v1::SignInLimits) -> Self {
        wire.entries.iter().map(T::from_wire).collect()
    }
}

impl<T: IntoWire<v1::GroupLimits>> IntoWire<v1::SignInLimits> for Vec<T> {
    fn into_wire<E>(self, secrets: ReadSecret<'_, E>) -> Result<v1::SignInLimits, E> {
        let entries = self.into_iter().map(|limits| limits.into_wire(secrets)).collect::<Result<_, _>>()?;
        Ok(v1::SignInLimits { entries })
    }
}

fn read_limits(wire: &v1::SignIn) -> Result<Vec<GroupLimits>, FieldError> {
    wire.limits.as_ref().map_or(Ok(Vec::new()), |limits| read("limits", &limits.entries))
}

fn write_limits(row: &SignIn, wire: &mut v1::SignIn) {
    let entries: Vec<v1::GroupLimits> = row.limits.iter().map(write).collect();
    wire.limits = (!entries.is_empty()).then_some(v1::SignInLimits { entries });
}

fn read_flow(wire: &v1::SignIn) -> Result<Option<SignInFlow>, FieldError> {
    let flow = SignInFlow::ALL.into_iter().find(|flow| flow.as_str() == wire.flow);
    if flow.is_none() && !wire.flow.is_empty() {
        return Err(FieldError::new("flow", "use `device` or `browser`, or leave it out for both"));
    }
    Ok(flow)
}

impl ResourceMessage for v1::SignIn {
    type Spec = SignInSpec;
    type Status = SignInStatus;
    type Row = SignIn;

    const UNKNOWN: Code = Code::UnknownSignIn;

    fn table(state: &State) -> &Table<SignIn> {
        state.sign_ins()
    }

    fn of_row(_state: &State, row: &SignIn, _now: Time) -> Self {
        v1::SignIn::from_row(row)
    }

    fn removal(name: SignInName) -> Command {
        RemoveSignIn { name }.into()
    }

    fn status(&self) -> Option<SignInStatus> {
        self.has_client_secret.then(|| self.into())
    }

    fn summary(&self) -> Summary {
        let roles: Vec<_> = self.roles.iter().map(|(group, role)| format!("{group} is {role}")).collect();
        Summary { about: self.issuer.clone(), state: roles.join(", "), ..Summary::default() }
    }
}
