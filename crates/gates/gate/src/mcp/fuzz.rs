//! The fuzz target for MCP messages.

use super::{
    headers::RoutingHeaders,
    message::{self, McpMessage},
    subject::{PolicySubject, sql_texts},
};

/// Checks that a caller's message is forwarded as a single line, and that policies see the same request in the
/// forwarded message as in the original.
///
/// # Panics
///
/// If either property does not hold.
pub fn mcp_message(data: &[u8]) {
    let Ok(original) = message::parse(data) else { return };
    let sent = message::serialize(&original);
    assert!(!sent.contains(['\n', '\r']));
    let forwarded = message::parse(sent.as_bytes()).expect("what is written can be read");
    assert_eq!(message::serialize(&forwarded), sent);
    let (McpMessage::Request(original), McpMessage::Request(forwarded)) = (original, forwarded) else {
        return;
    };
    let policy_view = |request| {
        let subjects = PolicySubject::from_request(request).into_iter();
        subjects
            .map(|subject| (subject.method, subject.name, subject.arguments, subject.ambiguity))
            .collect::<Vec<_>>()
    };
    assert_eq!(policy_view(&original.invocation), policy_view(&forwarded.invocation));
    assert_eq!(sql_texts(&original.invocation, "sql"), sql_texts(&forwarded.invocation, "sql"));
    let routing = RoutingHeaders::default();
    routing.register_tools(original.invocation.param("tool").map(std::slice::from_ref).unwrap_or_default());
    let headers = routing.headers(&original.invocation);
    assert!(
        routing.find_mismatch(&original.invocation, &headers).is_none_or(|name| headers
            .get_all(name)
            .iter()
            .count()
            > 1)
    );
}

#[cfg(test)]
mod tests {
    #[test]
    fn the_forwarded_message_is_the_one_that_was_authorized() {
        let seeds = [
            r#"{"jsonrpc":"2.0","id":1,"method":"tools/call","params":{"name":"t","arguments":{"sql":["a"],"a.b":{"c":1e2}},
                "tool":{"name":"t","inputSchema":{"properties":{"sql":{"x-mcp-header":"Sql"}}}}}}"#,
            r#"{"jsonrpc":"2.0","id":"a","method":"resources/read","params":{"uri":"file:///a/%2e/é%20?b"}}"#,
            r#"{"jsonrpc":"2.0","id":2,"method":"subscriptions/listen","params":{"notifications":{"resourceSubscriptions":["a:b"]}}}"#,
            r#"{"jsonrpc":"2.0","id":3,"method":"completion/complete","params":{"ref":{"name":"p"},"argument":{"name":"a"}}}"#,
            r#"{"jsonrpc":"2.0","id":null,"error":{"code":-1,"message":"m"}}"#,
            r#"{"jsonrpc":"2.0","id":1e999,"result":{"\u0061":[25000000000000000001,"\ud83d\n\\"],"a":-0.10}}"#,
        ];
        let seeds = seeds.map(|seed| seed.as_bytes().to_vec()).to_vec();
        fuzzing::survives(fuzzing::INPUTS, seeds, super::mcp_message);
    }
}
