//! Messages in the envelope of `rmcp`, whose parameters and results stay JSON: its types for those drop fields that they do not know.

use rmcp::model::{
    self, ConstString as _, ContentBlock, ErrorCode, ErrorData, JsonObject, JsonRpcMessage, RequestId,
};
use serde::{Deserialize, Serialize};
use serde_json::{Value, json};

use crate::{Cause, Refusal};

pub const INITIALIZE: &str = model::InitializeResultMethod::VALUE;
pub const DISCOVER: &str = model::DiscoverRequestMethod::VALUE;
pub const PING: &str = model::PingRequestMethod::VALUE;
pub const SET_LEVEL: &str = model::SetLevelRequestMethod::VALUE;
pub const LIST_TOOLS: &str = model::ListToolsRequestMethod::VALUE;
pub const CALL_TOOL: &str = model::CallToolRequestMethod::VALUE;
pub const LIST_PROMPTS: &str = model::ListPromptsRequestMethod::VALUE;
pub const GET_PROMPT: &str = model::GetPromptRequestMethod::VALUE;
pub const LIST_RESOURCES: &str = model::ListResourcesRequestMethod::VALUE;
pub const LIST_TEMPLATES: &str = model::ListResourceTemplatesRequestMethod::VALUE;
pub const READ_RESOURCE: &str = model::ReadResourceRequestMethod::VALUE;
pub const SUBSCRIBE: &str = model::SubscribeRequestMethod::VALUE;
pub const UNSUBSCRIBE: &str = model::UnsubscribeRequestMethod::VALUE;
pub const LISTEN: &str = model::SubscriptionsListenRequestMethod::VALUE;
pub const COMPLETE: &str = model::CompleteRequestMethod::VALUE;
pub const INITIALIZED: &str = model::InitializedNotificationMethod::VALUE;
pub const CANCELLED: &str = model::CancelledNotificationMethod::VALUE;
pub const PROGRESS: &str = model::ProgressNotificationMethod::VALUE;
pub const ROOTS_CHANGED: &str = model::RootsListChangedNotificationMethod::VALUE;
pub const ACKNOWLEDGED: &str = model::SubscriptionsAcknowledgedNotificationMethod::VALUE;
pub const RESOURCE_UPDATED: &str = model::ResourceUpdatedNotificationMethod::VALUE;

/// Keys of `_meta`.
pub const VERSION: &str = "io.modelcontextprotocol/protocolVersion";
pub const CAPABILITIES: &str = "io.modelcontextprotocol/clientCapabilities";
pub const SUBSCRIPTION: &str = "io.modelcontextprotocol/subscriptionId";
pub const PROGRESS_TOKEN: &str = "progressToken";

pub type Message = JsonRpcMessage<Invocation, Value, Invocation>;

/// What requests and notifications have in common.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub struct Invocation {
    pub method: String,
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub params: Option<JsonObject>,
}

impl Invocation {
    pub fn new(method: &str, params: Value) -> Self {
        let params = if let Value::Object(params) = params { Some(params) } else { None };
        Self { method: method.to_owned(), params }
    }

    pub fn param(&self, key: &str) -> Option<&Value> {
        self.params.as_ref()?.get(key)
    }

    pub fn param_mut(&mut self, key: &str) -> Option<&mut Value> {
        self.params.as_mut()?.get_mut(key)
    }

    pub fn text(&self, key: &str) -> Option<&str> {
        self.param(key)?.as_str()
    }

    /// By keys with dots between them.
    pub fn argument(&self, path: &str) -> Option<&Value> {
        path.split('.').try_fold(self.param("arguments")?, |at, key| at.get(key))
    }

    pub fn meta(&self, key: &str) -> Option<&Value> {
        self.param("_meta")?.get(key)
    }

    pub fn meta_mut(&mut self, key: &str) -> Option<&mut Value> {
        self.param_mut("_meta")?.get_mut(key)
    }

    /// The version of the protocol, in those that have no sessions.
    pub fn stateless_version(&self) -> Option<&str> {
        self.meta(VERSION)?.as_str().filter(|_| self.method != INITIALIZE)
    }

    /// Such a notification has none of the server's data.
    pub fn is_about_lists(&self) -> bool {
        self.method == ACKNOWLEDGED || self.method.ends_with("/list_changed")
    }

    /// The result of this request that is `text`.
    pub fn tool_result(&self, text: String, is_error: bool) -> Value {
        let mut result = json!({"content": [ContentBlock::text(text)], "isError": is_error});
        if self.stateless_version().is_some() {
            result["resultType"] = "complete".into();
        }
        result
    }

    /// The answer that refuses this request. For a tool it is a result, because the model gets to read those.
    pub fn refused(&self, id: RequestId, refusal: &Refusal) -> Message {
        if self.method == CALL_TOOL {
            return Message::response(self.tool_result(refusal.line(), true), id);
        }
        // The codes of JSON-RPC's own range all have other meanings.
        let code = match refusal.cause {
            Cause::Malformed => ErrorCode::INVALID_PARAMS,
            Cause::Unproven | Cause::Forbidden | Cause::NeedsApproval | Cause::Ended => ErrorCode(403),
            Cause::Limit => ErrorCode(429),
            Cause::Unavailable => ErrorCode(503),
        };
        error(Some(id), code, refusal.line())
    }
}

/// Nobody gets the bytes that were read: they get [`write()`] of the message, in which no key is left twice.
pub fn read(bytes: &[u8]) -> Result<Message, ErrorData> {
    if bytes.trim_ascii_start().starts_with(b"[") {
        return Err(ErrorData::invalid_request("the gate takes no batches: send each message alone", None));
    }
    serde_json::from_slice(bytes).map_err(|error| {
        if error.is_data() {
            ErrorData::invalid_request("this is not a message of JSON-RPC 2.0 with named parameters", None)
        } else {
            ErrorData::parse_error(format!("this is not JSON, at column {}", error.column()), None)
        }
    })
}

/// On one line.
pub fn write(message: &Message) -> String {
    serde_json::to_string(message).expect("JSON has only texts as keys")
}

pub fn error(id: Option<RequestId>, code: ErrorCode, text: impl Into<String>) -> Message {
    Message::error(ErrorData::new(code, text.into(), None), id)
}

pub fn is_answer(message: &Message) -> bool {
    matches!(message, Message::Response(_) | Message::Error(_))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn unknown_parameters_pass_and_what_could_be_read_twice_does_not() {
        let sent = br#"{"jsonrpc":"2.0","id":1,"method":"m","Method":"n","params":{"name":"a","new":[1],"name":"b"}}"#;
        let passed: Value = serde_json::from_str(&write(&read(sent).unwrap())).unwrap();
        assert_eq!(
            passed,
            json!({"jsonrpc": "2.0", "id": 1, "method": "m", "params": {"name": "b", "new": [1]}})
        );
        for refused in [
            r#" [{"jsonrpc":"2.0","id":1,"method":"m"}]"#,
            r#"{"jsonrpc":"2.0","id":1,"method":"ping","method":"tools/call"}"#,
            r#"{"jsonrpc":"2.0","id":1,"method":"tools/call","result":{}}"#,
            r#"{"jsonrpc":"2.0","id":1,"method":"tools/call","params":["name"]}"#,
            r#"{"jsonrpc":"2.0","id":1,"method":"ping"} {}"#,
        ] {
            assert!(read(refused.as_bytes()).is_err(), "{refused}");
        }
    }
}
