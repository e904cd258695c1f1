//! The subset of AMQP 0-9-1 that a login needs: the server's `start`, `tune` and `open-ok`, or its `close`
//! (specification, section 1.4 and the table of classes).

use std::{io, sync::Arc, time::Duration};

use provider_sdk::{Fault, Login, Probe, network::Endpoint};
use rustls::ClientConfig;
use tokio::time::timeout;
use zeroize::Zeroizing;

use crate::connections::OWN_CONNECTION_NAME;
use crate::transport;
use crate::transport::AmqpTransport;

const HEADER: &[u8] = b"AMQP\0\0\x09\x01";
const FRAME_END: u8 = 0xCE;
const METHOD_FRAME: u8 = 1;
/// The highest frame type in AMQP 0-9-1.
const HEARTBEAT_FRAME: u8 = 8;
/// The class of all methods here.
const CONNECTION_CLASS: u16 = 10;
/// Maximum frame size. The limit before `tune` is 4096 bytes, but servers send slightly more.
const MAX_FRAME_BYTES: usize = 1 << 16;
const REPLY_SUCCESS: u16 = 200;
const ACCESS_REFUSED: u16 = 403;

const START: u16 = 10;
const START_OK: u16 = 11;
const TUNE: u16 = 30;
const TUNE_OK: u16 = 31;
const OPEN: u16 = 40;
const OPEN_OK: u16 = 41;
const CLOSE: u16 = 50;
const CLOSE_OK: u16 = 51;

/// A method of the class `connection`, with its arguments.
struct AmqpMethod {
    number: u16,
    arguments: Vec<u8>,
}

/// Logs in, opens the virtual host and closes the connection.
pub async fn probe(
    server: &Endpoint,
    tls: Option<Arc<ClientConfig>>,
    login: &Login,
    vhost: &str,
    time_limit: Duration,
) -> Probe {
    let attempt = async {
        let mut stream =
            AmqpTransport::open(server, tls).await.map_err(|error| transport::classify_io_error(&error))?;
        if let Some(refused) = authenticate(&mut stream, login).await? {
            return Ok(refused);
        }
        Ok(open_vhost(&mut stream, vhost).await)
    };
    let probe = match timeout(time_limit, attempt).await {
        Ok(outcome) => outcome,
        Err(_) => Err(Fault::unreachable("timed out waiting for a response")),
    };
    probe.unwrap_or_else(|fault| Probe::Unknown(fault.with_context(&format!("AMQP at {server}"))))
}

/// Sends the password. Returns the refusal, or `None` if the password is accepted.
async fn authenticate(stream: &mut AmqpTransport, login: &Login) -> Result<Option<Probe>, Fault> {
    let io_fault = |error: io::Error| transport::classify_io_error(&error);
    stream.write(HEADER).await.map_err(io_fault)?;
    let first = receive_method(stream).await.map_err(io_fault)?;
    if first.number != START {
        return Err(Fault::unreachable(format!(
            "the server did not send `connection.start`: {}",
            first.describe()
        )));
    }
    stream.write(&start_ok(login)).await.map_err(io_fault)?;
    // With `authentication_failure_close` the server always reports a refusal, so a dropped connection proves nothing.
    let response = receive_method(stream).await.map_err(io_fault)?;
    match (response.number, response.reply_code()) {
        (TUNE, _) => {
            // Accepts the server's `channel-max` (2 bytes) and `frame-max` (4 bytes), and sets `heartbeat` to 0 (off).
            let limits = response.arguments.get(..6).unwrap_or(&[0; 6]);
            stream.write(&encode_frame(TUNE_OK, &[limits, &[0, 0]].concat())).await.map_err(io_fault)?;
            Ok(None)
        }
        (CLOSE, ACCESS_REFUSED) => Ok(Some(Probe::Refused(response.describe()))),
        _ => Err(Fault::unreachable(response.describe())),
    }
}

/// Opens the virtual host. The password has been accepted, whatever happens here.
async fn open_vhost(stream: &mut AmqpTransport, vhost: &str) -> Probe {
    // The two zeros are reserved fields.
    let open = [&short_string(vhost)[..], &[0, 0]].concat();
    let exchange = async {
        stream.write(&encode_frame(OPEN, &open)).await?;
        receive_method(stream).await
    };
    match exchange.await {
        Ok(response) if response.number == OPEN_OK => {
            close_connection(stream).await;
            Probe::Live
        }
        Ok(response) => Probe::Admitted(response.describe()),
        Err(error) => Probe::Admitted(format!("the virtual host `{vhost}` was not opened: {error}")),
    }
}

/// Closes the connection cleanly, so that the server logs no warning and stops counting it.
async fn close_connection(stream: &mut AmqpTransport) {
    let mut arguments = REPLY_SUCCESS.to_be_bytes().to_vec();
    // An empty reply text (1 byte), and no class and method that caused the close (2 bytes each).
    arguments.extend([0; 5]);
    if stream.write(&encode_frame(CLOSE, &arguments)).await.is_ok() {
        while let Ok(response) = receive_method(stream).await {
            if response.number == CLOSE_OK {
                break;
            }
        }
    }
}

/// Reads the next `connection` method, and skips other frames.
async fn receive_method(stream: &mut AmqpTransport) -> io::Result<AmqpMethod> {
    let protocol_error = || io::Error::other("the server does not speak AMQP 0-9-1");
    loop {
        // A frame is a type (1 byte), a channel (2), a size (4), the payload and `FRAME_END`.
        let mut head = [0; 7];
        stream.read_exact(&mut head).await?;
        let [kind, _, _, size @ ..] = head;
        let size = usize::try_from(u32::from_be_bytes(size)).unwrap_or(usize::MAX);
        if kind > HEARTBEAT_FRAME || size > MAX_FRAME_BYTES {
            return Err(protocol_error());
        }
        let mut payload = vec![0; size + 1];
        stream.read_exact(&mut payload).await?;
        if payload.pop() != Some(FRAME_END) {
            return Err(protocol_error());
        }
        match payload[..] {
            [class_high, class_low, high, low, ..]
                if kind == METHOD_FRAME
                    && u16::from_be_bytes([class_high, class_low]) == CONNECTION_CLASS =>
            {
                return Ok(AmqpMethod {
                    number: u16::from_be_bytes([high, low]),
                    arguments: payload.split_off(4),
                });
            }
            _ => {}
        }
    }
}

impl AmqpMethod {
    /// Returns the reply code of a `close`, or 0 for other methods.
    fn reply_code(&self) -> u16 {
        match self.arguments[..] {
            [high, low, ..] if self.number == CLOSE => u16::from_be_bytes([high, low]),
            _ => 0,
        }
    }

    /// Returns the reply text of a `close`, or a description of another method.
    fn describe(&self) -> String {
        let text = match &self.arguments[..] {
            [_, _, length, rest @ ..] if self.number == CLOSE => rest.get(..usize::from(*length)),
            _ => None,
        };
        match text {
            Some(text) => String::from_utf8_lossy(text).into_owned(),
            None => format!("an unexpected response ({CONNECTION_CLASS}, {})", self.number),
        }
    }
}

/// Builds the response to `start`, which carries the password with the PLAIN mechanism (RFC 4616).
fn start_ok(login: &Login) -> Zeroizing<Vec<u8>> {
    // A table entry is a name with its length, a type (`t` boolean, `F` table, `S` string) and a value.
    const CAPABILITY: &[u8] = b"\x1cauthentication_failure_closet\x01";
    let capabilities = [&short_string("capabilities")[..], b"F", &long_string(CAPABILITY)].concat();
    let name =
        [&short_string("connection_name")[..], b"S", &long_string(OWN_CONNECTION_NAME.as_bytes())].concat();
    let response =
        Zeroizing::new([b"\0", login.principal.as_bytes(), b"\0", login.password().as_bytes()].concat());
    let response = Zeroizing::new(long_string(&response));
    let properties = long_string(&[capabilities, name].concat());
    let arguments = [&properties[..], &short_string("PLAIN"), &response, &short_string("en_US")].concat();
    Zeroizing::new(encode_frame(START_OK, &Zeroizing::new(arguments)))
}

fn encode_frame(method: u16, arguments: &[u8]) -> Vec<u8> {
    let size = u32::try_from(arguments.len() + 4).unwrap_or(u32::MAX);
    let mut frame = Vec::with_capacity(arguments.len() + 12);
    frame.extend([METHOD_FRAME, 0, 0]);
    frame.extend(size.to_be_bytes());
    frame.extend(CONNECTION_CLASS.to_be_bytes());
    frame.extend(method.to_be_bytes());
    frame.extend(arguments);
    frame.push(FRAME_END);
    frame
}

/// Encodes a short string: a length byte, then at most 255 bytes.
fn short_string(text: &str) -> Vec<u8> {
    let length = u8::try_from(text.len()).unwrap_or(u8::MAX);
    [&[length], &text.as_bytes()[..usize::from(length)]].concat()
}

fn long_string(bytes: &[u8]) -> Vec<u8> {
    [&u32::try_from(bytes.len()).unwrap_or(u32::MAX).to_be_bytes()[..], bytes].concat()
}

#[cfg(test)]
mod tests {
    use secrecy::SecretString;
    use tokio::{
        io::{AsyncReadExt as _, AsyncWriteExt as _},
        net::TcpListener,
    };

    use super::*;

    /// Probes a mock server that sends these responses in turn and then closes the connection.
    async fn probe_mock(responses: Vec<Vec<u8>>) -> Probe {
        let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
        let server = Endpoint { host: "127.0.0.1".into(), port: listener.local_addr().unwrap().port() };
        let serving = tokio::spawn(async move {
            let mut stream = listener.accept().await.unwrap().0;
            for response in responses {
                let mut request = [0; 1024];
                assert_ne!(stream.read(&mut request).await.unwrap(), 0);
                stream.write_all(&response).await.unwrap();
            }
            stream.shutdown().await.unwrap();
            // Unread data would reset the connection, and the last response would be lost.
            drop(stream.read_to_end(&mut Vec::new()).await);
        });
        let login = Login::new("app", SecretString::from("password"));
        let probe = probe(&server, None, &login, "/", Duration::from_secs(20)).await;
        serving.await.unwrap();
        probe
    }

    fn close_frame(code: u16, text: &str) -> Vec<u8> {
        encode_frame(CLOSE, &[&code.to_be_bytes()[..], &short_string(text), &[0; 4]].concat())
    }

    #[tokio::test]
    async fn only_an_explicit_refusal_counts_as_refused() {
        let greeting = || encode_frame(START, &[0, 9]);
        let refused = probe_mock(vec![greeting(), close_frame(403, "ACCESS_REFUSED")]).await;
        assert_eq!(refused, Probe::Refused("ACCESS_REFUSED".into()));
        for unclear in [vec![], vec![greeting()], vec![greeting(), close_frame(320, "CONNECTION_FORCED")]] {
            assert!(matches!(probe_mock(unclear).await, Probe::Unknown(_)));
        }
        assert!(matches!(probe_mock(vec![b"AMQP\0\0\x09\x01".to_vec()]).await, Probe::Unknown(_)));
    }

    #[tokio::test]
    async fn a_password_counts_as_accepted_even_if_the_virtual_host_is_denied() {
        let tune = encode_frame(TUNE, &[7, 255, 0, 2, 0, 0, 0, 60]);
        let refused = close_frame(530, "NOT_ALLOWED");
        let admitted = probe_mock(vec![encode_frame(START, &[0, 9]), tune, refused]).await;
        assert_eq!(admitted, Probe::Admitted("NOT_ALLOWED".into()));
    }
}
