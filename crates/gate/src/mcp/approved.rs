//! What a person approves, and how far one approval goes.

use serde_json::{Value, json};
use sha2::{Digest as _, Sha256};

use super::{
    json::WrittenJson,
    message::{Invocation, PROGRESS_TOKEN},
};

/// How often a server may ask for input during one approved call.
const MAX_ROUNDS: u8 = 4;

pub struct Approval {
    pub by: String,
    /// How often the server has asked for input.
    rounds: u8,
}

impl Approval {
    pub const fn new(by: String) -> Self {
        Self { by, rounds: 0 }
    }

    /// The digest of the request that may go on with this one, after the server has asked for input with `state`.
    pub fn go_on(&self, request: &Invocation, state: Option<&Value>) -> Option<(Vec<u8>, Self)> {
        let stands_still = self.rounds > 0 && request.param("requestState") == state;
        (self.rounds < MAX_ROUNDS && !stands_still)
            .then(|| (continuation(request, state), Self { by: self.by.clone(), rounds: self.rounds + 1 }))
    }
}

/// The parameters as the caller wrote them, except for `without` and for `_meta`, which differs from one attempt to the next.
pub fn params_text(request: &Invocation, without: &[&str]) -> String {
    let (mut params, mut text) = (request.params.clone().unwrap_or_default(), String::new());
    params.retain(|key, _| key != "_meta" && !without.contains(&key.as_str()));
    request.spelling.write_object(&mut text, &params);
    text
}

/// What a person approves. The cluster tells calls apart by this text, so it has the values as the server will receive them. It names
/// the gate because another gate may have a listener of the same name.
pub fn call_text(request: &Invocation, gate: &str) -> String {
    describe_call(request, ("gate", &json!(gate)), &[])
}

/// Indented JSON with the request's method and parameters, and one more member.
fn describe_call(request: &Invocation, (key, value): (&str, &Value), without: &[&str]) -> String {
    let (method, params) = (json!(request.method), params_text(request, without));
    let text = format!(r#"{{"{key}":{value},"method":{method},"params":{params}}}"#);
    WrittenJson::parse(text.as_bytes()).map_or_else(|_| text.clone(), |json| json.indented())
}

/// Nobody has seen `_meta`, so only what the protocol needs of it stays.
pub fn drop_unseen(request: &mut Invocation) {
    match request.param_mut("_meta") {
        Some(Value::Object(meta)) => {
            meta.retain(|key, _| key == PROGRESS_TOKEN || key.starts_with("io.modelcontextprotocol/"));
        }
        Some(other) => *other = json!({}),
        None => {}
    }
}

/// A server that needs input has the call sent again, with that input and its state. That is the same call.
pub fn continuation(request: &Invocation, state: Option<&Value>) -> Vec<u8> {
    let call = describe_call(request, ("state", &json!(state)), &["inputResponses", "requestState"]);
    Sha256::digest(call).to_vec()
}

#[cfg(test)]
mod tests {
    use super::{super::message::VERSION, *};

    #[test]
    fn a_server_that_keeps_asking_does_not_keep_an_approval_alive() {
        let passes = |state: fn(usize) -> Option<Value>| {
            let (mut request, mut approval) = (Invocation::new("m", json!({})), Approval::new("ann".into()));
            (1..100).find(|round| {
                let state = state(*round);
                let Some((digest, next)) = approval.go_on(&request, state.as_ref()) else { return true };
                request =
                    Invocation::new("m", state.map_or_else(|| json!({}), |it| json!({"requestState": it})));
                assert_eq!(digest, continuation(&request, request.param("requestState")));
                approval = next;
                false
            })
        };
        assert_eq!(passes(|_| None), Some(2));
        assert_eq!(passes(|_| Some("same".into())), Some(2));
        assert_eq!(passes(|round| Some(round.into())), Some(5));
    }

    #[test]
    fn an_approval_covers_only_the_values_that_the_approver_saw() {
        let request = |arguments: &str| {
            let params = format!(r#"{{"arguments":{arguments}}}"#);
            let written = WrittenJson::parse(params.as_bytes()).unwrap();
            Invocation { spelling: written.spelling(), ..Invocation::new("m", written.value()) }
        };
        let values = r#"1 "1" 123456789012345678901234567890 "123456789012345678901234567890" "\ud83d" "\ud83e" "\ufffd""#;
        let mut digests = std::collections::BTreeSet::new();
        for value in values.split(' ') {
            let request = request(&format!(r#"{{"a":{value}}}"#));
            assert!(call_text(&request, "g").contains(&format!("\"a\": {value}\n")), "{value}");
            assert!(digests.insert(continuation(&request, None)), "{value}");
        }
        let [first, reordered] = [r#"[{"a":1,"b":2}]"#, r#"[{"b":2,"a":1}]"#].map(request);
        assert_eq!(call_text(&first, "g"), call_text(&reordered, "g"));
        assert_ne!(call_text(&first, "staging"), call_text(&first, "production"));
    }

    #[test]
    fn an_approved_call_carries_nothing_of_the_callers_own_in_meta() {
        let mut request =
            Invocation::new("m", json!({"_meta": {PROGRESS_TOKEN: 1, VERSION: "v", "account": "other"}}));
        drop_unseen(&mut request);
        assert_eq!(request.param("_meta"), Some(&json!({PROGRESS_TOKEN: 1, VERSION: "v"})));
    }
}
