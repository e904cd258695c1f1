//! The startup handshake: takes a new socket to an admitted caller with an upstream connection.

use std::{io, net::IpAddr, sync::Arc, time::Duration};

use postgres_scram::{self as scram, ScramBinding, ScramKeys};
use rustls_pki_types::CertificateDer;
use tokio::{
    io::{AsyncReadExt as _, AsyncWriteExt as _},
    net::TcpStream,
    time::timeout,
};

use super::{
    DatabaseSession, PostgresListener,
    buffer::{BufferedPeer, PeerStream},
    connection::ProxyConnection,
    databases::DatabaseDestination,
    default_database, lock,
    relay::{RelayGuard as _, instant_call},
    require_login,
    startup::{MAX_PACKET_BYTES, StartupMessage, StartupPacket},
    upstream::{UpstreamConnection, UpstreamError},
    wire::{self, FieldReader, ProtocolError, SqlError},
};
use crate::{
    Refusal, RefusalCause,
    record::RequestOutcome,
    session::{CallerProof, CallerSession, UpstreamLogin},
};

/// Time limit for the caller's whole handshake, up to admission.
const HANDSHAKE_TIMEOUT: Duration = Duration::from_secs(10);
const MAX_AUTH_MESSAGE_BYTES: usize = 16 << 10;
/// How long the session of a fixed password is kept for the caller's next connection. It holds no lease.
const FIXED_PASSWORD_LINGER: Duration = Duration::from_secs(30);
/// How many newer logins are tried after the upstream refuses one.
const MAX_LOGIN_RETRIES: usize = 2;
/// The first byte of a caller that begins with TLS, as `sslnegotiation=direct` does.
const TLS_HANDSHAKE: u8 = 0x16;

/// A caller that has sent its startup packet.
struct IncomingCaller {
    peer: BufferedPeer,
    startup: Result<StartupMessage, SqlError>,
    certificates: Vec<CertificateDer<'static>>,
}

pub(super) async fn run_handshake(
    shared: &Arc<PostgresListener>,
    stream: TcpStream,
    from: IpAddr,
) -> Option<ProxyConnection> {
    let authenticated = timeout(HANDSHAKE_TIMEOUT, async {
        let Some(IncomingCaller { mut peer, startup, certificates }) = read_startup(shared, stream).await?
        else {
            return Ok(None);
        };
        let authenticated = match startup {
            Ok(startup) => authenticate_caller(shared, &mut peer, &startup, certificates)
                .await?
                .map(|proof| (startup, proof)),
            Err(error) => Err(error),
        };
        io::Result::Ok(Some((peer, authenticated)))
    });
    let authenticated = shared.handle.shutdown_token().run_until_cancelled(authenticated).await?;
    let (mut peer, authenticated) = match authenticated.unwrap_or_else(|elapsed| Err(elapsed.into())) {
        Ok(authenticated) => authenticated?,
        Err(error) => {
            tracing::debug!(%from, %error, "a caller disconnected during the handshake");
            return None;
        }
    };
    let error = match authenticated {
        Ok((startup, proof)) => match admit_and_connect(shared, &startup, proof, from).await {
            Ok((db_session, login, upstream)) => {
                peer.output.put_message(b'R', &[&wire::AUTH_OK.to_be_bytes()]);
                return Some(ProxyConnection::new(db_session, startup.parameters, peer, login, upstream));
            }
            Err(error) => error,
        },
        Err(error) => {
            shared.handle.count_refusal();
            if shared.log_throttle.should_log(Some(from), "refused") {
                let listener = &shared.handle.listener().name;
                tracing::warn!(listener, %from, why = error.message, "a caller is refused");
            }
            error
        }
    };
    peer.shut_down(Some(&error)).await;
    None
}

/// Negotiates TLS and reads the startup packet. Returns `None` after a cancel request, which is the only message on its
/// connection.
async fn read_startup(
    shared: &PostgresListener,
    mut stream: TcpStream,
) -> io::Result<Option<IncomingCaller>> {
    let tls = shared.handle.tls_acceptor();
    let mut first = [0];
    stream.peek(&mut first).await?;
    if first != [TLS_HANDSHAKE] {
        // A caller may request each kind of encryption once.
        let mut encryption_requests = 0;
        loop {
            match read_packet(&mut stream).await? {
                Ok(StartupPacket::Tls) if tls.is_some() => break stream.write_all(b"S").await?,
                Ok(StartupPacket::Tls | StartupPacket::Gss) if encryption_requests < 2 => {
                    stream.write_all(b"N").await?
                }
                Ok(StartupPacket::Startup(_)) if tls.is_some() => {
                    let error = SqlError::fatal(
                        "28000",
                        "this listener needs TLS",
                        "connect with `sslmode=verify-full`",
                    );
                    return Ok(Some(IncomingCaller {
                        peer: BufferedPeer::new(stream),
                        startup: Err(error),
                        certificates: Vec::new(),
                    }));
                }
                packet => return Ok(handle_startup_packet(shared, stream, packet, Vec::new()).await),
            }
            encryption_requests += 1;
        }
    }
    let mut stream = tls.ok_or(ProtocolError("this listener has no TLS"))?.accept(stream).await?;
    let certificates = stream.get_ref().1.peer_certificates().unwrap_or_default().to_vec();
    let packet = read_packet(&mut stream).await?;
    Ok(handle_startup_packet(shared, stream, packet, certificates).await)
}

async fn handle_startup_packet(
    shared: &PostgresListener,
    stream: impl PeerStream + 'static,
    packet: Result<StartupPacket, ProtocolError>,
    certificates: Vec<CertificateDer<'static>>,
) -> Option<IncomingCaller> {
    let startup = match packet {
        Ok(StartupPacket::Cancel(key)) => {
            let backend = lock(&shared.backends).get(&key).cloned()?;
            backend.cancel().await;
            return None;
        }
        Ok(StartupPacket::Startup(startup)) => Ok(startup),
        Ok(StartupPacket::Tls | StartupPacket::Gss) => {
            Err(ProtocolError("encryption was already requested").into())
        }
        Err(violation) => Err(violation.into()),
    };
    Some(IncomingCaller { peer: BufferedPeer::new(stream), startup, certificates })
}

/// Reads exactly one packet and nothing beyond it, so plaintext cannot be mistaken for data sent over TLS.
async fn read_packet(stream: &mut impl PeerStream) -> io::Result<Result<StartupPacket, ProtocolError>> {
    let length = stream.read_u32().await? as usize;
    // The shortest packet consists of its length and a request code, of four bytes each.
    if !(8..=MAX_PACKET_BYTES).contains(&length) {
        return Ok(Err(ProtocolError("this is not a PostgreSQL startup packet")));
    }
    let mut body = vec![0; length - 4];
    stream.read_exact(&mut body).await?;
    Ok(StartupPacket::parse(&body))
}

async fn authenticate_caller(
    shared: &PostgresListener,
    peer: &mut BufferedPeer,
    startup: &StartupMessage,
    certificates: Vec<CertificateDer<'static>>,
) -> io::Result<Result<CallerProof, SqlError>> {
    if let Some(negotiation) = startup.negotiation_message() {
        peer.output.put_message(b'v', &[&negotiation]);
    }
    let proof = match &shared.fixed_password {
        Some((username, keys)) => {
            // A listener with a certificate only accepts TLS connections, so it can always offer channel binding.
            let binding = shared.handle.channel_binding();
            let server_final = run_scram(peer, keys, binding.as_deref().map(Vec::as_slice)).await?;
            if let Some(server_final) = server_final
                && *username == startup.user
            {
                peer.output
                    .put_message(b'R', &[&wire::AUTH_SASL_FINAL.to_be_bytes(), server_final.as_bytes()]);
                Some(CallerProof::Password)
            } else {
                None
            }
        }
        None if !certificates.is_empty() => Some(CallerProof::Certificate(certificates)),
        None => {
            let token = request_auth(peer, wire::AUTH_CLEARTEXT, &[]).await?;
            str::from_utf8(FieldReader(&token).read_cstr()?)
                .ok()
                .map(|token| CallerProof::Token(token.into()))
        }
    };
    // The message is logged, and an unknown user name may be a password or a token in the wrong field.
    let message = || match shared.fixed_password.as_ref().filter(|(username, _)| *username == startup.user) {
        Some((username, _)) => {
            format!("password authentication failed for user \"{}\"", username.escape_debug())
        }
        None => "password authentication failed".to_owned(),
    };
    Ok(proof.ok_or_else(|| Refusal::new(RefusalCause::Unauthenticated, message(), "").into()))
}

/// Runs the SCRAM exchange. Returns the server's final message if the caller knows the password.
async fn run_scram(
    peer: &mut BufferedPeer,
    keys: &ScramKeys,
    certificate_hash: Option<&[u8]>,
) -> io::Result<Option<String>> {
    let plus = certificate_hash.map(|_| [scram::MECHANISM_PLUS, &[0]].concat()).unwrap_or_default();
    let initial = request_auth(peer, wire::AUTH_SASL, &[&plus, scram::MECHANISM, &[0, 0]].concat()).await?;
    let mut fields = FieldReader(&initial);
    let mechanism = fields.read_cstr()?;
    let binding = ScramBinding::new(certificate_hash, mechanism == scram::MECHANISM_PLUS);
    if mechanism != binding.mechanism() {
        return Ok(None);
    }
    let server = scram::ScramServer::new(keys, binding, fields.read_value()?.unwrap_or_default())?;
    let client_final = request_auth(peer, wire::AUTH_SASL_CONTINUE, server.server_first.as_bytes()).await?;
    Ok(server.finish(keys, &client_final))
}

/// Sends an authentication request, and returns the caller's response.
async fn request_auth(peer: &mut BufferedPeer, code: u32, data: &[u8]) -> io::Result<Vec<u8>> {
    peer.output.put_message(b'R', &[&code.to_be_bytes(), data]);
    match peer.receive_message(MAX_AUTH_MESSAGE_BYTES).await? {
        (b'p', response) => Ok(response),
        _ => Err(ProtocolError("the caller has sent no password").into()),
    }
}

async fn admit_and_connect(
    shared: &Arc<PostgresListener>,
    startup: &StartupMessage,
    proof: CallerProof,
    from: IpAddr,
) -> Result<(DatabaseSession, UpstreamLogin, UpstreamConnection), SqlError> {
    check_no_token(startup, &proof)?;
    let has_fixed_password = shared.fixed_password.is_some();
    let (task, linger) = if has_fixed_password {
        ("", FIXED_PASSWORD_LINGER)
    } else {
        (startup.user.as_str(), Duration::ZERO)
    };
    let session = shared.handle.admit(proof, task, from, linger).await?;
    let needs_verdict = shared.settings.judge && session.needs_sql_verdict();
    if needs_verdict && startup.replication().is_some() {
        let message =
            "policies apply to this caller's SQL, and cannot be checked on a replication connection";
        let remedy = "use a listener with a fixed password and `postgres: {judge: false}`";
        return Err(Refusal::new(RefusalCause::Forbidden, message, remedy).into());
    }
    let first_login = require_login(&session).await?;
    // Drivers default the database to the user name. Without a fixed password that is a task name, so use the login's
    // database instead.
    let database = match startup.database.as_str() {
        "" if has_fixed_password => &startup.user,
        name if name.is_empty() || name == task => default_database(&first_login),
        name => name,
    };
    let database = Arc::<str>::from(database);
    let (login, upstream) = connect_upstream(shared, &session, first_login, &database, startup).await?;
    if let Some(databases) = &shared.databases {
        let replication = startup.replication().map(str::to_owned);
        databases.remember(DatabaseDestination { database: database.to_string(), replication }).await;
    }
    let db_session = DatabaseSession::new(shared, session, database, &login);
    if needs_verdict && let Err(error) = authorize_parameters(&db_session, startup).await {
        upstream.close().await;
        return Err(error);
    }
    Ok((db_session, login, upstream))
}

/// Refuses a startup packet that contains a token, because records and the server's log keep its content. A setting may
/// legitimately contain a token other than the caller's own.
fn check_no_token(startup: &StartupMessage, proof: &CallerProof) -> Result<(), Refusal> {
    proof.check_name("the user name", &startup.user)?;
    proof.check_name("the name of the database", &startup.database)?;
    startup.parameters.iter().try_for_each(|(name, value)| match name.as_str() {
        "application_name" => proof.check_name("`application_name`", value),
        _ => proof.check_absent_from("a startup parameter", value),
    })
}

async fn connect_upstream(
    shared: &PostgresListener,
    session: &CallerSession,
    mut login: UpstreamLogin,
    database: &str,
    startup: &StartupMessage,
) -> Result<(UpstreamLogin, UpstreamConnection), SqlError> {
    let mut retries = 0..MAX_LOGIN_RETRIES;
    loop {
        let error = match shared.connect(&login, database, &startup.parameters).await {
            Ok(upstream) => return Ok((login, upstream)),
            Err(error) => error,
        };
        let mut remedy = "see the gate's log".to_owned();
        // Wait for a newer login after a rejected password, but not when `pg_hba.conf` rejects the connection.
        // That rejection has no code of its own, so only the server's text identifies it.
        let is_hba_rejection =
            matches!(&error, UpstreamError::Sql(error) if error.message.contains("pg_hba.conf"));
        if (error.is_authentication_failure() && !is_hba_rejection || login.is_superseded())
            && retries.next().is_some()
        {
            match session.wait_for_newer_login(&login).await {
                Ok(newer) => {
                    login = newer;
                    continue;
                }
                Err(refusal) => remedy = refusal.message_with_remedy(),
            }
        } else if let UpstreamError::Sql(error) = error {
            return Err(error);
        }
        if shared.log_throttle.should_log(None, "upstream") {
            let listener = &shared.handle.listener().name;
            tracing::warn!(listener, login = login.username(), %error, "the gate cannot log in at its upstream");
        }
        let message = format!("the gate cannot log in at its upstream: {error}");
        return Err(Refusal::new(RefusalCause::Unavailable, message, remedy).into());
    }
}

async fn authorize_parameters(
    db_session: &DatabaseSession,
    startup: &StartupMessage,
) -> Result<(), SqlError> {
    for set in startup.as_statements()? {
        let statement = db_session.analyze(&set).await?;
        if let Err(mut refusal) = db_session.authorize(&statement) {
            db_session.record(instant_call(
                Arc::clone(&statement.text),
                RequestOutcome::Refused(refusal.message.clone()),
            ));
            refusal.message =
                format!("a startup parameter stands for `{}`: {}", statement.text, refusal.message);
            return Err(refusal.into());
        }
    }
    Ok(())
}
