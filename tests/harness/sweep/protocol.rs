//! Knows where each protocol's requests end, and how its servers refuse a permission.
//!
//! Where the protocol shows the user, only the login of the administrative user is denied. A server that refuses the
//! login under test has not failed, but answered.

use std::collections::BTreeMap;

use memchr::memmem::find;

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum WireProtocol {
    Postgres,
    MySql,
    Redis,
    Ldap,
    MongoDb,
    Kafka,
    Demo,
    Http,
    /// Plain HTTP from the client, and TLS to the server.
    HttpOverTls,
    /// The whole connection is one call, which can only be cut.
    Opaque,
}

pub(super) enum CallDenial {
    Respond(Vec<u8>),
    /// The server gets a request that it refuses, which keeps pipelined responses in order.
    Replace(Vec<u8>),
}

pub(super) struct WireCall {
    pub text: String,
    pub denial: Option<CallDenial>,
}

/// The client's half of one connection.
pub(super) struct RequestReader {
    protocol: WireProtocol,
    pub buffer: Vec<u8>,
    request_count: usize,
    /// PostgreSQL's prepared statements, and the text of the one that was bound last.
    statements: BTreeMap<Vec<u8>, String>,
    bound: String,
}

impl RequestReader {
    pub fn new(protocol: WireProtocol) -> Self {
        Self {
            protocol,
            buffer: Vec::with_capacity(1 << 16),
            request_count: 0,
            statements: BTreeMap::new(),
            bound: String::new(),
        }
    }

    /// Takes a complete request from the buffer. One that expects no response is not a call.
    pub fn next_request(&mut self) -> Option<(Vec<u8>, Option<WireCall>)> {
        let length = self.request_length().filter(|length| (1..=self.buffer.len()).contains(length))?;
        let request: Vec<u8> = self.buffer.drain(..length).collect();
        self.request_count += 1;
        let call = match self.protocol {
            WireProtocol::Postgres => self.postgres_call(&request),
            WireProtocol::MySql => mysql_call(&request),
            WireProtocol::Redis => Some(redis_call(&request)),
            WireProtocol::Ldap => ldap_call(&request),
            WireProtocol::MongoDb => Some(mongodb_call(&request)),
            WireProtocol::Kafka => Some(kafka_call(&request)),
            WireProtocol::Demo => (!request.starts_with(b"QUIT"))
                .then(|| respond(printable(&request), Some(b"ERROR denied\n".to_vec()))),
            WireProtocol::Http | WireProtocol::HttpOverTls => {
                Some(http_call(&request)).filter(|call| !is_later_page(&call.text))
            }
            WireProtocol::Opaque => (self.request_count == 1).then(|| respond("connect", None)),
        };
        Some((request, call))
    }

    /// Turns PostgreSQL's "no such portal" into "insufficient privilege".
    pub fn adjust_response(&self, response: &mut [u8]) {
        if self.protocol == WireProtocol::Postgres
            && let Some(at) = find(response, b"\0C34000\0")
        {
            response[at + 2..at + 7].copy_from_slice(b"42501");
        }
    }

    fn request_length(&self) -> Option<usize> {
        let bytes = &self.buffer[..];
        Some(match self.protocol {
            WireProtocol::Postgres if *bytes.first()? == 0 => big_endian(bytes.get(..4)?),
            WireProtocol::Postgres => 1 + big_endian(bytes.get(1..5)?),
            WireProtocol::MySql => 4 + big_endian(bytes.get(..3)?.iter().rev()),
            WireProtocol::MongoDb => big_endian(bytes.get(..4)?.iter().rev()),
            WireProtocol::Kafka => 4 + big_endian(bytes.get(..4)?),
            WireProtocol::Ldap => ber_lengths(bytes).map(|(header, content)| header + content)?,
            WireProtocol::Demo => find(bytes, b"\n")? + 1,
            WireProtocol::Redis => {
                let count: usize = printable(bytes.get(1..find(bytes, b"\r\n")?)?).parse().unwrap();
                memchr::memmem::find_iter(bytes, b"\r\n").nth(2 * count)? + 2
            }
            WireProtocol::Http | WireProtocol::HttpOverTls => {
                let head = String::from_utf8_lossy(&bytes[..find(bytes, b"\r\n\r\n")?]).to_ascii_lowercase();
                let body = head.lines().find_map(|line| line.strip_prefix("content-length: "));
                head.len() + 4 + body.map_or(0, |length| length.parse().unwrap())
            }
            WireProtocol::Opaque => bytes.len(),
        })
    }

    fn postgres_call(&mut self, request: &[u8]) -> Option<WireCall> {
        let message = |tag: u8, body: &[u8]| [&[tag][..], &length_of(body, 4).to_be_bytes(), body].concat();
        let fields: Vec<&[u8]> = request[5..].split(|byte| *byte == 0).collect();
        match request[0] {
            0 => {
                let denial =
                    find(request, b"user\0revolve\0").map(|_| message(b'E', b"SFATAL\0C28000\0Mdenied\0\0"));
                return Some(respond(if denial.is_some() { "admin login" } else { "login" }, denial));
            }
            b'p' => return Some(respond("authenticate", None)),
            b'Q' => return Some(replace(printable(fields[0]), message(b'Q', b"CLOSE denied\0"))),
            b'E' => return Some(replace(&self.bound, message(b'E', b"denied\0\0\0\0\0"))),
            b'P' => drop(self.statements.insert(fields[0].to_vec(), printable(fields[1]))),
            b'B' => self.bound.clone_from(&self.statements[fields[1]]),
            _ => {}
        }
        None
    }
}

fn mysql_call(request: &[u8]) -> Option<WireCall> {
    let error = |code: u16, state: &[u8]| {
        let body = [&[0xff][..], &code.to_le_bytes(), state, b"Access denied"].concat();
        Some([&length_of(&body, 0).to_le_bytes()[..3], &[request[3] + 1], &body].concat())
    };
    Some(match request[3..] {
        // A query, and the preparation of a statement.
        [0, 0x03 | 0x16, ..] => respond(printable(&request[5..]), error(1227, b"#42000")),
        [0, 0x17, ref arguments @ ..] => respond(format!("execute {arguments:?}"), error(1227, b"#42000")),
        [0, ..] => return None,
        [1, ..] if request[36..].starts_with(b"revolve\0") => respond("admin login", error(1045, b"#28000")),
        _ => respond("login", None),
    })
}

fn redis_call(request: &[u8]) -> WireCall {
    let text = Vec::from_iter(String::from_utf8_lossy(request).lines().skip(2).step_by(2)).join(" ");
    if text.contains("AUTH revolve ") {
        replace("admin login", b"AUTH revolve denied\r\n".to_vec())
    } else if text.contains("AUTH ") {
        respond("login", None)
    } else {
        // No user of the tests may run this command.
        replace(text, b"LASTSAVE\r\n".to_vec())
    }
}

fn ldap_call(request: &[u8]) -> Option<WireCall> {
    let content = &request[ber_lengths(request)?.0..];
    let (id, operation) = content.split_at(2 + usize::from(content[1]));
    let result = |tag: u8, code: u8| {
        Some([&[0x30, id[1] + 11][..], id, &[tag, 7, 0x0a, 1, code, 4, 0, 4, 0]].concat())
    };
    let describe = |verb: &str| format!("{verb} - {}", printable(&operation[2..]));
    Some(match operation[0] {
        0x60 if find(operation, b"cn=revolve,").is_some() => respond("admin login", result(0x61, 49)),
        0x60 => respond("login", None),
        0x63 => respond(describe("search"), result(0x65, 50)),
        0x4a => respond(describe("delete"), result(0x6b, 50)),
        tag @ (0x66 | 0x68 | 0x6e | 0x77) => respond(describe("operation"), result(tag + 1, 50)),
        _ => return None,
    })
}

fn mongodb_call(request: &[u8]) -> WireCall {
    // The command is the first key of the document.
    let text = printable(&request[26..]).replacen(' ', " - ", 1);
    let fields = b"\x01ok\0\0\0\0\0\0\0\0\0\x10code\0\x0d\0\0\0\x02errmsg\0\x07\0\0\0denied\0\0";
    let body =
        [&[0; 4], &request[4..8], &request[12..16], &[0; 5], &length_of(fields, 4).to_le_bytes(), fields]
            .concat();
    let needs_permission = !["sasl", "hello", "isMaster"].iter().any(|command| text.starts_with(command));
    // A login's nonce would hide that it is repeated.
    let text = if needs_permission { &text[..] } else { text.split(' ').next().unwrap() };
    respond(text, needs_permission.then(|| [&length_of(&body, 4).to_le_bytes()[..], &body].concat()))
}

fn kafka_call(request: &[u8]) -> WireCall {
    // The code 31 is CLUSTER_AUTHORIZATION_FAILED.
    let response = |result: &[u8]| {
        let body = [&request[8..12], &[0; 5], result].concat();
        Some([&length_of(&body, 0).to_be_bytes()[..], &body].concat())
    };
    match request[5] {
        key @ (29 | 50 | 60) => {
            respond(format!("describe {key} {}", printable(request)), response(&[0, 31, 1, 1, 0]))
        }
        51 => respond("alter", response(&[2, 1, 0, 31, 1, 0, 0])),
        key => respond(format!("login {key}"), None),
    }
}

fn http_call(request: &[u8]) -> WireCall {
    let text = String::from_utf8_lossy(request);
    let (kind, body) = if text.contains("AWS4-HMAC") {
        (
            "text/xml",
            "<ErrorResponse><Error><Code>AccessDenied</Code><Message>denied</Message></Error></ErrorResponse>",
        )
    } else {
        ("application/json", r#"{"denied":true}"#)
    };
    let head = format!(
        "HTTP/1.1 403 Forbidden\r\nconnection: close\r\ncontent-type: {kind}\r\ncontent-length: {}",
        body.len()
    );
    let call = format!("{} {}", text.lines().next().unwrap(), text.split_once("\r\n\r\n").unwrap().1);
    respond(call, Some(format!("{head}\r\n\r\n{body}").into_bytes()))
}

/// A list that includes the revoked keys gets longer with each rotation.
fn is_later_page(request: &str) -> bool {
    let page = request.split(['?', '&', ' ']).find_map(|part| part.strip_prefix("page="));
    page.is_some_and(|page| page.parse().is_ok_and(|number: u32| number > 2))
}

fn respond(text: impl Into<String>, denial: Option<Vec<u8>>) -> WireCall {
    WireCall { text: text.into(), denial: denial.map(CallDenial::Respond) }
}

fn replace(text: impl Into<String>, request: Vec<u8>) -> WireCall {
    WireCall { text: text.into(), denial: Some(CallDenial::Replace(request)) }
}

/// The lengths of an ASN.1 element's header and content.
fn ber_lengths(bytes: &[u8]) -> Option<(usize, usize)> {
    Some(match usize::from(*bytes.get(1)?) {
        short @ ..0x80 => (2, short),
        long => (long - 0x7e, big_endian(bytes.get(2..long - 0x7e)?)),
    })
}

fn big_endian<'a>(bytes: impl IntoIterator<Item = &'a u8>) -> usize {
    bytes.into_iter().fold(0, |number, byte| number << 8 | usize::from(*byte))
}

fn length_of(bytes: &[u8], header: usize) -> u32 {
    u32::try_from(bytes.len() + header).unwrap()
}

fn printable(bytes: &[u8]) -> String {
    let words = bytes.split(|byte| !byte.is_ascii_graphic()).filter(|word| !word.is_empty());
    Vec::from_iter(words.map(String::from_utf8_lossy)).join(" ")
}
