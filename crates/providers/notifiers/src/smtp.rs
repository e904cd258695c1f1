//! Sends notifications as plain-text e-mail.

mod oauth;
mod session;

use std::{
    path::PathBuf,
    time::{Duration, SystemTime},
};

use async_trait::async_trait;
use lettre::message::{
    Mailbox, Mailboxes, Message as Mail,
    header::{ContentType, HeaderName, HeaderValue},
};
use provider_sdk::{
    Fault, Material,
    network::is_loopback,
    notify::{Message, NotifierKind, Params as Given},
    params::{Description, Form, Param, ParamError, Params},
    tls::CA_FILE,
};
use secrecy::ExposeSecret as _;

use self::session::Session;
use crate::fit;

/// Maximum text length, in bytes. After encoding, it stays under the 102 KB at which Gmail clips a message.
const LONGEST: usize = 30_000;

static DESCRIPTION: Description = Description {
    name: "smtp",
    about: "e-mail",
    params: &[
        Param::required("host", Form::Text, "host name or address of the mail server"),
        Param::optional(
            "port",
            Form::Port,
            "TCP port; defaults to 465 if `tls` is `implicit`, otherwise 587",
        ),
        Param::required("from", Form::Text, "the address of the sender").harmless(),
        Param::required("to", Form::Text, "recipient addresses, comma-separated").harmless(),
        Param::optional("user", Form::Text, "user to log in as; omit it to send without a login"),
        Param::optional("token_url", Form::Text, "OAuth token endpoint, to log in by XOAUTH2"),
        Param::optional("client_id", Form::Text, "OAuth client"),
        Param::default("scope", Form::Text, "https://outlook.office365.com/.default", "OAuth scope"),
        Param::optional(
            "tls",
            Form::OneOf(&["disable", "starttls", "implicit"]),
            "TLS mode; defaults to `disable` for a loopback host, otherwise `starttls`",
        ),
        CA_FILE,
        Param::default("timeout", Form::Duration, "15s", "timeout for one command"),
    ],
    access: &[
        Param::optional("password", Form::Text, "password of `user`"),
        Param::optional("client_secret", Form::Text, "secret of `client_id`"),
    ],
    is_open: false,
};

pub struct Smtp;

#[derive(Clone, Copy, PartialEq, Eq)]
enum Protection {
    Disable,
    Starttls,
    Implicit,
}

struct Settings {
    host: String,
    port: u16,
    from: Mailbox,
    to: Mailboxes,
    user: Option<String>,
    oauth: Option<oauth::Client>,
    tls: Protection,
    ca_file: Option<PathBuf>,
    timeout: Duration,
}

impl Settings {
    fn parse(given: &Given) -> Result<Self, ParamError> {
        let params = Params::read(given, &DESCRIPTION)?;
        let (host, user) = (params.required("host")?, params.text("user")?);
        let tls = match params.word("tls")? {
            Some("disable") => Protection::Disable,
            Some("implicit") => Protection::Implicit,
            None if is_loopback(host) => Protection::Disable,
            Some(_) | None => Protection::Starttls,
        };
        if tls == Protection::Disable && user.is_some() && !is_loopback(host) {
            return Err(ParamError::invalid("tls", "the password of `user` would travel in the clear"));
        }
        let default_port = if tls == Protection::Implicit { 465 } else { 587 };
        Ok(Self {
            host: host.to_owned(),
            port: params.port("port")?.unwrap_or(default_port),
            from: address(params, "from")?,
            to: address(params, "to")?,
            user: user.map(str::to_owned),
            oauth: oauth::Client::read(params)?,
            tls,
            ca_file: params.text("ca_file")?.map(PathBuf::from),
            timeout: params.duration("timeout")?,
        })
    }
}

fn address<T: std::str::FromStr>(params: Params<'_>, name: &'static str) -> Result<T, ParamError> {
    let text = params.required(name)?;
    let invalid =
        || ParamError::invalid(name, format!("`{text}` is not an address such as `ops@example.com`"));
    if text.chars().any(char::is_control) {
        return Err(ParamError::invalid(name, "it must be one line"));
    }
    text.parse().map_err(|_| invalid())
}

#[async_trait]
impl NotifierKind for Smtp {
    fn description(&self) -> &'static Description {
        &DESCRIPTION
    }

    fn check(&self, params: &Given) -> Result<(), ParamError> {
        Settings::parse(params).map(drop)
    }

    async fn send(&self, params: &Given, access: &Material, message: &Message) -> Result<String, Fault> {
        let settings = Settings::parse(params).map_err(|error| Fault::permanent(error.to_string()))?;
        let mail = mail(settings.from.clone(), settings.to.clone(), message)?;
        let token = match &settings.oauth {
            Some(client) => Some(client.token(access, settings.timeout).await),
            None => None,
        };
        let token = token.transpose().map_err(|fault| fault.within("no token from `token_url`"))?;
        let mut session = Session::open(&settings).await?;
        match (&settings.user, token) {
            (Some(user), Some(token)) => session.log_in_by_token(user, token.expose_secret()).await?,
            (Some(user), None) => session.log_in(user, access.get("password")).await?,
            (None, _) => {}
        }
        session.send(&mail).await
    }
}

pub(super) fn mail(
    from: Mailbox,
    to: impl IntoIterator<Item = Mailbox>,
    message: &Message,
) -> Result<Mail, Fault> {
    let build_failed =
        |error: lettre::error::Error| Fault::permanent(format!("failed to build the mail: {error}"));
    // Suppresses out-of-office replies (RFC 3834).
    let automatic = HeaderName::new_from_ascii_str("Auto-Submitted");
    let date = SystemTime::UNIX_EPOCH + Duration::from_millis(message.at.0);
    to.into_iter()
        .fold(Mail::builder(), |mail, recipient| mail.to(recipient))
        .from(from)
        .date(date)
        .message_id(Some(format!("<{}@revolve>", message.id)))
        .subject(format!("[revolve] {}", message.subject()))
        .raw_header(HeaderValue::new(automatic, "auto-generated".to_owned()))
        .header(ContentType::TEXT_PLAIN)
        .body(text(message))
        .map_err(build_failed)
}

pub(super) fn text(message: &Message) -> String {
    fit::most(message, LONGEST, |shown| {
        let mut text = String::new();
        for note in &message.notes[..shown] {
            text.push_str(&format!("{}\n", note.line()));
            for (name, value) in note.facts() {
                text.push_str(&format!("  {name:<9}{value}\n"));
            }
            text.push('\n');
        }
        if let Some(rest) = message.rest(shown) {
            text.push_str(&format!("{rest}\n"));
            text.extend(message.link.iter().map(|link| format!("{link}\n")));
            text.push('\n');
        }
        text + &format!("Sent by the notification `{}` of Revolve.\n", message.name)
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    fn parse(pairs: &[(&str, &str)]) -> Result<Settings, ParamError> {
        let usual = [("host", "mail.example.com"), ("from", "r@example.com"), ("to", "a@example.com")];
        let all = usual.iter().chain(pairs).map(|(name, value)| ((*name).to_owned(), (*value).to_owned()));
        Settings::parse(&all.collect())
    }

    #[test]
    fn a_password_never_travels_in_the_clear_and_addresses_are_of_one_line() {
        assert!(parse(&[("tls", "disable")]).is_ok_and(|it| it.port == 587));
        assert!(parse(&[("tls", "disable"), ("user", "r")]).is_err());
        assert!(parse(&[("host", "localhost"), ("user", "r")]).is_ok_and(|it| it.tls == Protection::Disable));
        assert!(parse(&[("tls", "implicit")]).is_ok_and(|it| it.port == 465));
        assert!(parse(&[("to", "Ada <a@example.com>, b@example.com")]).is_ok());
        for bad in ["ada", "", "a@example.com\r\nBcc: b@example.com"] {
            assert!(parse(&[("to", bad)]).is_err(), "{bad}");
        }
    }

    #[test]
    fn oauth_needs_all_its_parameters_and_an_https_token_url() {
        let whole = [("user", "r"), ("client_id", "c"), ("token_url", "https://login.example.com/token")];
        assert!(parse(&whole).is_ok_and(|it| it.oauth.is_some()));
        for (missing, _) in whole {
            let rest: Vec<_> = whole.into_iter().filter(|(name, _)| *name != missing).collect();
            assert_eq!(parse(&rest).err(), Some(ParamError::Missing(missing)));
        }
        assert!(parse(&[whole[0], whole[1], ("token_url", "http://login.example.com/token")]).is_err());
    }

    #[test]
    fn user_text_cannot_inject_mail_headers() {
        let mut message = Message::test(&"ops".parse().unwrap(), "c".into(), model::time::Time(1_000));
        message.notes[0].text = "stuck\r\nBcc: eve@example.com\r\n\r\n<b>ä</b>".into();
        let Settings { from, to, .. } = parse(&[]).unwrap();
        let mail = String::from_utf8(mail(from, to, &message).unwrap().formatted()).unwrap();
        let (head, body) = mail.split_once("\r\n\r\n").unwrap();
        assert!(!head.contains("\r\nBcc") && head.contains("Auto-Submitted: auto-generated"), "{head}");
        assert!(head.contains("text/plain") && !body.is_empty());
        assert!(text(&message).contains("  severity notice\n"));
    }
}
