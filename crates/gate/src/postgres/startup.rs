//! The first packet of a connection.

use super::wire::{Fields, Violation};

pub(super) const VERSION: [u8; 4] = [0, 3, 0, 0];
pub(super) const CANCEL: [u8; 4] = 80_877_102_u32.to_be_bytes();
pub(super) const TLS: [u8; 4] = 80_877_103_u32.to_be_bytes();
const GSS: [u8; 4] = 80_877_104_u32.to_be_bytes();
/// As PostgreSQL's own limit.
pub(super) const PACKET_BYTES: usize = 10_000;

/// What drivers set by themselves. None of them changes what a statement may reach.
const HARMLESS: [&str; 12] = [
    "application_name",
    "client_encoding",
    "client_min_messages",
    "datestyle",
    "extra_float_digits",
    "geqo",
    "idle_in_transaction_session_timeout",
    "intervalstyle",
    "lock_timeout",
    "standard_conforming_strings",
    "statement_timeout",
    "timezone",
];

#[derive(Debug, PartialEq, Eq)]
pub(super) enum Packet {
    Tls,
    Gss,
    Cancel(Vec<u8>),
    Startup(Startup),
}

#[derive(Debug, Default, PartialEq, Eq)]
pub(super) struct Startup {
    pub user: String,
    /// May be empty.
    pub database: String,
    /// Those that go to the upstream.
    pub parameters: Vec<(String, String)>,
    pub is_newer: bool,
    /// Extensions of the protocol that the caller asks for.
    pub extensions: Vec<String>,
}

impl Packet {
    /// Reads what follows the length.
    pub fn read(body: &[u8]) -> Result<Self, Violation> {
        let mut fields = Fields(body);
        match fields.array()? {
            TLS => Ok(Self::Tls),
            GSS => Ok(Self::Gss),
            CANCEL => Ok(Self::Cancel(fields.0.to_vec())),
            version @ [0, 3, ..] => Startup::read(fields, version != VERSION).map(Self::Startup),
            _ => Err(Violation("the gate speaks version 3 of the protocol")),
        }
    }
}

impl Startup {
    fn read(mut fields: Fields<'_>, is_newer: bool) -> Result<Self, Violation> {
        let mut startup = Self { is_newer, ..Self::default() };
        let mut text = || {
            String::from_utf8(fields.text()?.to_vec())
                .map_err(|_| Violation("a startup parameter is not UTF-8"))
        };
        loop {
            let name = text()?;
            match name.as_str() {
                "" if startup.user.is_empty() => return Err(Violation("the startup packet names no user")),
                "" => return Ok(startup),
                "user" => startup.user = text()?,
                "database" => startup.database = text()?,
                "replication" => {
                    if !["false", "off", "no", "0"].contains(&text()?.as_str()) {
                        return Err(Violation("the gate takes no replication connections"));
                    }
                }
                _ if name.starts_with("_pq_.") => {
                    text()?;
                    startup.extensions.push(name);
                }
                _ => startup.parameters.push((name, text()?)),
            }
        }
    }

    /// The `SET` statements that the parameters stand for, so that a caller cannot set at the start what it may not set later.
    pub fn as_statements(&self) -> Result<Vec<String>, Violation> {
        let mut settings = Vec::new();
        for (name, value) in &self.parameters {
            match name.as_str() {
                "options" => settings.extend(options(value)?),
                _ => settings.push((name.clone(), value.clone())),
            }
        }
        let statement = |(name, value): (String, String)| {
            let name = name.to_ascii_lowercase();
            let set = format!("SET \"{}\" = '{}'", name.replace('"', "\"\""), value.replace('\'', "''"));
            (!HARMLESS.contains(&name.as_str())).then_some(set)
        };
        Ok(settings.into_iter().filter_map(statement).collect())
    }
}

/// Splits `options` as the server does: at white space, unless a backslash is before it.
fn options(text: &str) -> Result<Vec<(String, String)>, Violation> {
    let (mut words, mut characters) = (vec![String::new()], text.chars());
    while let Some(character) = characters.next() {
        let last = words.len() - 1;
        match character {
            '\\' => words[last].extend(characters.next()),
            ' ' | '\t'..='\r' => words.push(String::new()),
            _ => words[last].push(character),
        }
    }
    let (mut settings, mut words) = (Vec::new(), words.iter().filter(|word| !word.is_empty()));
    while let Some(word) = words.next() {
        let setting = match word.as_str() {
            "-c" => words.next().map(String::as_str),
            _ => word.strip_prefix("-c").or_else(|| word.strip_prefix("--")),
        };
        let (name, value) = setting
            .and_then(|setting| setting.split_once('='))
            .ok_or(Violation("the gate takes only `-c name=value` in `options`"))?;
        settings.push((name.replace('-', "_"), value.to_owned()));
    }
    Ok(settings)
}

#[cfg(test)]
mod tests {
    use super::*;

    fn read(minor: u8, pairs: &str) -> Result<Startup, Violation> {
        let body = [&[0, 3, 0, minor], pairs.replace('|', "\0").as_bytes(), &[0, 0]].concat();
        let Packet::Startup(startup) = Packet::read(&body)? else { panic!("another packet") };
        Ok(startup)
    }

    #[test]
    fn a_newer_protocol_is_noted_and_replication_is_refused() {
        let startup = read(2, "user|task|_pq_.x|1|replication|off|application_name|psql").unwrap();
        assert!(startup.is_newer);
        assert_eq!(startup.extensions, ["_pq_.x"]);
        assert_eq!(startup.parameters, [("application_name".to_owned(), "psql".to_owned())]);
        assert!(read(0, "user|task|replication|database").is_err());
        assert!(read(0, "database|shop").is_err());
    }

    #[test]
    fn parameters_and_options_are_judged_as_set() {
        let pairs = r"user|u|DateStyle|ISO|Role|o'wner|options|-c search_path=a,\ b --work-mem=1 -cgeqo=on";
        assert_eq!(
            read(0, pairs).unwrap().as_statements().unwrap(),
            [r#"SET "role" = 'o''wner'"#, r#"SET "search_path" = 'a, b'"#, r#"SET "work_mem" = '1'"#]
        );
        assert!(read(0, "user|u|options|-ecrole=owner").unwrap().as_statements().is_err());
    }
}
