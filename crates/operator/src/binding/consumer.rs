//! The consumer that represents a binding in Revolve: its declaration, its receipts and its job.

use std::{
    ops::RangeInclusive,
    time::{Duration, Instant},
};

use agent::CredentialValue;
use k8s_openapi::jiff::Timestamp;
use kube::ResourceExt as _;
use revolve_client::{
    Client, Error, ReceiptStage, SubscribeOptions, Update,
    proto::{
        ApplyRequest, Consumer, Credential, EndJobRequest, GetRotationRequest, GetSecretRequest,
        ListJobsRequest, RemoveResourceRequest, RenewJobRequest, ReportDeliveryRequest, Resource,
        ResourceKind, StartJobRequest, Subscription, resource::Kind,
    },
};

use super::spec::{CredentialBinding, MAX_NAME_BYTES, is_signing_role};
use crate::{
    context::{OperatorContext, resource_source},
    error::ReconcileError,
    status::single_line,
};

pub const CREDENTIAL_NOT_FOUND: &str = "CredentialNotFound";
pub const NO_VALID_VERSION: &str = "NoValidVersion";
/// A target's address can change without an event, so the value is read again. That is rare, because reads are audited.
const VALUE_MAX_AGE: Duration = Duration::from_secs(6 * 3_600);
const FEED_PATIENCE: Duration = Duration::from_secs(10);
/// Long enough for a job to be renewed by the periodic reconciliation, and to outlast an outage of the operator.
const JOB_TTL_MS: u64 = 4 * 3_600_000;

/// What Revolve holds about a binding.
pub struct BoundCredential {
    pub credential: Credential,
    pub consumer: Consumer,
    /// Whether a rotation without an overlap has begun, and may be waiting for a trial delivery.
    pub is_about_to_change: bool,
    /// Whether a rotation has replaced a version that still works, and that a failure would keep from being retired.
    pub may_keep_old_login: bool,
    /// Whether the consumer has just been declared, so that Revolve has no report of it.
    pub is_new: bool,
    generation: u64,
}

/// What a binding's problem means for its running pods.
#[derive(Clone, Copy, PartialEq, Eq)]
pub enum PodImpact {
    None,
    /// A workload has failed with the new value, while the old one still works.
    FailingWithNewValue,
    /// Pods have a value that no longer works.
    LockedOut,
}

/// Acts as a binding's consumer. Its fields only save calls, and may be lost at any time.
#[derive(Default)]
pub struct ConsumerSession {
    client: Option<Client>,
    /// The events that are received and not yet enforced.
    pending: Option<RangeInclusive<u64>>,
    /// The `credential-staged` events among them.
    staged: Vec<u64>,
    reported_failure: Option<String>,
    acknowledgement: PastAcknowledgement,
    /// Whether Revolve has recorded that the binding has no problem.
    has_reported_success: bool,
    value: Option<CachedValue>,
}

/// What Revolve was last told about the events that are already enforced.
#[derive(Default, PartialEq, Eq)]
enum PastAcknowledgement {
    /// An earlier process may have withdrawn it.
    #[default]
    Unknown,
    Valid,
    Withdrawn(String),
}

struct CachedValue {
    value: CredentialValue,
    read_at: Instant,
    /// The generation of the credential, the creation time of its version, and whether it was read as a signer.
    origin: (u64, Option<u64>, bool),
}

impl BoundCredential {
    /// Checks that the namespace may have the credential, and declares the consumer if it is missing.
    pub async fn resolve(
        context: &OperatorContext,
        binding: &CredentialBinding,
    ) -> Result<Self, ReconcileError> {
        let existing = find_consumer(context, binding).await?;
        let subscription = existing.as_ref().and_then(|consumer| consumer.subscription.clone());
        let (credential, generation) = authorized_credential(context, binding, subscription.as_ref()).await?;
        let wanted = Subscription { credentials: vec![credential.name.clone()], ..Subscription::default() };
        let is_new = existing.is_none();
        let is_up_to_date = |consumer: &Consumer| {
            let signing_role = Some(consumer.key_role.as_str()).filter(|role| is_signing_role(role));
            subscription.as_ref() == Some(&wanted)
                && consumer.required
                && signing_role == binding.signing_role()
                && !consumer.identity.is_empty()
        };
        let consumer = match existing {
            Some(consumer) if is_up_to_date(&consumer) => consumer,
            _ => declare_consumer(context, binding, &credential, wanted).await?,
        };
        let mut bound = Self {
            credential,
            consumer,
            is_about_to_change: false,
            may_keep_old_login: false,
            is_new,
            generation,
        };
        let has_old_login = bound.previous_version().is_some();
        if (has_old_login || !bound.has_overlap()) && !bound.credential.rotation.is_empty() {
            let request = GetRotationRequest { id: bound.credential.rotation.clone() };
            let rotation = context.revolve().get_rotation(request).await?.rotation.unwrap_or_default();
            let is_postponed = rotation.deferred_until_ms > 0 || rotation.job_wait_until_ms > 0;
            // The replacement of a revoked or leaked value waits for no trial delivery, and for no recovery.
            let is_urgent = matches!(rotation.cause.as_str(), "revoked" | "leak");
            bound.may_keep_old_login = has_old_login && !is_urgent;
            bound.is_about_to_change = !bound.has_overlap()
                && matches!(rotation.stage.as_str(), "prepare" | "install")
                && (!is_postponed || !rotation.waiting_for_delivery.is_empty())
                && !is_urgent;
        }
        Ok(bound)
    }

    /// When the current version was created. That identifies it even after a restore, which can reuse its number.
    pub fn version_created_ms(&self) -> Option<u64> {
        let Credential { versions, current_version, .. } = &self.credential;
        versions.iter().find(|version| version.number == *current_version).map(|version| version.created_ms)
    }

    pub fn has_overlap(&self) -> bool {
        self.credential.strategy != "single-user"
    }

    /// The version that has been replaced, but still works.
    pub fn previous_version(&self) -> Option<u32> {
        if !self.has_overlap() {
            return None;
        }
        let replaced = self.credential.versions.iter().filter(|version| version.state == "tainted");
        replaced.map(|version| version.number).max()
    }
}

pub fn no_version_error(name: &str) -> ReconcileError {
    let message = format!(
        "credential `{name}` has no valid version; the Secret is written once it has been rotated or replaced, or its hold is lifted"
    );
    ReconcileError::blocked(NO_VALID_VERSION, message)
}

pub async fn find_consumer(
    context: &OperatorContext,
    binding: &CredentialBinding,
) -> Result<Option<Consumer>, ReconcileError> {
    let identity = &context.settings.identity;
    let name = binding.consumer_name(identity);
    let resource = context.find_resource(ResourceKind::Consumer, &name).await?;
    let Some(Resource { kind: Some(Kind::Consumer(consumer)), source, .. }) = resource else {
        return Ok(None);
    };
    // Consumers lose their `identity` when that identity is removed, even if it is then declared again.
    let own_source = resource_source(identity, binding.namespace_name(), &binding.name_any());
    if consumer.identity != *identity && !(consumer.identity.is_empty() && source == Some(own_source)) {
        let message = format!(
            "consumer `{name}` exists in Revolve without `identity: {identity}`; add that, or remove the consumer"
        );
        return Err(ReconcileError::blocked("ConsumerConflict", message));
    }
    Ok(Some(consumer))
}

pub async fn remove_consumer(context: &OperatorContext, name: String) -> Result<(), Error> {
    let request = RemoveResourceRequest { kind: ResourceKind::Consumer.into(), name };
    context.revolve().remove_resource(request).await.map(drop)
}

/// Returns the binding's credential and its generation. The name in the spec means the namespace's own credential,
/// unless a `NamespaceAccess` allows a shared one of that name.
pub async fn authorized_credential(
    context: &OperatorContext,
    binding: &CredentialBinding,
    subscription: Option<&Subscription>,
) -> Result<(Credential, u64), ReconcileError> {
    let (access, namespace, name) = (&context.access, binding.namespace_name(), &binding.spec.credential);
    let own_name = access.qualified_name(namespace, name);
    // A binding keeps the credential that it has, even if a changed rule gives its name another meaning.
    let is_bound =
        |name: &String| subscription.is_some_and(|subscription| subscription.credentials.contains(name));
    let is_own = !is_bound(name) && (is_bound(&own_name) || !access.allows_credential(namespace, name));
    let resource = match is_own {
        true if own_name.len() <= MAX_NAME_BYTES => {
            context.find_resource(ResourceKind::Credential, &own_name).await?
        }
        false if access.allows_credential(namespace, name) => {
            context.find_resource(ResourceKind::Credential, name).await?
        }
        _ => None,
    };
    let own_source = resource_source(&context.settings.identity, namespace, name);
    let resource = resource.filter(|resource| !is_own || resource.source.as_ref() == Some(&own_source));
    let Some(Resource { kind: Some(Kind::Credential(credential)), generation, .. }) = resource else {
        // The message does not reveal whether another namespace's credential exists.
        let message = format!(
            "namespace `{namespace}` has no access to a credential `{name}`; it must be ready in `kubectl -n {namespace} get \
             credentials`, or exist in Revolve and be listed by a NamespaceAccess in namespace `{}`",
            context.settings.admin_namespace
        );
        return Err(ReconcileError::blocked(CREDENTIAL_NOT_FOUND, message));
    };
    if is_own {
        access.check_logins(namespace, &credential.target, &credential.usernames)?;
    } else if binding.signing_role().is_some() {
        access.check_signer(namespace, name)?;
    }
    Ok((credential, generation))
}

async fn declare_consumer(
    context: &OperatorContext,
    binding: &CredentialBinding,
    credential: &Credential,
    subscription: Subscription,
) -> Result<Consumer, ReconcileError> {
    let (identity, namespace) = (&context.settings.identity, binding.namespace_name());
    let owner = match context.find_resource(ResourceKind::Identity, &credential.identity).await? {
        Some(Resource { kind: Some(Kind::Identity(identity)), .. }) => identity.owner,
        _ => namespace.to_owned(),
    };
    let consumer = Consumer {
        name: binding.consumer_name(identity),
        owner,
        identity: identity.clone(),
        subscription: Some(subscription),
        required: true,
        key_role: binding.signing_role().unwrap_or_default().to_owned(),
        ..Consumer::default()
    };
    let resource = Resource {
        kind: Some(Kind::Consumer(consumer.clone())),
        source: Some(resource_source(identity, namespace, &binding.name_any())),
        ..Resource::default()
    };
    context
        .revolve()
        .apply_resources(ApplyRequest { resources: vec![resource], brief: true, ..ApplyRequest::default() })
        .await?;
    Ok(consumer)
}

impl ConsumerSession {
    pub const fn has_pending_events(&self) -> bool {
        self.pending.is_some()
    }

    /// Makes the next call sign in again, with the operator's current certificates.
    pub fn disconnect(&mut self) {
        self.client = None;
    }

    /// Receives the outstanding events, and only then reads the value, so that the value is never older than an event
    /// that is acknowledged for it.
    pub async fn current_value(
        &mut self,
        context: &OperatorContext,
        bound: &BoundCredential,
    ) -> Result<CredentialValue, ReconcileError> {
        let client = self.client(context, &bound.consumer);
        let (pending, staged) = outstanding_events(&client, bound).await?;
        if pending != self.pending {
            if let Some(range) = &pending {
                // From here on, an abort waits until the pods have switched back.
                client.acknowledge(ReceiptStage::Received, [range.clone()], "").await?;
            }
            (self.pending, self.value, self.reported_failure) = (pending, None, None);
            self.staged = staged;
            // Revolve drops the reports of a consumer that a forced rotation has not waited for.
            self.forget_report();
        }
        let Credential { name, current_version, .. } = &bound.credential;
        let origin =
            (bound.generation, bound.version_created_ms(), is_signing_role(&bound.consumer.key_role));
        if let Some(cached) = self
            .value
            .as_ref()
            .filter(|cached| cached.origin == origin && cached.read_at.elapsed() < VALUE_MAX_AGE)
            .filter(|cached| cached.value.ring().is_none_or(|ring| ring == bound.credential.ring))
        {
            return Ok(cached.value.clone());
        }
        // Version 0 means that none is valid. A key ring, which is always `overlapping`, is delivered even then.
        if *current_version == 0 && bound.credential.strategy != "overlapping" {
            return Err(no_version_error(name));
        }
        let value = match client.get_secret(GetSecretRequest { credential: name.clone() }).await {
            Err(Error::Refused(refusal)) if refusal.code == "no_secret" => {
                return Err(no_version_error(name));
            }
            response => CredentialValue::new(name, response?),
        };
        if value.version != *current_version && !value.has_no_current_key() {
            // The event of this version has not been received yet.
            return Err(
                Error::Unknown { message: format!("`{name}` changed while it was being read") }.into()
            );
        }
        self.value = Some(CachedValue { value: value.clone(), read_at: Instant::now(), origin });
        Ok(value)
    }

    pub async fn acknowledge(&mut self) -> Result<(), Error> {
        if let (Some(client), Some(range)) = (&self.client, self.pending.clone()) {
            client.acknowledge(ReceiptStage::Enforced, [range], "").await?;
            self.pending = None;
        }
        Ok(())
    }

    /// Lets a key be published although the pods lack it, because they cannot start until it is current.
    pub async fn acknowledge_staged_keys(&mut self) -> Result<(), Error> {
        while let (Some(client), Some(&revision)) = (&self.client, self.staged.last()) {
            client.acknowledge(ReceiptStage::Enforced, [revision..=revision], "").await?;
            self.staged.pop();
        }
        Ok(())
    }

    /// Halts the rotation, and raises a finding with `detail`.
    pub async fn report_failure(&mut self, detail: String) -> Result<(), Error> {
        if let (Some(client), Some(range)) = (&self.client, self.pending.clone())
            && self.reported_failure.as_ref() != Some(&detail)
        {
            client.acknowledge(ReceiptStage::Failed, [range], &single_line(&detail)).await?;
            self.reported_failure = Some(detail);
        }
        Ok(())
    }

    pub const fn has_withdrawn(&self) -> bool {
        matches!(self.acknowledgement, PastAcknowledgement::Withdrawn(_))
    }

    /// Reports a failure on the events that are already enforced. Revolve applies it only to the one that announced a
    /// rotation that is still in its overlap, and halts that rotation.
    pub async fn withdraw_acknowledgement(
        &mut self,
        bound: &BoundCredential,
        detail: &str,
    ) -> Result<(), Error> {
        let withdrawn = PastAcknowledgement::Withdrawn(single_line(detail));
        if self.acknowledgement != withdrawn {
            self.repeat_receipt(bound, ReceiptStage::Failed, &single_line(detail)).await?;
            self.acknowledgement = withdrawn;
        }
        Ok(())
    }

    /// Lets a rotation continue after [`Self::withdraw_acknowledgement`].
    pub async fn renew_acknowledgement(&mut self, bound: &BoundCredential) -> Result<(), Error> {
        let is_unknown = self.acknowledgement == PastAcknowledgement::Unknown;
        if self.has_withdrawn() || is_unknown && !bound.credential.rotation.is_empty() {
            self.repeat_receipt(bound, ReceiptStage::Enforced, "").await?;
        }
        self.acknowledgement = PastAcknowledgement::Valid;
        Ok(())
    }

    async fn repeat_receipt(
        &self,
        bound: &BoundCredential,
        stage: ReceiptStage,
        detail: &str,
    ) -> Result<(), Error> {
        let last = bound.consumer.enforced_up_to;
        let Some(client) = &self.client else { return Ok(()) };
        if last == 0 {
            return Ok(());
        }
        match client.acknowledge(stage, [1..=last], detail).await {
            // The only event is older than the consumer, which therefore has acknowledged nothing.
            Err(Error::PermissionDenied(refusal)) if refusal.code == "not_subscribed" => Ok(()),
            result => result.map(drop),
        }
    }

    /// Reports whether a new value would arrive. Returns false if the cluster is too old to record that.
    pub async fn report_delivery(
        &mut self,
        context: &OperatorContext,
        consumer: &Consumer,
        problem: Option<&str>,
        impact: PodImpact,
    ) -> Result<bool, Error> {
        self.has_reported_success &= problem.is_none();
        if self.has_reported_success {
            return Ok(true);
        }
        let mut credentials = consumer.subscription.iter().flat_map(|subscription| &subscription.credentials);
        let request = ReportDeliveryRequest {
            credential: credentials.next().cloned().unwrap_or_default(),
            problem: problem.map(single_line).unwrap_or_default(),
            locked_out: impact == PodImpact::LockedOut && problem.is_some(),
            fails_with_value: impact == PodImpact::FailingWithNewValue && problem.is_some(),
            confirms_overlap: true,
            instance: String::new(),
        };
        let is_recorded = self.client(context, consumer).report_delivery(request).await?;
        self.has_reported_success = is_recorded && problem.is_none();
        Ok(is_recorded)
    }

    /// Makes the next report go to Revolve, even if it says nothing new.
    pub const fn forget_report(&mut self) {
        self.has_reported_success = false;
    }

    /// Makes `wanted`, a name and a version, the consumer's only job in Revolve.
    pub async fn sync_job(
        &mut self,
        context: &OperatorContext,
        bound: &BoundCredential,
        wanted: Option<(String, u32)>,
    ) -> Result<(), Error> {
        let (client, credential) = (self.client(context, &bound.consumer), || bound.credential.name.clone());
        let request = ListJobsRequest { credential: credential(), ..ListJobsRequest::default() };
        let mut jobs = context.revolve().list_jobs(request).await?.jobs;
        jobs.retain(|job| job.consumer == bound.consumer.name);
        if let Some((name, version)) = wanted {
            let renew_before_ms = Timestamp::now().as_millisecond().unsigned_abs() + JOB_TTL_MS * 3 / 4;
            let running = jobs.extract_if(.., |job| job.name == name).find(|job| job.version == version);
            if running.is_none() {
                client
                    .start_job(StartJobRequest {
                        credential: credential(),
                        name,
                        version,
                        ttl_ms: JOB_TTL_MS,
                    })
                    .await?;
            } else if running.is_some_and(|job| job.expires_ms < renew_before_ms) {
                client.renew_job(RenewJobRequest { credential: credential(), name }).await?;
            }
        }
        for job in jobs {
            client
                .end_job(EndJobRequest { credential: credential(), name: job.name, reason: String::new() })
                .await?;
        }
        Ok(())
    }

    fn client(&mut self, context: &OperatorContext, consumer: &Consumer) -> Client {
        self.client.get_or_insert_with(|| context.revolve_as_consumer(&consumer.name)).clone()
    }
}

/// Revolve accepts receipts only for events that it has sent to the consumer itself, so they are read as the consumer.
/// Returns their range, and the revisions that stage a key.
async fn outstanding_events(
    client: &Client,
    bound: &BoundCredential,
) -> Result<(Option<RangeInclusive<u64>>, Vec<u64>), Error> {
    // `outstanding` does not count old events, but a running rotation may still wait for one of them.
    if bound.consumer.outstanding == 0 && bound.credential.rotation.is_empty() {
        return Ok((None, Vec::new()));
    }
    let after = bound.consumer.enforced_up_to;
    let mut feed = client.subscribe(SubscribeOptions {
        after,
        patience: Some(FEED_PATIENCE),
        ..SubscribeOptions::default()
    });
    let (mut last, mut staged) = (None, Vec::new());
    loop {
        match feed.next().await? {
            Update::Event(event) => {
                last = Some(event.revision);
                if event.is_staged() {
                    staged.push(event.revision);
                }
            }
            Update::Snapshot(snapshot) => last = Some(snapshot.revision).filter(|last| *last > after),
            Update::CaughtUp { .. } => return Ok((last.map(|last| after + 1..=last), staged)),
        }
    }
}
