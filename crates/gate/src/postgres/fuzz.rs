//! Fuzz entry points for the PostgreSQL protocol.

use std::{
    cell::RefCell,
    sync::{Arc, LazyLock},
};

use super::{
    buffer::Buffer,
    hints::{CustomSettings, Hints, prepare_of, query_of_prepare, resumes_another},
    relay::{Guard, Mode, Pause, Relay, Stop},
    scram::{Client, Keys, Salt, ScramBinding, Server},
    startup::Packet,
    wire::{self, CancelKey, Fields, HEADER_BYTES, RowShape, SqlError},
};
use crate::{Cause, Refusal, SqlDepth, Statement, record::Call};

/// Parses the bytes as each message that is read before authentication, and as SQL text.
///
/// # Panics
///
/// If the bytes are accepted as a password.
pub fn postgres_startup(data: &[u8]) {
    static KEYS: LazyLock<Keys> = LazyLock::new(|| Keys::new(&"pencil".into(), Salt::random()));
    if let Ok(Packet::Startup(startup)) = Packet::read(data) {
        assert!(startup.parameters.iter().all(|(name, _)| name != "user"));
        assert!(startup.parameters.iter().all(|(_, value)| !super::startup::to_bytes(value).contains(&0)));
        drop(startup.negotiation());
        drop(startup.as_statements());
    }
    for binding in [ScramBinding::Unsupported, ScramBinding::Unused, ScramBinding::Certificate(b"hash")] {
        let firsts = [data, b"n,,n=,r=x", b"p=tls-server-end-point,,n=,r=x"];
        for server in firsts.into_iter().flat_map(|first| Server::new(&KEYS, binding, first)) {
            assert_eq!(server.finish(&KEYS, data), None);
        }
    }
    assert!(Client::new(ScramBinding::Unsupported).challenge(data).is_err());
    drop(SqlError::read(data));
    Hints::of(data, &mut CustomSettings::default());
    prepare_of(data, b"p");
    query_of_prepare(data);
    resumes_another(data);
    RowShape::of(data);
}

/// Interprets the bytes as a conversation between a caller and an upstream. Each turn starts with a byte whose highest
/// bit selects the sender and whose other bits are the length.
///
/// # Panics
///
/// If a forbidden statement or a malformed message reaches the upstream.
pub fn postgres_relay(data: &[u8]) {
    for mode in [Mode::Judged, Mode::Recorded, Mode::Counted] {
        let mut relay = Relay::new(Forbidding::new("secret"), mode, mode == Mode::Judged);
        let [mut requests, mut sent, mut responses, mut received] = <[Buffer; 4]>::default();
        let mut turns = Fields(data);
        while let Ok([turn]) = turns.array() {
            let Ok(bytes) = turns.bytes(usize::from(turn & 0x7f)) else { break };
            if turn < 0x80 { &mut requests } else { &mut responses }.put(bytes);
            relay.pause = if turn == 0 { Pause::ToMove } else { Pause::No };
            if relay.answers(&mut responses, &mut received).is_err()
                || take(&mut relay, &mut requests, &mut sent).is_err()
            {
                break;
            }
        }
        relay.record_cut("the input is over");
        while let Some((tag, length)) = wire::header(sent.bytes()).expect("only messages are sent")
            && let Some(body) = sent.bytes().get(HEADER_BYTES..length)
        {
            let text = body.split(|byte| *byte == 0).nth(usize::from(tag == b'P')).unwrap_or_default();
            let is_forbidden = matches!(tag, b'Q' | b'P') && memchr::memmem::find(text, b"secret").is_some();
            assert!(mode != Mode::Judged || !(is_forbidden || tag == b'F'));
            sent.consume(length);
        }
    }
}

/// Relays as many requests as possible, analyzing statements when the relay needs them.
pub(super) fn take(
    relay: &mut Relay<Forbidding>,
    input: &mut Buffer,
    output: &mut Buffer,
) -> Result<Stop, SqlError> {
    loop {
        match relay.requests(input, output)? {
            Stop::Read(text) => relay.has_read(Ok(resolve(&text))),
            stop @ (Stop::Starved(_) | Stop::Waiting | Stop::Paused | Stop::Left) => return Ok(stop),
        }
    }
}

/// Stands in for the parser.
pub(super) fn resolve(text: &str) -> Arc<Statement> {
    let kinds =
        ["commit", "prepare transaction"].contains(&text).then_some("transaction").into_iter().collect();
    Arc::new(Statement { text: text.into(), kinds, ..Statement::default() })
}

/// A test guard that refuses statements containing `word`, and collects the recorded calls. Process 7 is another
/// connection.
pub(super) struct Forbidding {
    pub word: &'static str,
    pub calls: RefCell<Vec<Call>>,
}

impl Forbidding {
    pub fn new(word: &'static str) -> Self {
        Self { word, calls: RefCell::default() }
    }
}

impl Guard for Forbidding {
    fn known(&self, _: &str) -> Option<Arc<Statement>> {
        None
    }

    fn read_without_catalog(&self, text: &str) -> Arc<Statement> {
        Arc::new(Statement { depth: SqlDepth::Stripped, text: text.into(), ..Statement::default() })
    }

    fn can_judge(&self, statement: &Statement) -> bool {
        statement.depth == SqlDepth::Resolved
    }

    fn judge(&self, statement: &Arc<Statement>) -> Result<(), Refusal> {
        if !self.can_judge(statement) || statement.text.contains(self.word) {
            return Err(Refusal::new(Cause::Forbidden, "forbidden", "ask"));
        }
        Ok(())
    }

    fn count_request(&self) -> Result<(), Refusal> {
        Ok(())
    }

    fn connection_of(&self, process_id: i32) -> Option<CancelKey> {
        (process_id == 7).then_some([7; 8])
    }

    fn spend(&self, _: u64, _: u64) -> Result<(), Refusal> {
        Ok(())
    }

    fn record(&self, call: Call) {
        self.calls.borrow_mut().push(call);
    }
}

/// Encodes comma-separated messages, each written as a tag and a body with `|` for each zero byte.
#[cfg(test)]
pub(super) fn messages(text: &str) -> Vec<u8> {
    let mut buffer = Buffer::default();
    for message in text.replace('|', "\0").split(", ").filter(|message| !message.is_empty()) {
        buffer.message(message.as_bytes()[0], &[&message.as_bytes()[1..]]);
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
            let turn =
                |(text, who): (&&str, u8)| [vec![who | messages(text).len() as u8], messages(text)].concat();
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
