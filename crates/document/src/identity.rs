//! The `Identity` resource, with its authentication and reviews.

use std::collections::BTreeMap;

use model::{
    State,
    command::{Command, PutIdentity, RemoveIdentity},
    name::IdentityName,
    refusal::Code,
    resource::{
        activity::{CompletedReview, ReviewAnswers, RiskLevel},
        identity::{ApiAccess, Autonomy, DeclaredTasks, Identity, KeySource, WorkloadAuthentication},
    },
    table::Table,
    time::Time,
};

use crate::{
    Date, FieldError, FromRow, Moment, Summary, Timestamp, Tone,
    conversion::{conversions, read, write},
    field::document,
    field_error::{parse_all, word, words},
    kind::ResourceMessage,
    names::names,
    or_zero, scalar,
    template::WindowSpec,
};
use api::v1;

// All fields are optional here, so that the cluster can explain why a missing one is required.
document! {
    /// A named non-human principal
    #[serde(default)]
    struct IdentitySpec declares v1::Identity {
        /// The single responsible person or team
        owner: String,
        /// The single purpose of the identity
        purpose: String,
        /// The single workload that uses the identity
        workload: String,
        /// The environment that the workload runs in, such as `production`
        environment: String,
        /// When its next review is due; if omitted, a new identity gets one year and an existing one keeps its date
        review_by: Option<Date> = review_by_ms,
        /// How the workload authenticates to get a cluster token
        #[serde(skip_serializing_if = "Option::is_none")]
        authentication: Option<AuthenticationSpec>,
        /// How autonomously the workload acts, which limits its leases; `scripted` by default
        #[serde(skip_serializing_if = "Option::is_none", deserialize_with = "scalar::nonempty_option")]
        #[schemars(extend("enum" = names!(Autonomy)))]
        autonomy: Option<String>,
        /// Its working hours; sessions and leases outside them raise a finding
        #[serde(skip_serializing_if = "Option::is_none")]
        hours: Option<WindowSpec>,
        /// With `declared`, it gets leases only within tasks that others declare for it; `own` by default
        #[serde(skip_serializing_if = "Option::is_none", deserialize_with = "scalar::nonempty_option")]
        #[schemars(extend("enum" = words(&TASK_MODES)))]
        tasks: Option<String>,
        /// The identities that may declare its tasks, in addition to admins and operators
        #[serde(skip_serializing_if = "Vec::is_empty")]
        tasks_from: Vec<String>,
        /// Lets the workload manage Revolve with its proof, as a GitOps pipeline does; only an admin may set it
        #[serde(skip_serializing_if = "Option::is_none")]
        api_access: Option<ApiAccessSpec>,
    }
}

document! {
    /// The role and limits of the tokens with which a workload manages Revolve
    #[serde(default)]
    struct ApiAccessSpec declares v1::ApiAccess {
        /// The role of the tokens
        #[schemars(extend("enum" = ["admin", "operator", "auditor", "scanner"]))]
        role: String,
        /// For an operator or scanner: only allow changes in these environments
        #[serde(skip_serializing_if = "Vec::is_empty")]
        environments: Vec<String>,
        /// For an operator or scanner: only allow changes to resources of these owners
        #[serde(skip_serializing_if = "Vec::is_empty")]
        owners: Vec<String>,
    }
}

document! {
    /// Read-only status
    struct IdentityStatus shows v1::Identity {
        /// Whether the identity is locked; it gets no access until it is unlocked
        locked: bool,
        /// `low`, `elevated` or `high`, as last set
        #[schemars(extend("enum" = names!(RiskLevel)))]
        risk: String,
        /// The day on which it last had a lease or read a secret
        last_used: Timestamp = used_ms,
        review: Option<IdentityReview>,
    }
}

document! {
    /// The answers of an access review
    struct IdentityReview shows v1::IdentityReview {
        by: String,
        at: Timestamp = at_ms,
        /// What may it do?
        may: String,
        /// When does it do that?
        when: String,
        /// How soon does its access expire?
        ends: String,
        /// Who is responsible for it?
        owner: String,
        /// When was it last needed?
        used: String,
    }
}

const DECLARED: &str = "declared";
/// The values of `tasks`, and whether each means that others declare the identity's tasks.
const TASK_MODES: [(&str, bool); 2] = [("own", false), (DECLARED, true)];

fn read_declared_tasks(wire: &v1::Identity) -> Result<Option<Box<DeclaredTasks>>, FieldError> {
    if !wire.tasks.is_empty() && word("tasks", &wire.tasks, &TASK_MODES)? {
        return Ok(Some(Box::new(DeclaredTasks { from: parse_all("tasksFrom", &wire.tasks_from)? })));
    }
    if wire.tasks_from.is_empty() {
        Ok(None)
    } else {
        Err(FieldError::new("tasksFrom", "requires `tasks: declared`"))
    }
}

document! {
    /// How a workload proves its identity: with a JWT from an issuer, or with a certificate
    #[serde(default)]
    struct AuthenticationSpec declares v1::Authentication {
        /// The `iss` claim, such as `https://token.actions.githubusercontent.com`, or a trust domain such as
        /// `spiffe://corp`
        #[serde(skip_serializing_if = "String::is_empty")]
        issuer: String,
        /// The required `aud` claim, such as `revolve`
        #[serde(skip_serializing_if = "String::is_empty")]
        audience: String,
        /// Required claims and their values; a path such as `/kubernetes.io/namespace` selects a nested claim
        #[serde(skip_serializing_if = "BTreeMap::is_empty")]
        claims: BTreeMap<String, String>,
        /// The issuer's keys (JWKS), for when the nodes cannot fetch them from the issuer
        #[serde(skip_serializing_if = "Option::is_none", deserialize_with = "scalar::nonempty_option")]
        keys: Option<String>,
        /// Instead of an issuer: the workload's SPIFFE ID, such as `spiffe://corp/reports`, or the name in a
        /// certificate that this cluster issued
        #[serde(skip_serializing_if = "Option::is_none", deserialize_with = "scalar::nonempty_option")]
        certificate: Option<String>,
        /// The authorities that issue the workload's certificate (PEM); this cluster by default
        #[serde(skip_serializing_if = "Option::is_none", deserialize_with = "scalar::nonempty_option")]
        authorities: Option<String>,
        /// Where nodes fetch the keys and authorities; OpenID discovery by default
        #[serde(skip_serializing_if = "Option::is_none")]
        keys_from: Option<KeySourceSpec>,
    }
}

document! {
    /// Where nodes fetch the keys of an issuer, or the bundle of a SPIFFE trust domain
    #[serde(default)]
    struct KeySourceSpec declares v1::KeySource {
        /// The URL of a JWKS or a SPIFFE bundle endpoint; found by OpenID discovery by default
        #[serde(skip_serializing_if = "Option::is_none", deserialize_with = "scalar::nonempty_option")]
        url: Option<String>,
        /// A file on every node with the CA certificates for that server (PEM); the system's by default
        #[serde(skip_serializing_if = "Option::is_none", deserialize_with = "scalar::nonempty_option")]
        ca_file: Option<String>,
        /// A file on every node with a JWT to send to `url`, such as a service account token
        #[serde(skip_serializing_if = "Option::is_none", deserialize_with = "scalar::nonempty_option")]
        token_file: Option<String>,
        /// The SPIFFE ID of the bundle endpoint, for the profile `https_spiffe`
        #[serde(skip_serializing_if = "Option::is_none", deserialize_with = "scalar::nonempty_option")]
        spiffe_id: Option<String>,
    }
}

conversions! {
    PutIdentity / Identity <=> v1::Identity {
        name,
        declared_tasks = (read_declared_tasks, write_declared_tasks),
        owner,
        purpose,
        workload,
        environment,
        review_by = review_by_ms,
        authentication,
        keys_from = (read_keys_from, write_keys_from),
        autonomy = [autonomy unless Autonomy::Scripted],
        hours,
        api_access,
    }
}

conversions! {
    ApiAccess <=> v1::ApiAccess { role, environments, owners, }
}

conversions! {
    WorkloadAuthentication <=> v1::Authentication { issuer, audience, claims, keys, certificate, authorities, }
}

conversions! {
    KeySource <=> v1::KeySource { url, ca_file, token_file, spiffe_id, }
}

/// The message has `keys_from` inside `authentication`, but the model stores it beside that.
fn read_keys_from(wire: &v1::Identity) -> Result<Option<Box<KeySource>>, FieldError> {
    let source = wire.authentication.as_ref().and_then(|authentication| authentication.keys_from.as_ref());
    source
        .filter(|source| **source != v1::KeySource::default())
        .map(|source| read("keysFrom", source))
        .transpose()
}

fn write_keys_from(identity: &Identity, wire: &mut v1::Identity) {
    if let Some(authentication) = &mut wire.authentication {
        authentication.keys_from = write(&identity.keys_from);
    }
}

fn write_declared_tasks(identity: &Identity, wire: &mut v1::Identity) {
    if let Some(tasks) = &identity.declared_tasks {
        wire.tasks = DECLARED.to_owned();
        wire.tasks_from = write(&tasks.from);
    }
}

impl FromRow<&CompletedReview> for v1::IdentityReview {
    fn from_row(review: &CompletedReview) -> Self {
        let ReviewAnswers { may, when, ends, owner, used } = review.answers.clone();
        Self { by: review.by.clone(), at_ms: review.at.0, may, when, ends, owner, used }
    }
}

impl ResourceMessage for v1::Identity {
    type Spec = IdentitySpec;
    type Status = IdentityStatus;
    type Row = Identity;

    const UNKNOWN: Code = Code::UnknownIdentity;

    fn table(state: &State) -> &Table<Identity> {
        state.identities()
    }

    fn of_row(state: &State, identity: &Identity, _now: Time) -> Self {
        let activity = state.identity_activity(&identity.name);
        Self {
            risk: activity.risk.as_str().to_owned(),
            locked: state.is_locked(&identity.name),
            used_ms: or_zero(activity.used),
            review: activity.review.as_ref().map(FromRow::from_row),
            ..v1::Identity::from_row(identity)
        }
    }

    fn status(&self) -> Option<IdentityStatus> {
        Some(self.into())
    }

    fn removal(name: IdentityName) -> Command {
        RemoveIdentity { name }.into()
    }

    fn summary(&self) -> Summary {
        Summary {
            about: format!("{} of {} in {}", self.workload, self.owner, self.environment),
            state: if self.locked { format!("LOCKED, {}", self.purpose) } else { self.purpose.clone() },
            tone: if self.locked { Tone::Bad } else { Tone::Plain },
            moment: Some(Moment { what: "review", at: Time(self.review_by_ms), is_deadline: true }),
            owner: Some(self.owner.clone()),
            environment: Some(self.environment.clone()),
            ..Summary::default()
        }
    }

    fn concerns(&self, credential: &v1::Credential) -> bool {
        credential.identity == self.name
    }
}
