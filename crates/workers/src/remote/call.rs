//! The message for one provider call, and its execution on a worker.

use model::{process::attempt::FailureClass, resource::target::Target};
use provider_sdk::{Fault, FaultCause, LoginActivity, Material};
use serde::{Deserialize, Serialize, de::DeserializeOwned};

use super::{Payload, operations::Operation, wire::SentMaterial};
use crate::StepTools;

/// Fallback for released nodes: workers of release 0.4 and earlier send exactly this text, and no cause.
const UNKNOWN_CALL: &str = "the worker does not understand the call: run the same version as the nodes";

/// Returns `Ok(None)` if the worker is too old to know the call, as if the target did not support the query.
pub(crate) fn none_if_unknown<T>(result: Result<Option<T>, Fault>) -> Result<Option<T>, Fault> {
    result.or_else(|fault| if is_unknown_call(&fault) { Ok(None) } else { Err(fault) })
}

pub(crate) fn is_unknown_call(fault: &Fault) -> bool {
    fault.cause.map_or_else(|| fault.message.contains(UNKNOWN_CALL), |cause| cause == FaultCause::UnknownCall)
}

#[derive(Serialize, Deserialize)]
pub(super) struct ProviderCall {
    /// The target without its sealed administrative secret, which is sent decrypted in `access`.
    pub(super) target: Target,
    pub(super) access: Option<SentMaterial>,
    pub(super) operation: Operation,
    /// Whether the node understands the faults that name a place whose clients were not seen. One of release 0.5 or
    /// earlier does not.
    #[serde(default)]
    pub(super) knows_unseen_places: bool,
}

/// Executes a call against its target, and returns the response for the node.
pub async fn handle_call(call: &Payload, tools: &dyn StepTools) -> Payload {
    let result = async { ProviderCall::read(call)?.execute(tools).await };
    result.await.unwrap_or_else(encode_failure)
}

pub(super) fn encode_failure(fault: Fault) -> Payload {
    write(&Err::<(), _>(fault))
}

pub(super) fn write(value: &impl Serialize) -> Payload {
    serde_json::to_vec(value).expect("plain data can be written as JSON").into()
}

/// The parser's own message is left out: it may quote a secret.
pub(super) fn decode_response<T: DeserializeOwned>(response: &Payload) -> Result<T, Fault> {
    serde_json::from_slice::<Result<T, Fault>>(&response.0).unwrap_or_else(|_| {
        Err(Fault::response_lost("failed to parse the worker's response: run the same version as the nodes"))
    })
}

impl ProviderCall {
    pub(super) fn read(call: &Payload) -> Result<Self, Fault> {
        serde_json::from_slice(&call.0)
            .map_err(|_| Fault::unreachable(UNKNOWN_CALL).with_cause(FaultCause::UnknownCall))
    }

    pub(super) async fn execute(self, tools: &dyn StepTools) -> Result<Payload, Fault> {
        tracing::debug!(target = %self.target.name, "calling");
        let provider = tools.provider(&self.target, self.access.as_ref().map(|access| &access.0))?;
        let checks_use = matches!(self.operation, Operation::Usage { .. } | Operation::FirstUse { .. });
        let response = self.operation.run(&*provider).await;
        if checks_use && !self.knows_unseen_places {
            return Ok(write(&decode_response(&response).or_else(activity_for_older_node)));
        }
        Ok(response)
    }

    /// The secrets to redact from messages.
    pub(super) fn secrets(&self) -> Vec<Material> {
        self.access.iter().map(|access| &access.0).chain(self.operation.secrets()).cloned().collect()
    }
}

/// Responds as a worker of release 0.5 would. A node of that release would keep the old login because of these faults.
fn activity_for_older_node(fault: Fault) -> Result<LoginActivity, Fault> {
    if fault.cause == Some(FaultCause::HiddenClients) {
        Ok(LoginActivity::Idle)
    } else if fault.is_partial() && fault.class == FailureClass::Unreachable {
        Ok(LoginActivity::Unsupported)
    } else {
        Err(fault)
    }
}
