//! A connection to PostgreSQL: logging in, the gate's own statements, and cancelling.

use std::{io, sync::Arc, time::Duration};

use postgres_protocol::authentication::md5_hash;
use rustls_pki_types::ServerName;
use secrecy::{ExposeSecret as _, SecretString};
use sha2::{Digest as _, Sha256};
use socket2::{SockRef, TcpKeepalive};
use tokio::{
    io::{AsyncReadExt as _, AsyncWriteExt as _},
    net::TcpStream,
    sync::Mutex,
    time::timeout,
};
use tokio_rustls::TlsConnector;

use super::{
    buffer::{Buffer, Peer},
    scram::{self, Keys, Salt, ScramBinding},
    settings::Route,
    startup,
    wire::{self, Fields, HEADER_BYTES, SqlError, Violation},
};
use crate::session::{Login, channel_binding};

const CONNECT_TIMEOUT: Duration = Duration::from_secs(10);
const CANCEL_TIMEOUT: Duration = Duration::from_secs(2);
const CLOSE_TIMEOUT: Duration = Duration::from_secs(1);
/// Firewalls forget silent connections.
const KEEPALIVE: TcpKeepalive = TcpKeepalive::new().with_time(Duration::from_secs(30));
/// For one message before the login is accepted.
const LOGIN_BYTES: usize = 16 << 10;
/// For all that one of the gate's own batches is answered with.
const ANSWER_BYTES: usize = 256 << 20;
/// Salted passwords that a listener keeps.
const KEPT_KEYS: usize = 64;

#[derive(Debug, thiserror::Error)]
pub(super) enum UpstreamError {
    /// After one that is not fatal, the connection can be used further.
    #[error(transparent)]
    Sql(#[from] SqlError),
    #[error(transparent)]
    Io(#[from] io::Error),
}

impl UpstreamError {
    /// PgBouncer gives every refusal the code of a protocol violation.
    pub fn is_about_the_login(&self) -> bool {
        matches!(self, Self::Sql(SqlError { code, message, .. })
            if code.starts_with("28") || code == "08P01" && message.contains("authentication failed"))
    }

    pub fn is_unknown_database(&self) -> bool {
        matches!(self, Self::Sql(SqlError { code, message, .. })
            if code == "3D000" || code == "08P01" && message.contains("no such database"))
    }
}

impl From<Violation> for UpstreamError {
    fn from(violation: Violation) -> Self {
        Self::Io(violation.into())
    }
}

/// NULL is empty.
pub(super) type Row = Vec<Vec<u8>>;

pub(super) struct Upstream {
    pub peer: Peer,
    pub canceller: Canceller,
    /// Parameters and notifications that came while the gate spoke for itself.
    pub aside: Buffer,
}

impl Upstream {
    pub async fn connect(
        route: Route,
        salted: &SaltedPasswords,
        login: &Login,
        database: &str,
        parameters: &[(String, String)],
    ) -> Result<Self, UpstreamError> {
        let mut packet = startup::VERSION.to_vec();
        let others = parameters.iter().map(|(name, value)| (name.as_str(), value.as_str()));
        for (name, value) in [("user", login.username()), ("database", database)].into_iter().chain(others) {
            packet.extend([startup::to_bytes(name), vec![0], startup::to_bytes(value), vec![0]].concat());
        }
        let connect = async {
            let (mut peer, binding) = dial(&route).await?;
            peer.output.packet(&[&packet, &[0]]);
            authenticate(&mut peer, salted, login, route.is_trusted, binding.as_deref()).await?;
            let canceller = Canceller { route, key: Vec::new() };
            let mut upstream = Self { peer, canceller, aside: Buffer::default() };
            upstream.answer().await?;
            Ok(upstream)
        };
        timeout(CONNECT_TIMEOUT, connect).await.map_err(io::Error::from)?
    }

    /// The value of a boolean parameter, if the server has reported it since the login.
    pub fn is_reported_on(&self, name: &str) -> Option<bool> {
        let mut rest = self.aside.bytes();
        loop {
            let (tag, length) = wire::header(rest).ok()??;
            let mut fields = Fields(rest.get(HEADER_BYTES..length)?);
            if tag == b'S' && fields.text() == Ok(name.as_bytes()) {
                return Some(fields.text() == Ok(b"on"));
            }
            rest = &rest[length..];
        }
    }

    /// Runs a quick query on a connection that no caller has used yet, and returns its first value.
    pub async fn query_value(&mut self, sql: &str) -> Result<Vec<u8>, UpstreamError> {
        self.peer.output.message(b'Q', &[sql.as_bytes(), &[0]]);
        let rows = timeout(CONNECT_TIMEOUT, self.answer()).await.map_err(io::Error::from)??;
        Ok(rows.into_iter().flatten().next().unwrap_or_default())
    }

    /// Ends the batch that stands in the output, and gives its rows.
    pub async fn sync(&mut self) -> Result<Vec<Row>, UpstreamError> {
        self.peer.output.message(b'S', &[]);
        self.answer().await
    }

    /// Reads up to the next ReadyForQuery.
    pub async fn answer(&mut self) -> Result<Vec<Row>, UpstreamError> {
        let (mut rows, mut failure, mut left) = (Vec::new(), None::<SqlError>, ANSWER_BYTES);
        loop {
            let (tag, body) = self.peer.receive(left).await?;
            left -= body.len();
            match tag {
                b'Z' => return failure.map_or(Ok(rows), |error| Err(error.into())),
                b'E' => match SqlError::read(&body) {
                    error if error.is_fatal => return Err(error.into()),
                    error => failure = Some(error),
                },
                b'D' => {
                    let mut fields = Fields(&body);
                    let values =
                        (0..fields.count()?).map(|_| Ok(fields.value()?.unwrap_or_default().to_vec()));
                    rows.push(values.collect::<Result<Row, Violation>>()?);
                }
                b'K' => self.canceller.key = body,
                b'S' | b'A' => self.aside.message(tag, &[&body]),
                _ => {}
            }
        }
    }

    /// Says goodbye, so that the server does not log a lost connection.
    pub async fn close(mut self) {
        self.peer.output.message(b'X', &[]);
        self.peer.farewell(None).await;
    }

    /// Also waits until the server has closed its side, after which the session no longer counts towards connection limits.
    pub async fn close_and_wait(mut self) {
        self.peer.output.message(b'X', &[]);
        let closed = async { while self.peer.receive(LOGIN_BYTES).await.is_ok() {} };
        if timeout(CLOSE_TIMEOUT, closed).await.is_err() {
            tracing::debug!("the upstream has not closed a connection in time");
        }
    }
}

/// Cancels what one connection runs.
#[derive(Clone)]
pub(super) struct Canceller {
    route: Route,
    /// The process id and its secret.
    pub key: Vec<u8>,
}

impl Canceller {
    pub async fn cancel(&self) {
        let cancel = async {
            let (mut peer, _) = dial(&self.route).await?;
            peer.output.packet(&[&startup::CANCEL, &self.key]);
            peer.write().await?;
            // The server answers by closing. PgBouncer drops a request whose sender leaves before that.
            peer.read().await.ok();
            io::Result::Ok(())
        };
        if let Err(error) = timeout(CANCEL_TIMEOUT, cancel).await.unwrap_or_else(|late| Err(late.into())) {
            tracing::warn!(%error, "a query could not be cancelled at the upstream");
        }
    }
}

/// The newest ones, by the hash of their password.
#[derive(Default)]
pub(super) struct SaltedPasswords(Mutex<Vec<([u8; 32], Arc<Keys>)>>);

impl SaltedPasswords {
    /// Connections that come at the same time wait for one hashing.
    async fn keys(&self, password: &SecretString, salt: &Salt) -> io::Result<Arc<Keys>> {
        let hash: [u8; 32] = Sha256::digest(password.expose_secret()).into();
        let mut kept = self.0.lock().await;
        if let Some((_, keys)) = kept.iter().find(|(known, keys)| *known == hash && keys.salt == *salt) {
            return Ok(Arc::clone(keys));
        }
        let (password, salt) = (password.clone(), salt.clone());
        let keys = Arc::new(tokio::task::spawn_blocking(move || Keys::new(&password, salt)).await?);
        kept.truncate(KEPT_KEYS - 1);
        kept.insert(0, (hash, Arc::clone(&keys)));
        Ok(keys)
    }
}

/// Also returns the data for channel binding, if the connection has any.
async fn dial(route: &Route) -> io::Result<(Peer, Option<Vec<u8>>)> {
    let connect = TcpStream::connect((route.host.as_str(), route.port));
    let mut stream = timeout(route.dial_timeout.unwrap_or(CONNECT_TIMEOUT), connect).await??;
    stream.set_nodelay(true)?;
    SockRef::from(&stream).set_tcp_keepalive(&KEEPALIVE)?;
    let Some(config) = &route.tls else { return Ok((Peer::new(stream), None)) };
    stream.write_all(&[8_u32.to_be_bytes(), startup::TLS].concat()).await?;
    if stream.read_u8().await? != b'S' {
        return Err(io::Error::other("it offers no TLS; turn that on, or set `postgres.sslmode`"));
    }
    let name = ServerName::try_from(route.host.clone()).map_err(io::Error::other)?;
    let stream = TlsConnector::from(Arc::clone(config)).connect(name, stream).await?;
    let binding = stream.get_ref().1.peer_certificates().and_then(|chain| channel_binding(chain.first()?));
    Ok((Peer::new(stream), binding))
}

async fn authenticate(
    peer: &mut Peer,
    salted: &SaltedPasswords,
    login: &Login,
    is_trusted: bool,
    binding: Option<&[u8]>,
) -> Result<(), UpstreamError> {
    let password = login.password().expose_secret().as_bytes();
    match request(peer).await? {
        (0, _) => return Ok(()),
        (3 | 5, _) if !is_trusted => {
            return Err(Violation(
                "it asks for the password without SCRAM, which needs `sslmode: verify-full`",
            )
            .into());
        }
        (3, _) => peer.output.message(b'p', &[password, &[0]]),
        (5, salt) => {
            let hash = md5_hash(login.username().as_bytes(), password, Fields(&salt).array()?);
            peer.output.message(b'p', &[hash.as_bytes(), &[0]]);
        }
        (10, offered) if offered.split(|byte| *byte == 0).any(|name| name == scram::MECHANISM) => {
            let offers_binding = offered.split(|byte| *byte == 0).any(|name| name == scram::MECHANISM_PLUS);
            let binding = ScramBinding::new(binding, offers_binding);
            let client = scram::Client::new(binding);
            let first = client.first();
            let length = (first.len() as u32).to_be_bytes();
            peer.output.message(b'p', &[binding.mechanism(), &[0], &length, first.as_bytes()]);
            let challenge = client.challenge(&expect(peer, 11).await?)?;
            let (last, proof) = challenge.answer(&*salted.keys(login.password(), &challenge.salt).await?);
            peer.output.message(b'p', &[last.as_bytes()]);
            if expect(peer, 12).await? != proof.as_bytes() {
                return Err(Violation("it cannot prove that it knows the password").into());
            }
        }
        _ => return Err(Violation("it asks for another method than SCRAM-SHA-256, md5 or password").into()),
    }
    expect(peer, 0).await.map(drop)
}

async fn expect(peer: &mut Peer, step: u32) -> Result<Vec<u8>, UpstreamError> {
    match request(peer).await? {
        (found, data) if found == step => Ok(data),
        _ => Err(Violation("it leaves out a step of the login").into()),
    }
}

/// The number and data of the next authentication request.
async fn request(peer: &mut Peer) -> Result<(u32, Vec<u8>), UpstreamError> {
    match peer.receive(LOGIN_BYTES).await? {
        (b'R', body) => {
            let mut fields = Fields(&body);
            Ok((u32::from_be_bytes(fields.array()?), fields.0.to_vec()))
        }
        (b'E', body) => Err(SqlError::read(&body).into()),
        _ => Err(Violation("it does not answer as PostgreSQL does").into()),
    }
}
