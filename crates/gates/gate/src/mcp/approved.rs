//! Defines the text of a call that a person approves, and which follow-up requests the approval covers.

use serde_json::{Value, json};
use sha2::{Digest as _, Sha256};

use super::{
    json::VerbatimJson,
    message::{Invocation, PROGRESS_TOKEN},
};

/// How many times a server may request input during one approved call.
const MAX_ROUNDS: u8 = 4;

pub struct CallApproval {
    pub approver: String,
    /// How many times the server has requested input.
    rounds: u8,
}

impl CallApproval {
    pub const fn new(approver: String) -> Self {
        Self { approver, rounds: 0 }
    }

    /// Extends the approval after the server has requested input with `state`. Returns the digest of the expected
    /// follow-up request and its approval, or `None` if the rounds are used up or the state has not changed.
    pub fn next_round(&self, request: &Invocation, state: Option<&Value>) -> Option<(Vec<u8>, Self)> {
        let is_unchanged = self.rounds > 0 && request.param("requestState") == state;
        (self.rounds < MAX_ROUNDS && !is_unchanged).then(|| {
            (
                continuation_digest(request, state),
                Self { approver: self.approver.clone(), rounds: self.rounds + 1 },
            )
        })
    }
}

/// Returns the parameters as the caller wrote them. Omits the keys in `omitted_keys`, and `_meta`, which differs between
/// attempts.
pub fn params_text(request: &Invocation, omitted_keys: &[&str]) -> String {
    let (mut params, mut text) = (request.params.clone().unwrap_or_default(), String::new());
    params.retain(|key, _| key != "_meta" && !omitted_keys.contains(&key.as_str()));
    request.original.write_object(&mut text, &params);
    text
}

/// Returns the text that a person approves. The cluster identifies calls by this text, so it contains the values
/// exactly as the server will receive them. It names the gate because another gate may have a listener of the same
/// name.
pub fn call_text(request: &Invocation, gate: &str) -> String {
    describe_call(request, ("gate", &json!(gate)), &[])
}

/// Formats the request's method and parameters, plus one extra member, as indented JSON.
fn describe_call(request: &Invocation, (key, value): (&str, &Value), omitted_keys: &[&str]) -> String {
    let (method, params) = (json!(request.method), params_text(request, omitted_keys));
    let text = format!(r#"{{"{key}":{value},"method":{method},"params":{params}}}"#);
    VerbatimJson::parse(text.as_bytes()).map_or_else(|_| text.clone(), |json| json.to_pretty_string())
}

/// Removes everything from `_meta` that the protocol does not need, because the approver has not seen it.
pub fn strip_unapproved_meta(request: &mut Invocation) {
    match request.param_mut("_meta") {
        Some(Value::Object(meta)) => {
            meta.retain(|key, _| key == PROGRESS_TOKEN || key.starts_with("io.modelcontextprotocol/"));
        }
        Some(other) => *other = json!({}),
        None => {}
    }
}

/// Returns the digest that identifies a follow-up request. When a server needs input, the caller repeats the call with
/// that input and the server's state, which counts as the same call.
pub fn continuation_digest(request: &Invocation, state: Option<&Value>) -> Vec<u8> {
    let call = describe_call(request, ("state", &json!(state)), &["inputResponses", "requestState"]);
    Sha256::digest(call).to_vec()
}

#[cfg(test)]
mod tests {
    use super::{super::message::VERSION, *};

    #[test]
    fn a_server_that_keeps_requesting_input_does_not_keep_an_approval_alive() {
        let rounds_until_expiry = |state: fn(usize) -> Option<Value>| {
            let (mut request, mut approval) =
                (Invocation::new("m", json!({})), CallApproval::new("ann".into()));
            (1..100).find(|round| {
                let state = state(*round);
                let Some((digest, next)) = approval.next_round(&request, state.as_ref()) else { return true };
                request = Invocation::new(
                    "m",
                    state.map_or_else(|| json!({}), |state| json!({"requestState": state})),
                );
                assert_eq!(digest, continuation_digest(&request, request.param("requestState")));
                approval = next;
                false
            })
        };
        assert_eq!(rounds_until_expiry(|_| None), Some(2));
        assert_eq!(rounds_until_expiry(|_| Some("same".into())), Some(2));
        assert_eq!(rounds_until_expiry(|round| Some(round.into())), Some(5));
    }

    #[test]
    fn an_approval_covers_only_the_values_that_the_approver_saw() {
        let request = |arguments: &str| {
            let params = format!(r#"{{"arguments":{arguments}}}"#);
            let verbatim = VerbatimJson::parse(params.as_bytes()).unwrap();
            Invocation { original: verbatim.to_original(), ..Invocation::new("m", verbatim.to_value()) }
        };
        let values = r#"1 "1" 123456789012345678901234567890 "123456789012345678901234567890" "\ud83d" "\ud83e" "\ufffd""#;
        let mut digests = std::collections::BTreeSet::new();
        for value in values.split(' ') {
            let request = request(&format!(r#"{{"a":{value}}}"#));
            assert!(call_text(&request, "g").contains(&format!("\"a\": {value}\n")), "{value}");
            assert!(digests.insert(continuation_digest(&request, None)), "{value}");
        }
        let [first, reordered] = [r#"[{"a":1,"b":2}]"#, r#"[{"b":2,"a":1}]"#].map(request);
        assert_eq!(call_text(&first, "g"), call_text(&reordered, "g"));
        assert_ne!(call_text(&first, "staging"), call_text(&first, "production"));
    }

    #[test]
    fn an_approved_call_keeps_only_protocol_keys_in_meta() {
        let mut request =
            Invocation::new("m", json!({"_meta": {PROGRESS_TOKEN: 1, VERSION: "v", "account": "other"}}));
        strip_unapproved_meta(&mut request);
        assert_eq!(request.param("_meta"), Some(&json!({PROGRESS_TOKEN: 1, VERSION: "v"})));
    }
}
