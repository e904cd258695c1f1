//! Requests a person's approval of one MCP call from the cluster.

use api::v1::{ApprovalAnswer, AskApprovalRequest, AskApprovalResponse};
use policy::APPROVAL_CALL_BYTES;

use crate::{GateRequest, Refusal, RefusalCause, judge::format_mcp_call, session::CallerSession};

/// Returns the name of the approver, and consumes the approval. `whole_call` is everything that the upstream will act
/// on. It must be identical when the call is repeated, so it must not contain a request id or progress token.
pub async fn request_approval(
    session: &CallerSession,
    request: &GateRequest<'_>,
    whole_call: &str,
) -> Result<String, Refusal> {
    let GateRequest::Mcp { method, name, .. } = *request else {
        return Err(Refusal::new(RefusalCause::Forbidden, "only an MCP call can be approved", ""));
    };
    let rule = match session.authorize(request) {
        Err(refusal) if refusal.cause != RefusalCause::NeedsApproval => return Err(refusal),
        Err(refusal) => refusal.message,
        Ok(()) => "this call needs a person's approval".to_owned(),
    };
    let caller = session.caller();
    let approval_request = AskApprovalRequest {
        identity: caller.identity.clone(),
        task: caller.task.clone(),
        listener: caller.listener.clone(),
        target: caller.target.clone(),
        what: format_mcp_call(method, name),
        call: escape_for_approver(whole_call, &rule)?,
    };
    match session.cluster_client()?.ask_approval(approval_request).await {
        Ok(response) => approver_from_response(response, &rule),
        Err(error) => Err(request_error_to_refusal(&error, &rule)),
    }
}

/// Escapes the JSON to printable ASCII, so that the approver sees no invisible or look-alike characters.
fn escape_for_approver(call: &str, rule: &str) -> Result<String, Refusal> {
    let mut text = String::new();
    for unit in call.encode_utf16() {
        match u8::try_from(unit) {
            Ok(byte @ (b' '..=b'~' | b'\n')) => text.push(byte.into()),
            Ok(_) | Err(_) => text.push_str(&format!("\\u{unit:04x}")),
        }
        if text.len() > APPROVAL_CALL_BYTES {
            let message = format!("{rule}, and the call is too long to show to an approver");
            let remedy =
                format!("make smaller calls, of at most {APPROVAL_CALL_BYTES} bytes as indented JSON");
            return Err(Refusal::new(RefusalCause::Forbidden, message, remedy));
        }
    }
    Ok(text)
}

fn approver_from_response(response: AskApprovalResponse, rule: &str) -> Result<String, Refusal> {
    let AskApprovalResponse { id, decided_by, reason, .. } = &response;
    match response.answer() {
        ApprovalAnswer::Granted => Ok(response.decided_by),
        ApprovalAnswer::Denied => Err(Refusal::new(
            RefusalCause::Forbidden,
            format!("{rule}, and {decided_by} has denied {id}"),
            reason,
        )),
        ApprovalAnswer::Waiting | ApprovalAnswer::Unspecified => {
            let remedy =
                format!("ask a person to run `revolve approval approve {id}`, then repeat exactly this call");
            Err(Refusal::new(
                RefusalCause::NeedsApproval,
                format!("{rule}; {id} is waiting for approval"),
                remedy,
            ))
        }
    }
}

fn request_error_to_refusal(error: &revolve_client::Error, rule: &str) -> Refusal {
    match error.refused() {
        Some(refused) if !error.is_transient() => {
            let cause = if refused.code == "too_many_approvals" {
                RefusalCause::LimitExceeded
            } else {
                RefusalCause::Forbidden
            };
            Refusal::new(
                cause,
                format!("{rule}, and the approval could not be requested: {}", refused.message),
                &refused.remedy,
            )
        }
        Some(_) | None => {
            // The error names the cluster's nodes, so it is logged but not shown to the caller.
            tracing::warn!(%error, "failed to request an approval from the cluster");
            Refusal::new(
                RefusalCause::Unavailable,
                format!("{rule}, and the cluster does not respond"),
                "repeat the call later",
            )
        }
    }
}

#[cfg(test)]
mod tests {
    use serde_json::{Value, json};

    use super::*;

    #[test]
    fn a_call_is_escaped_to_ascii_and_round_trips() {
        let call = json!({ "to": "\u{430}dmin\u{202e}\u{7f}\u{1b}[2J\n😀", "n\u{200b}": [1, 2.5, null], "x": "\\u0041" });
        let text = escape_for_approver(&call.to_string(), "").unwrap();
        assert!(text.bytes().all(|byte| matches!(byte, b' '..=b'~' | b'\n')), "{text}");
        assert_eq!(serde_json::from_str::<Value>(&text).unwrap(), call);
    }

    #[test]
    fn a_call_that_is_too_long_to_show_is_refused() {
        assert!(escape_for_approver(&"x".repeat(APPROVAL_CALL_BYTES), "").is_ok());
        let refusal = escape_for_approver(&"x".repeat(APPROVAL_CALL_BYTES + 1), "").unwrap_err();
        assert_eq!(refusal.cause, RefusalCause::Forbidden);
    }

    #[test]
    fn only_a_granted_approval_allows_the_call() {
        let result_for = |answer: i32| {
            let (id, decided_by, reason) = ("call-7".into(), "ann".into(), "too much".into());
            approver_from_response(AskApprovalResponse { id, answer, decided_by, reason }, "the rule")
        };
        assert_eq!(result_for(ApprovalAnswer::Granted.into()), Ok("ann".to_owned()));
        let denied = result_for(ApprovalAnswer::Denied.into()).unwrap_err();
        assert_eq!(denied.message_with_remedy(), "the rule, and ann has denied call-7: too much");
        for answer in [ApprovalAnswer::Waiting.into(), 0, 99] {
            assert!(result_for(answer).unwrap_err().remedy.contains("`revolve approval approve call-7`"));
        }
    }
}
