//! What the fuzz targets run.

use super::{
    headers::Routing,
    message::{self, Message},
    subject::{Subject, sql_texts},
};

/// A caller's message: what the server gets is one line, and is judged as what came was.
///
/// # Panics
///
/// When that is not so.
pub fn mcp_message(data: &[u8]) {
    let Ok(came) = message::read(data) else { return };
    let sent = message::write(&came);
    assert!(!sent.contains(['\n', '\r']));
    let got = message::read(sent.as_bytes()).expect("what is written can be read");
    assert_eq!(message::write(&got), sent);
    let (Message::Request(came), Message::Request(got)) = (came, got) else { return };
    let judged = |request| {
        let subjects = Subject::of(request).into_iter();
        subjects.map(|one| (one.method, one.name, one.arguments, one.ambiguity)).collect::<Vec<_>>()
    };
    assert_eq!(judged(&came.request), judged(&got.request));
    assert_eq!(sql_texts(&came.request, "sql"), sql_texts(&got.request, "sql"));
    let routing = Routing::default();
    routing.learn(came.request.param("tool").map(std::slice::from_ref).unwrap_or_default());
    let headers = routing.headers(&came.request);
    assert!(
        routing.mismatch(&came.request, &headers).is_none_or(|name| headers.get_all(name).iter().count() > 1)
    );
}

#[cfg(test)]
mod tests {
    #[test]
    fn no_message_is_judged_as_another() {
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
