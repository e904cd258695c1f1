//! The client, which sends calls to a cluster and fails over to the next address when one does not respond.

use std::{
    fmt,
    ops::RangeInclusive,
    sync::{
        Arc,
        atomic::{AtomicUsize, Ordering},
    },
    time::{Duration, Instant},
};

use api::MESSAGE_BYTES;
use secrecy::ExposeSecret;
use tokio::time::sleep;
use tokio_util::task::AbortOnDropHandle;
use tonic::{
    Code, Request, Response, Status,
    metadata::{Ascii, MetadataValue},
    transport::Channel,
};

use crate::{
    ClientCertificate, Error, Options, OptionsError, ReceiptStage, WorkloadLogin,
    certificate::RenewableCertificate,
    transport::NodeTransport,
    v1::{
        AcknowledgeRequest, LeaveInstanceRequest, ReportStateRequest, ReportStateResponse, RevisionRange,
        TakeTurnRequest, WatchRequest, WatchResponse, feed_service_client::FeedServiceClient,
        instance_service_client::InstanceServiceClient, restart_service_client::RestartServiceClient,
        turn_service_client::TurnServiceClient,
    },
};

/// How long to retry when all addresses refuse the connection: a restarting node listens again soon.
const CONNECT_RETRY_WINDOW: Duration = Duration::from_millis(400);
const CONNECT_RETRY_INTERVAL: Duration = Duration::from_millis(20);

/// A client of a cluster. Clones share the connections.
#[derive(Clone)]
pub struct Client {
    inner: Arc<ClientInner>,
    login: Option<Arc<WorkloadLogin>>,
}

struct ClientInner {
    nodes: Vec<Node>,
    certificate: Option<Arc<RenewableCertificate>>,
    /// The index of the node that responded last.
    preferred: AtomicUsize,
    authorization: Option<MetadataValue<Ascii>>,
    /// The first address that uses plain text over a network. If there is one, a workload login is refused.
    plaintext_address: Option<String>,
    timeout: Duration,
}

pub(crate) struct Node {
    pub(crate) address: String,
    pub(crate) transport: NodeTransport,
}

impl Node {
    async fn error(&self, status: Status) -> Error {
        Error::from_status(&self.address, &self.transport.recover_cause(status).await)
    }
}

/// Whether a call may be repeated when its outcome is unknown.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(crate) enum Effect {
    Read,
    Idempotent,
    /// Repeating the call could make it take effect twice.
    Once,
}

impl fmt::Debug for Client {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let addresses: Vec<_> = self.inner.nodes.iter().map(|node| &node.address).collect();
        f.debug_struct("Client").field("addresses", &addresses).finish_non_exhaustive()
    }
}

impl Client {
    /// Creates a client. It connects on the first call, and reconnects when a connection is lost.
    /// Must be called inside a tokio runtime.
    ///
    /// # Errors
    /// [`Error::Options`] when an address, the CA certificate or the token cannot be used.
    pub fn connect(options: Options) -> Result<Self, Error> {
        let addresses = options.checked_addresses()?;
        let certificate = addresses.iter().find_map(|address| address.certificate.clone());
        let nodes = addresses
            .into_iter()
            .zip(&options.addresses)
            .map(|(checked, address)| Node {
                address: address.clone(),
                transport: NodeTransport::new(checked),
            })
            .collect();
        let authorization = options.token.as_ref().map(bearer_header).transpose()?;
        let inner = ClientInner {
            nodes,
            certificate,
            preferred: AtomicUsize::new(0),
            authorization,
            plaintext_address: options.plaintext_address().cloned(),
            timeout: options.timeout,
        };
        Ok(Self { inner: Arc::new(inner), login: None })
    }

    /// Returns a client that shares this one's connections, and signs in with `login` instead of using a fixed token.
    ///
    /// It signs in on the first call, and again when the token is about to expire or is rejected. An idle client sends
    /// nothing. If the sign-in is refused, the call fails with [`Error::Unauthenticated`] and the code `sign_in_failed`.
    #[must_use]
    pub fn with_workload_login(&self, login: WorkloadLogin) -> Self {
        Self { inner: Arc::clone(&self.inner), login: Some(Arc::new(login)) }
    }

    /// Returns the login that [`Client::with_workload_login`] has set.
    #[must_use]
    pub fn workload_login(&self) -> Option<&WorkloadLogin> {
        self.login.as_deref()
    }

    /// Returns the client certificate. A running [`crate::Subscriber`] renews it in memory in the last third of its
    /// lifetime, so a program should save this one regularly for its next start.
    #[must_use]
    pub fn certificate(&self) -> Option<ClientCertificate> {
        self.inner.certificate.as_ref().map(|certificate| certificate.pem())
    }

    /// Starts the task that renews the client certificate, if there is one.
    pub(crate) fn start_certificate_renewal(&self) -> Option<AbortOnDropHandle<()>> {
        let renewal = self.inner.certificate.clone()?.keep_renewed(self.clone());
        Some(AbortOnDropHandle::new(tokio::spawn(renewal)))
    }

    /// Acknowledges events for the token's consumer. Success means that a quorum has committed the acknowledgement, and
    /// repeating it changes nothing. Returns the revision up to which the consumer has enforced all its events.
    ///
    /// # Errors
    /// [`Error::Refused`] when a range is reversed, was never delivered, or belongs to another consumer.
    pub async fn acknowledge(
        &self,
        stage: ReceiptStage,
        ranges: impl IntoIterator<Item = RangeInclusive<u64>>,
        detail: &str,
    ) -> Result<u64, Error> {
        self.acknowledge_as("", stage, ranges, detail).await
    }

    /// Acknowledges events for a named instance of the consumer.
    ///
    /// # Errors
    /// As [`Client::acknowledge`].
    pub async fn acknowledge_as(
        &self,
        instance: &str,
        stage: ReceiptStage,
        ranges: impl IntoIterator<Item = RangeInclusive<u64>>,
        detail: &str,
    ) -> Result<u64, Error> {
        let ranges =
            ranges.into_iter().map(|range| RevisionRange { first: *range.start(), last: *range.end() });
        let instance = instance_metadata(instance)?;
        let request =
            AcknowledgeRequest { stage: stage.into(), ranges: ranges.collect(), detail: detail.to_owned() };
        let response = self
            .call(Effect::Idempotent, request, |channel, mut request| {
                if let Some(instance) = &instance {
                    request.metadata_mut().insert(api::INSTANCE, instance.clone());
                }
                async move { FeedServiceClient::new(channel).acknowledge(request).await }
            })
            .await?;
        Ok(response.enforced_up_to)
    }

    /// Asks whether this instance may switch to the event's version now. If it returns false, ask again shortly.
    ///
    /// While the old version works, instances switch a few at a time. The turn ends when the instance acknowledges the
    /// event as enforced. A server that does not support turns lets every instance switch.
    ///
    /// # Errors
    /// [`Error`] tells whether the call was refused, or why no node responded. An error does not grant a turn.
    pub async fn take_turn(&self, instance: &str, revision: u64) -> Result<bool, Error> {
        let request = TakeTurnRequest { instance: instance.to_owned(), revision };
        let response = self.call(Effect::Idempotent, request, |channel, request| async move {
            default_if_unimplemented(TurnServiceClient::new(channel).take_turn(request).await)
        });
        Ok(!response.await?.wait)
    }

    /// Reports an instance's state, and may ask whether it can restart. See [`crate::Subscriber::with_program`].
    ///
    /// # Errors
    /// [`Error`] tells whether the call was refused, or why no node responded. An error does not allow a restart.
    pub async fn report_state(&self, request: ReportStateRequest) -> Result<ReportStateResponse, Error> {
        let response = self.call(Effect::Idempotent, request, |channel, request| async move {
            default_if_unimplemented(RestartServiceClient::new(channel).report_state(request).await)
        });
        response.await
    }

    /// Reports that an instance has shut down cleanly, so that rotations stop waiting for it.
    ///
    /// Drop the instance's [`crate::Subscriber`] first. An instance whose application has failed should acknowledge
    /// the event as failed instead. This has no effect on a server that does not track instances.
    ///
    /// # Errors
    /// [`Error`] tells whether the call was refused, or why no node responded.
    pub async fn leave_as(&self, instance: &str) -> Result<(), Error> {
        let request = LeaveInstanceRequest { instance: instance.to_owned() };
        let response = self.call(Effect::Idempotent, request, |channel, request| async move {
            default_if_unimplemented(InstanceServiceClient::new(channel).leave(request).await)
        });
        response.await.map(drop)
    }

    /// Sends `message` to each address in turn, as long as the call has had no effect yet or is safe to repeat.
    pub(crate) async fn call<M, R, F, T>(&self, effect: Effect, message: M, send: F) -> Result<R, Error>
    where
        M: Clone,
        F: Fn(Channel, Request<M>) -> T,
        T: Future<Output = Result<Response<R>, Status>>,
    {
        // A rejected token is always discarded, but the call signs in again only once.
        let mut may_retry = true;
        loop {
            let header = self.authorization().await?;
            match self.call_with(header.as_ref(), effect, message.clone(), &send).await {
                Err(error) if self.discard_rejected_token(header.as_ref(), &error) && may_retry => {
                    may_retry = false
                }
                outcome => return outcome,
            }
        }
    }

    /// Returns the `authorization` header for the next request.
    pub(crate) async fn authorization(&self) -> Result<Option<MetadataValue<Ascii>>, Error> {
        let Some(login) = &self.login else { return Ok(self.inner.authorization.clone()) };
        if let Some(address) = self.inner.plaintext_address.clone() {
            return Err(OptionsError::Plaintext { address }.into());
        }
        login.header(self).await.map(Some)
    }

    /// Returns whether `error` rejects a token that a new sign-in can replace, and forgets that token if so.
    pub(crate) fn discard_rejected_token(
        &self,
        header: Option<&MetadataValue<Ascii>>,
        error: &Error,
    ) -> bool {
        let (Some(login), Some(header), Error::Unauthenticated(refused)) = (&self.login, header, error)
        else {
            return false;
        };
        // This code refers to the proof of a gate's caller, not to the gate's own token.
        if refused.code == "invalid_proof" {
            return false;
        }
        login.discard(header);
        true
    }

    /// Like [`Client::call`], with the given `authorization` header.
    pub(crate) async fn call_with<M, R, F, T>(
        &self,
        header: Option<&MetadataValue<Ascii>>,
        effect: Effect,
        message: M,
        send: &F,
    ) -> Result<R, Error>
    where
        M: Clone,
        F: Fn(Channel, Request<M>) -> T,
        T: Future<Output = Result<Response<R>, Status>>,
    {
        let start = Instant::now();
        loop {
            match self.try_each_node(header, effect, message.clone(), send).await {
                Err(Error::Unreachable { .. }) if start.elapsed() < CONNECT_RETRY_WINDOW => {
                    sleep(CONNECT_RETRY_INTERVAL).await
                }
                outcome => return outcome,
            }
        }
    }

    async fn try_each_node<M, R, F, T>(
        &self,
        header: Option<&MetadataValue<Ascii>>,
        effect: Effect,
        message: M,
        send: &F,
    ) -> Result<R, Error>
    where
        M: Clone,
        F: Fn(Channel, Request<M>) -> T,
        T: Future<Output = Result<Response<R>, Status>>,
    {
        let start = self.inner.preferred.load(Ordering::Relaxed);
        let mut failures = Vec::new();
        let mut last_error = None;
        for step in 0..self.inner.nodes.len() {
            let index = (start + step) % self.inner.nodes.len();
            let node = &self.inner.nodes[index];
            let error = match self.call_node(node, new_request(header, message.clone()), send).await {
                Ok(response) => {
                    self.inner.preferred.store(index, Ordering::Relaxed);
                    return Ok(response);
                }
                Err(Error::Unreachable { tried: causes }) => {
                    failures.extend(causes);
                    continue;
                }
                Err(error) => error,
            };
            // A read changes nothing, so an unknown outcome counts as an unreachable node.
            if effect == Effect::Read
                && let Error::Unknown { message } = error
            {
                failures.push((node.address.clone(), message));
                continue;
            }
            let may_repeat = error.had_no_effect() || (error.is_transient() && effect != Effect::Once);
            if !may_repeat {
                return Err(error);
            }
            // What a later node says does not show that the earlier one did nothing.
            if !matches!(last_error, Some(Error::Unknown { .. })) {
                last_error = Some(error);
            }
        }
        Err(last_error.unwrap_or(Error::Unreachable { tried: failures }))
    }

    async fn call_node<M, R, F, T>(&self, node: &Node, request: Request<M>, send: &F) -> Result<R, Error>
    where
        F: Fn(Channel, Request<M>) -> T,
        T: Future<Output = Result<Response<R>, Status>>,
    {
        let timeout = self.inner.timeout;
        match tokio::time::timeout(timeout, send(node.transport.channel.clone(), request)).await {
            Ok(Ok(response)) => Ok(response.into_inner()),
            Ok(Err(status)) => Err(node.error(status).await),
            Err(_) => Err(Error::Unknown { message: format!("no response within {timeout:?}") }),
        }
    }

    pub(crate) fn address_count(&self) -> usize {
        self.inner.nodes.len()
    }

    /// Returns the index of the address that follows `last`. Without `last`, returns that of the preferred node.
    pub(crate) fn address_after(&self, last: Option<usize>) -> usize {
        let preferred = || self.inner.preferred.load(Ordering::Relaxed);
        last.map_or_else(preferred, |last| (last + 1) % self.address_count())
    }

    /// Opens a feed stream to the node at `index`.
    pub(crate) async fn watch(
        &self,
        header: Option<&MetadataValue<Ascii>>,
        message: WatchRequest,
        metadata: [(&'static str, Option<MetadataValue<Ascii>>); 3],
        index: usize,
    ) -> Result<tonic::Streaming<WatchResponse>, Error> {
        let node = &self.inner.nodes[index];
        let mut feed =
            FeedServiceClient::new(node.transport.channel.clone()).max_decoding_message_size(MESSAGE_BYTES);
        let mut request = new_request(header, message);
        for (key, value) in metadata {
            if let Some(value) = value {
                request.metadata_mut().insert(key, value);
            }
        }
        // Ask the node to extend the token while the stream is open.
        request.metadata_mut().insert(api::RENEW_TOKEN, MetadataValue::from_static("1"));
        match feed.watch(request).await {
            Ok(stream) => {
                self.inner.preferred.store(index, Ordering::Relaxed);
                Ok(stream.into_inner())
            }
            Err(status) => Err(node.error(status).await),
        }
    }

    /// Returns the first node, and the timeout of a call.
    pub(crate) fn first_node(&self) -> (&Node, Duration) {
        (&self.inner.nodes[0], self.inner.timeout)
    }
}

fn new_request<M>(header: Option<&MetadataValue<Ascii>>, message: M) -> Request<M> {
    let mut request = Request::new(message);
    // Declare that this client supports key rings.
    request.metadata_mut().insert(api::KEY_RINGS, MetadataValue::from_static("1"));
    if let Some(authorization) = header {
        request.metadata_mut().insert("authorization", authorization.clone());
    }
    request
}

/// Converts an instance name to the value of the `revolve-instance` metadata. Returns `None` for an empty name.
pub(crate) fn instance_metadata(instance: &str) -> Result<Option<MetadataValue<Ascii>>, Error> {
    let value = MetadataValue::try_from(instance).map_err(|_| Error::Failed {
        message: "an instance name must be ASCII, such as the name of a pod".to_owned(),
    })?;
    Ok(Some(value).filter(|value| !value.is_empty()))
}

/// Treats a call that an older server does not know as an empty response.
pub(crate) fn default_if_unimplemented<R: Default>(
    result: Result<Response<R>, Status>,
) -> Result<Response<R>, Status> {
    match result {
        Err(status) if status.code() == Code::Unimplemented => Ok(Response::new(R::default())),
        result => result,
    }
}

pub(crate) fn bearer_header(token: &secrecy::SecretString) -> Result<MetadataValue<Ascii>, OptionsError> {
    let header = format!("Bearer {}", token.expose_secret().trim());
    let mut value: MetadataValue<Ascii> = header.parse().map_err(|_| OptionsError::Token)?;
    value.set_sensitive(true);
    Ok(value)
}
