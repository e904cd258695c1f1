//! The startup handshake: takes a new socket to an admitted caller with an upstream connection.

use std::{io, net::IpAddr, sync::Arc, time::Duration};

use rustls_pki_types::CertificateDer;
use tokio::{
    io::{AsyncReadExt as _, AsyncWriteExt as _},
    net::TcpStream,
    time::timeout,
};

use super::{
    Shared, Visit,
    buffer::{Peer, Stream},
    connection::Connection,
    database_of,
    databases::Destination,
    lock, login,
    relay::{Guard as _, call},
    scram::{self, Keys, ScramBinding},
    startup::{PACKET_BYTES, Packet, Startup},
    upstream::{Upstream, UpstreamError},
    wire::{Fields, SqlError, Violation},
};
use crate::{
    Cause, Refusal,
    record::Outcome,
    session::{Login, Proof, Session},
};

/// Time limit for the caller's whole handshake, up to admission.
const GREETING_TIMEOUT: Duration = Duration::from_secs(10);
const PROOF_BYTES: usize = 16 << 10;
/// The session of a fixed password has no lease, and is kept for the next connection.
const LINGER: Duration = Duration::from_secs(30);
/// How many newer logins are tried after the upstream refuses one.
const RETRIES: usize = 2;
/// The first byte of a caller that begins with TLS, as `sslnegotiation=direct` does.
const TLS_HANDSHAKE: u8 = 0x16;

/// A caller that has sent its startup packet.
struct Arrival {
    peer: Peer,
    startup: Result<Startup, SqlError>,
    certificates: Vec<CertificateDer<'static>>,
}

pub(super) async fn greet(shared: &Arc<Shared>, stream: TcpStream, from: IpAddr) -> Option<Connection> {
    let authenticated = timeout(GREETING_TIMEOUT, async {
        let Some(Arrival { mut peer, startup, certificates }) = arrive(shared, stream).await? else {
            return Ok(None);
        };
        let authenticated = match startup {
            Ok(startup) => {
                prove(shared, &mut peer, &startup, certificates).await?.map(|proof| (startup, proof))
            }
            Err(error) => Err(error),
        };
        io::Result::Ok(Some((peer, authenticated)))
    });
    let authenticated = shared.entrance.stopping().run_until_cancelled(authenticated).await?;
    let (mut peer, authenticated) = match authenticated.unwrap_or_else(|elapsed| Err(elapsed.into())) {
        Ok(authenticated) => authenticated?,
        Err(error) => {
            tracing::debug!(%from, %error, "a caller disconnected during the handshake");
            return None;
        }
    };
    let error = match authenticated {
        Ok((startup, proof)) => match enter(shared, &startup, proof, from).await {
            Ok((visit, login, upstream)) => {
                peer.output.message(b'R', &[&[0; 4]]);
                return Some(Connection::new(visit, startup.parameters, peer, login, upstream));
            }
            Err(error) => error,
        },
        Err(error) => {
            shared.entrance.count_refusal();
            if shared.logged.is_news(Some(from), "refused") {
                let listener = &shared.entrance.listener().name;
                tracing::warn!(listener, %from, why = error.message, "a caller is refused");
            }
            error
        }
    };
    peer.farewell(Some(&error)).await;
    None
}

/// Negotiates TLS and reads the startup packet. Returns `None` after a cancel request, which is the only message on its
/// connection.
async fn arrive(shared: &Shared, mut stream: TcpStream) -> io::Result<Option<Arrival>> {
    let tls = shared.entrance.tls();
    let mut first = [0];
    stream.peek(&mut first).await?;
    if first != [TLS_HANDSHAKE] {
        // A caller may request each kind of encryption once.
        let mut encryption_requests = 0;
        loop {
            match packet(&mut stream).await? {
                Ok(Packet::Tls) if tls.is_some() => break stream.write_all(b"S").await?,
                Ok(Packet::Tls | Packet::Gss) if encryption_requests < 2 => stream.write_all(b"N").await?,
                Ok(Packet::Startup(_)) if tls.is_some() => {
                    let error = SqlError::fatal(
                        "28000",
                        "this listener needs TLS",
                        "connect with `sslmode=verify-full`",
                    );
                    return Ok(Some(Arrival {
                        peer: Peer::new(stream),
                        startup: Err(error),
                        certificates: Vec::new(),
                    }));
                }
                packet => return Ok(arrival(shared, stream, packet, Vec::new()).await),
            }
            encryption_requests += 1;
        }
    }
    let mut stream = tls.ok_or(Violation("this listener has no TLS"))?.accept(stream).await?;
    let certificates = stream.get_ref().1.peer_certificates().unwrap_or_default().to_vec();
    let packet = packet(&mut stream).await?;
    Ok(arrival(shared, stream, packet, certificates).await)
}

async fn arrival(
    shared: &Shared,
    stream: impl Stream + 'static,
    packet: Result<Packet, Violation>,
    certificates: Vec<CertificateDer<'static>>,
) -> Option<Arrival> {
    let startup = match packet {
        Ok(Packet::Cancel(key)) => {
            let canceller = lock(&shared.cancellers).get(&key).cloned()?;
            canceller.cancel().await;
            return None;
        }
        Ok(Packet::Startup(startup)) => Ok(startup),
        Ok(Packet::Tls | Packet::Gss) => Err(Violation("encryption was already requested").into()),
        Err(violation) => Err(violation.into()),
    };
    Some(Arrival { peer: Peer::new(stream), startup, certificates })
}

/// Reads exactly one packet and nothing beyond it, so plaintext cannot be mistaken for data sent over TLS.
async fn packet(stream: &mut impl Stream) -> io::Result<Result<Packet, Violation>> {
    let length = stream.read_u32().await? as usize;
    if !(8..=PACKET_BYTES).contains(&length) {
        return Ok(Err(Violation("this is not a PostgreSQL startup packet")));
    }
    let mut body = vec![0; length - 4];
    stream.read_exact(&mut body).await?;
    Ok(Packet::read(&body))
}

async fn prove(
    shared: &Shared,
    peer: &mut Peer,
    startup: &Startup,
    certificates: Vec<CertificateDer<'static>>,
) -> io::Result<Result<Proof, SqlError>> {
    if let Some(negotiation) = startup.negotiation() {
        peer.output.message(b'v', &[&negotiation]);
    }
    let proof = match &shared.fixed {
        Some((username, keys)) => {
            // A listener with a certificate only accepts TLS connections.
            let binding = shared.entrance.channel_binding();
            let last = scram(peer, keys, binding.as_deref().map(Vec::as_slice))
                .await?
                .filter(|_| *username == startup.user);
            last.map(|last| peer.output.message(b'R', &[&12_u32.to_be_bytes(), last.as_bytes()]))
                .map(|()| Proof::Password)
        }
        None if !certificates.is_empty() => Some(Proof::Certificate(certificates)),
        None => {
            let token = ask(peer, 3, &[]).await?;
            str::from_utf8(Fields(&token).text()?).ok().map(|token| Proof::Token(token.into()))
        }
    };
    // The message is logged, and an unknown user name may be a password or a token in the wrong field.
    let message = || match shared.fixed.as_ref().filter(|(username, _)| *username == startup.user) {
        Some((username, _)) => {
            format!("password authentication failed for user \"{}\"", username.escape_debug())
        }
        None => "password authentication failed".to_owned(),
    };
    Ok(proof.ok_or_else(|| Refusal::new(Cause::Unproven, message(), "").into()))
}

/// Runs the SCRAM exchange. Returns the server's final message if the caller knows the password.
async fn scram(peer: &mut Peer, keys: &Keys, certificate_hash: Option<&[u8]>) -> io::Result<Option<String>> {
    let plus = certificate_hash.map(|_| [scram::MECHANISM_PLUS, &[0]].concat()).unwrap_or_default();
    let initial = ask(peer, 10, &[&plus, scram::MECHANISM, &[0, 0]].concat()).await?;
    let mut fields = Fields(&initial);
    let chosen = fields.text()?;
    let binding = ScramBinding::new(certificate_hash, chosen == scram::MECHANISM_PLUS);
    if chosen != binding.mechanism() {
        return Ok(None);
    }
    let server = scram::Server::new(keys, binding, fields.value()?.unwrap_or_default())?;
    Ok(server.finish(keys, &ask(peer, 11, server.first.as_bytes()).await?))
}

/// Sends an authentication request, and returns the caller's response.
async fn ask(peer: &mut Peer, step: u32, data: &[u8]) -> io::Result<Vec<u8>> {
    peer.output.message(b'R', &[&step.to_be_bytes(), data]);
    match peer.receive(PROOF_BYTES).await? {
        (b'p', response) => Ok(response),
        _ => Err(Violation("the caller has sent no password").into()),
    }
}

async fn enter(
    shared: &Arc<Shared>,
    startup: &Startup,
    proof: Proof,
    from: IpAddr,
) -> Result<(Visit, Login, Upstream), SqlError> {
    check_no_token(startup, &proof)?;
    let is_fixed = shared.fixed.is_some();
    let (task, linger) = if is_fixed { ("", LINGER) } else { (startup.user.as_str(), Duration::ZERO) };
    let session = shared.entrance.admit(proof, task, from, linger).await?;
    let needs_verdict = shared.settings.judge && session.needs_sql_verdict();
    if needs_verdict && startup.replication().is_some() {
        let message =
            "policies apply to this caller's SQL, and cannot be checked on a replication connection";
        let remedy = "use a listener with a fixed password and `postgres: {judge: false}`";
        return Err(Refusal::new(Cause::Forbidden, message, remedy).into());
    }
    let first = login(&session).await?;
    // Drivers default the database to the user name. Here that is a task name, so use the login's database instead.
    let database = match startup.database.as_str() {
        "" if is_fixed => &startup.user,
        name if name.is_empty() || name == task => database_of(&first),
        name => name,
    };
    let database = Arc::<str>::from(database);
    let (login, upstream) = connect(shared, &session, first, &database, startup).await?;
    if let Some(databases) = &shared.databases {
        let replication = startup.replication().map(str::to_owned);
        databases.remember(Destination { database: database.to_string(), replication }).await;
    }
    let visit = Visit::new(shared, session, database, &login);
    if needs_verdict && let Err(error) = judge_parameters(&visit, startup).await {
        upstream.close().await;
        return Err(error);
    }
    Ok((visit, login, upstream))
}

/// Refuses a startup packet that contains a token, because records and the server's log keep its content. A setting may
/// legitimately contain a token other than the caller's own.
fn check_no_token(startup: &Startup, proof: &Proof) -> Result<(), Refusal> {
    proof.check_name("the user name", &startup.user)?;
    proof.check_name("the name of the database", &startup.database)?;
    startup.parameters.iter().try_for_each(|(name, value)| match name.as_str() {
        "application_name" => proof.check_name("`application_name`", value),
        _ => proof.check_absent_from("a startup parameter", value),
    })
}

async fn connect(
    shared: &Shared,
    session: &Session,
    mut login: Login,
    database: &str,
    startup: &Startup,
) -> Result<(Login, Upstream), SqlError> {
    let mut retries = 0..RETRIES;
    loop {
        let error = match shared.connect(&login, database, &startup.parameters).await {
            Ok(upstream) => return Ok((login, upstream)),
            Err(error) => error,
        };
        let mut remedy = "see the gate's log".to_owned();
        // Wait for a newer login after a rejected password, but not when `pg_hba.conf` rejects the connection.
        let is_not_admitted =
            matches!(&error, UpstreamError::Sql(error) if error.message.contains("pg_hba.conf"));
        if (error.is_about_the_login() && !is_not_admitted || login.is_superseded())
            && retries.next().is_some()
        {
            match session.login_after(&login).await {
                Ok(newer) => {
                    login = newer;
                    continue;
                }
                Err(refusal) => remedy = refusal.line(),
            }
        } else if let UpstreamError::Sql(error) = error {
            return Err(error);
        }
        if shared.logged.is_news(None, "upstream") {
            let listener = &shared.entrance.listener().name;
            tracing::warn!(listener, login = login.username(), %error, "the gate cannot log in at its upstream");
        }
        let message = format!("the gate cannot log in at its upstream: {error}");
        return Err(Refusal::new(Cause::Unavailable, message, remedy).into());
    }
}

async fn judge_parameters(visit: &Visit, startup: &Startup) -> Result<(), SqlError> {
    for set in startup.as_statements()? {
        let statement = visit.read(&set).await?;
        if let Err(mut refusal) = visit.judge(&statement) {
            visit.record(call(Arc::clone(&statement.text), Outcome::Refused(refusal.message.clone())));
            refusal.message =
                format!("a startup parameter stands for `{}`: {}", statement.text, refusal.message);
            return Err(refusal.into());
        }
    }
    Ok(())
}
