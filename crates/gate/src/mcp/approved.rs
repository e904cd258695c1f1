//! What a person approves, and how far one approval goes.

use serde_json::{Value, json};
use sha2::{Digest as _, Sha256};

use super::message::{Invocation, PROGRESS_TOKEN};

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

/// What a person approves: all but `_meta`, which differs from one attempt to the next.
pub fn whole(request: &Invocation, without: &[&str]) -> Value {
    let mut params = request.params.clone().unwrap_or_default();
    params.retain(|key, _| key != "_meta" && !without.contains(&key.as_str()));
    json!({"method": request.method, "params": params})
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
    let mut call = json!([whole(request, &["inputResponses", "requestState"]), state]);
    call.sort_all_objects();
    Sha256::digest(call.to_string()).to_vec()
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
    fn an_approved_call_carries_nothing_of_the_callers_own_in_meta() {
        let mut request =
            Invocation::new("m", json!({"_meta": {PROGRESS_TOKEN: 1, VERSION: "v", "account": "other"}}));
        drop_unseen(&mut request);
        assert_eq!(request.param("_meta"), Some(&json!({PROGRESS_TOKEN: 1, VERSION: "v"})));
    }
}
