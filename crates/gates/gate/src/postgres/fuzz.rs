//! Fuzz entry points for the PostgreSQL protocol.

use postgres_scram::{ScramBinding, ScramClient, ScramKeys, ScramSalt, ScramServer};
use std::{
    cell::RefCell,
    sync::{Arc, LazyLock},
};

use super::{
    buffer::MessageBuffer,
    hints::{CustomSettings, SqlHints, find_prepare, is_fetch_or_execute, query_of_prepare},
    relay::{PauseRequest, ProtocolRelay, RelayGuard, RelayMode, StopReason},
    startup::StartupPacket,
    wire::{self, CancelKey, FieldReader, HEADER_BYTES, RowShape, SqlError},
};
use crate::{AnalyzedStatement, Refusal, RefusalCause, SqlDepth, record::GateCall};

/// Parses the bytes as each message that is read before authentication, and as SQL text.
///
/// # Panics
///
/// If the bytes are accepted as a password.
pub fn postgres_startup(data: &[u8]) {
    static KEYS: LazyLock<ScramKeys> =
        LazyLock::new(|| ScramKeys::new(&"pencil".into(), ScramSalt::random()));
    if let Ok(StartupPacket::Startup(startup)) = StartupPacket::parse(data) {
        assert!(startup.parameters.iter().all(|(name, _)| name != "user"));
        assert!(startup.parameters.iter().all(|(_, value)| !super::startup::to_bytes(value).contains(&0)));
        drop(startup.negotiation_message());
        drop(startup.as_statements());
    }
    for binding in [ScramBinding::Unsupported, ScramBinding::Unused, ScramBinding::Certificate(b"hash")] {
        let client_firsts = [data, b"n,,n=,r=x", b"p=tls-server-end-point,,n=,r=x"];
        for server in client_firsts.into_iter().flat_map(|first| ScramServer::new(&KEYS, binding, first)) {
            assert_eq!(server.finish(&KEYS, data), None);
        }
    }
    assert!(ScramClient::new(ScramBinding::Unsupported).parse_challenge(data).is_err());
    drop(SqlError::parse(data));
    SqlHints::scan(data, &mut CustomSettings::default());
    find_prepare(data, b"p");
    query_of_prepare(data);
    is_fetch_or_execute(data);
    RowShape::from_description(data);
}

/// Interprets the bytes as a conversation between a caller and an upstream. Each turn starts with a byte whose highest
/// bit selects the sender and whose other bits are the length.
///
/// # Panics
///
/// If a forbidden statement or a malformed message reaches the upstream.
pub fn postgres_relay(data: &[u8]) {
    for mode in [RelayMode::Checked, RelayMode::Recorded, RelayMode::Counted] {
        let mut relay = ProtocolRelay::new(KeywordGuard::new("secret"), mode, mode == RelayMode::Checked);
        let [mut requests, mut sent, mut responses, mut received] = <[MessageBuffer; 4]>::default();
        let mut turns = FieldReader(data);
        while let Ok([turn]) = turns.read_array() {
            let Ok(bytes) = turns.read_bytes(usize::from(turn & 0x7f)) else { break };
            if turn < 0x80 { &mut requests } else { &mut responses }.put(bytes);
            relay.pause = if turn == 0 { PauseRequest::ToMove } else { PauseRequest::No };
            if relay.relay_responses(&mut responses, &mut received).is_err()
                || relay_available_requests(&mut relay, &mut requests, &mut sent).is_err()
            {
                break;
            }
        }
        relay.record_cut("the input is over");
        while let Some((tag, length)) = wire::parse_header(sent.bytes()).expect("only messages are sent")
            && let Some(body) = sent.bytes().get(HEADER_BYTES..length)
        {
            let text = body.split(|byte| *byte == 0).nth(usize::from(tag == b'P')).unwrap_or_default();
            let is_forbidden = matches!(tag, b'Q' | b'P') && memchr::memmem::find(text, b"secret").is_some();
            assert!(mode != RelayMode::Checked || !(is_forbidden || tag == b'F'));
            sent.consume(length);
        }
    }
}

/// Relays as many requests as possible, analyzing statements when the relay needs them.
pub(super) fn relay_available_requests(
    relay: &mut ProtocolRelay<KeywordGuard>,
    input: &mut MessageBuffer,
    output: &mut MessageBuffer,
) -> Result<StopReason, SqlError> {
    loop {
        match relay.relay_requests(input, output)? {
            StopReason::NeedsAnalysis(text) => relay.set_analysis(Ok(fake_analysis(&text))),
            stop @ (StopReason::NeedsInput(_)
            | StopReason::Waiting
            | StopReason::Paused
            | StopReason::CallerLeft) => return Ok(stop),
        }
    }
}

/// Stands in for the parser.
pub(super) fn fake_analysis(text: &str) -> Arc<AnalyzedStatement> {
    let kinds =
        ["commit", "prepare transaction"].contains(&text).then_some("transaction").into_iter().collect();
    Arc::new(AnalyzedStatement { text: text.into(), kinds, ..AnalyzedStatement::default() })
}

/// A test guard that refuses statements containing `word`, and collects the recorded calls. Process 7 is another
/// connection.
pub(super) struct KeywordGuard {
    pub word: &'static str,
    pub calls: RefCell<Vec<GateCall>>,
}

impl KeywordGuard {
    pub fn new(word: &'static str) -> Self {
        Self { word, calls: RefCell::default() }
    }
}

impl RelayGuard for KeywordGuard {
    fn cached_analysis(&self, _: &str) -> Option<Arc<AnalyzedStatement>> {
        None
    }

    fn strip_only(&self, text: &str) -> Arc<AnalyzedStatement> {
        Arc::new(AnalyzedStatement {
            depth: SqlDepth::Stripped,
            text: text.into(),
            ..AnalyzedStatement::default()
        })
    }

    fn can_authorize(&self, statement: &AnalyzedStatement) -> bool {
        statement.depth == SqlDepth::Resolved
    }

    fn authorize(&self, statement: &Arc<AnalyzedStatement>) -> Result<(), Refusal> {
        if !self.can_authorize(statement) || statement.text.contains(self.word) {
            return Err(Refusal::new(RefusalCause::Forbidden, "forbidden", "ask"));
        }
        Ok(())
    }

    fn count_request(&self) -> Result<(), Refusal> {
        Ok(())
    }

    fn find_connection(&self, process_id: i32) -> Option<CancelKey> {
        (process_id == 7).then_some([7; 8])
    }

    fn charge_usage(&self, _: u64, _: u64) -> Result<(), Refusal> {
        Ok(())
    }

    fn record(&self, call: GateCall) {
        self.calls.borrow_mut().push(call);
    }
}

/// Encodes comma-separated messages, each written as a tag and a body with `|` for each zero byte.
#[cfg(test)]
pub(super) fn encode_messages(text: &str) -> Vec<u8> {
    let mut buffer = MessageBuffer::default();
    for message in text.replace('|', "\0").split(", ").filter(|message| !message.is_empty()) {
        buffer.put_message(message.as_bytes()[0], &[&message.as_bytes()[1..]]);
    }
    buffer.bytes().to_vec()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn no_startup_input_panics_or_is_accepted_as_a_password() {
        let seeds = [
            "\0\x03\0\x02user\0u\0options\0-c a=b\\ c --d=e\0_pq_.x\0y\0\0",
            "n,,n=,r=nonce",
            "c=biws,r=x,p=AAAA",
            "r=x,s=AAAA,i=4096",
            "SFATAL\0C28P01\0Mno\0\0",
            "set a.b = $a$;$a$; /* /* */ */ prepare p as select set_config($1, 'x'); deallocate \"p\" --",
        ];
        fuzzing::survives(
            fuzzing::INPUTS,
            seeds.map(|seed| seed.as_bytes().to_vec()).into(),
            postgres_startup,
        );
    }

    #[test]
    fn no_conversation_gets_a_forbidden_statement_through() {
        let conversation = |turns: &[&str]| {
            let turn = |(text, sender_bit): (&&str, u8)| {
                [vec![sender_bit | encode_messages(text).len() as u8], encode_messages(text)].concat()
            };
            turns.iter().zip([0, 0x80].into_iter().cycle()).flat_map(turn).collect()
        };
        let seeds = vec![
            conversation(&["Qselect 1|, Qsecret|", "T||, D||, CSELECT 1|, ZI, EC42601||, ZI", "F||||, X"]),
            conversation(&[
                "Ps|a|||, B|s|||||||, DP|, E|||||, S",
                "1, 2, n, CINSERT|, ZT",
                "P|secret|||, S",
                "3, 3, E|, ZE",
            ]),
            conversation(&[
                "P|copy|||, B||||||||, E|||||, S",
                "1, 2, G|||",
                "dx, c, S",
                "CCOPY|, Sa|b|, ZI",
                "Qé\\|",
            ]),
            conversation(&[
                "P|select pg_cancel_backend($1::int) as a|||, B|||||\x01|||\x017||, E|||||, S",
                "1, 3, 1, 2, 3, D||, CSELECT 1|, ZI",
                "Qselect pg_terminate_backend(7)|, QSTART_REPLICATION|",
                "T||, D||, CSELECT 1|, ZI, W|||, dx",
            ]),
        ];
        fuzzing::survives(fuzzing::INPUTS, seeds, postgres_relay);
    }
}
