//! Renders a value in each file format, with the quoting that the format needs.

use std::fmt::Write as _;

use anyhow::{Error, Result, bail, ensure};
use model::placeholder;
use secrecy::SecretString;
use serde::{Deserialize, Serialize};

use super::value::{Value, variable};

#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub enum Format {
    /// `ORDERS_DB_PASSWORD=…`, for shells and `EnvironmentFile=` of systemd.
    Env,
    /// The same without any quotes, for `docker run --env-file` and `kubectl create secret --from-env-file`, which take them for a part
    /// of the value.
    EnvUnquoted,
    /// One object, with the keys that secrets of databases have at AWS.
    Json,
    /// `password=…`, as Java reads it.
    Properties,
    /// The password file of PostgreSQL.
    Pgpass,
    /// The connection service file of PostgreSQL.
    PgService,
    /// A text with placeholders.
    Template,
}

impl Format {
    pub const ALL: [Self; 7] = [
        Self::Env,
        Self::EnvUnquoted,
        Self::Json,
        Self::Properties,
        Self::Pgpass,
        Self::PgService,
        Self::Template,
    ];

    pub const fn as_str(self) -> &'static str {
        match self {
            Self::Env => "env",
            Self::EnvUnquoted => "env-unquoted",
            Self::Json => "json",
            Self::Properties => "properties",
            Self::Pgpass => "pgpass",
            Self::PgService => "pg-service",
            Self::Template => "template",
        }
    }
}

/// Fails if the format cannot hold a field or the template names an unknown one. Errors never contain a value.
pub fn render(format: Format, template: &str, value: &Value) -> Result<SecretString> {
    let text = match format {
        Format::Env => env(value)?,
        Format::EnvUnquoted => env_unquoted(value)?,
        Format::Json => json(value)?,
        Format::Properties => value.fields().map(|(name, text)| property(name, text)).collect(),
        Format::Pgpass => pgpass(value)?,
        Format::PgService => pg_service(value)?,
        Format::Template => placeholder::fill(template, |name| value.lookup(name)).map_err(Error::msg)?,
    };
    Ok(text.into())
}

fn env(value: &Value) -> Result<String> {
    let mut text = String::new();
    for (name, field) in value.fields() {
        refuse("env", name, field, &['\0'])?;
        let name = variable(&value.credential, name);
        text.push_str(&format!("{name}={}\n", quoted_for_env(field)));
    }
    Ok(text)
}

fn env_unquoted(value: &Value) -> Result<String> {
    let mut text = String::new();
    for (name, field) in value.fields() {
        refuse("env-unquoted", name, field, &['\n', '\r', '\0'])?;
        text.push_str(&format!("{}={field}\n", variable(&value.credential, name)));
    }
    Ok(text)
}

/// Shells and systemd read both kinds of quotes in the same way. Only a word that needs none is the same for everybody else.
fn quoted_for_env(text: &str) -> String {
    // To a shell, `~` is a folder at the beginning and behind a colon.
    let has_folder = text.starts_with('~') || text.contains(":~");
    if !has_folder && text.chars().all(|c| c.is_ascii_alphanumeric() || "-_.:/@%+=,!*?^~".contains(c)) {
        return text.to_owned();
    }
    if !text.contains('\'') {
        return format!("'{text}'");
    }
    let mut quoted = String::from('"');
    for c in text.chars() {
        if "\"\\`$".contains(c) {
            quoted.push('\\');
        }
        quoted.push(c);
    }
    quoted + "\""
}

fn json(value: &Value) -> Result<String> {
    let mut object = serde_json::Map::new();
    for (name, text) in value.fields() {
        // A port is a number in the secrets of databases at AWS, too.
        let number = (name == "port").then(|| text.parse::<u16>().ok()).flatten();
        object.insert(name.to_owned(), number.map_or_else(|| text.into(), Into::into));
    }
    object.insert("credential".to_owned(), value.credential.as_str().into());
    object.insert("version".to_owned(), value.version.into());
    Ok(serde_json::to_string_pretty(&object)? + "\n")
}

/// A line as `java.util.Properties` reads it, in any of the encodings that it has had.
fn property(name: &str, text: &str) -> String {
    let mut line = String::new();
    for (part, is_name) in [(name, true), (text, false)] {
        for (place, c) in part.char_indices() {
            match c {
                '\\' => line.push_str("\\\\"),
                '\n' => line.push_str("\\n"),
                '\r' => line.push_str("\\r"),
                '\t' => line.push_str("\\t"),
                ' ' if is_name || place == 0 => line.push_str("\\ "),
                '=' | ':' | '#' | '!' if is_name => line.extend(['\\', c]),
                ' '..='~' => line.push(c),
                other => {
                    for unit in other.encode_utf16(&mut [0; 2]) {
                        // Writing to a text does not fail.
                        let _ = write!(line, "\\u{unit:04x}");
                    }
                }
            }
        }
        line.push(if is_name { '=' } else { '\n' });
    }
    line
}

fn pgpass(value: &Value) -> Result<String> {
    let mut fields = Vec::new();
    for name in ["host", "port", "dbname", "username", "password"] {
        let field = match name {
            "username" | "password" => value.field(name)?,
            other => value.field(other).unwrap_or("*"),
        };
        refuse("pgpass", name, field, &['\n', '\r', '\0'])?;
        fields.push(field.replace('\\', "\\\\").replace(':', "\\:"));
    }
    Ok(fields.join(":") + "\n")
}

fn pg_service(value: &Value) -> Result<String> {
    let mut text = format!("[{}]\n", value.credential);
    let keys = [
        ("host", "host"),
        ("port", "port"),
        ("dbname", "dbname"),
        ("username", "user"),
        ("password", "password"),
    ];
    for (name, key) in keys {
        let Ok(field) = value.field(name) else { continue };
        refuse("pg-service", name, field, &['\n', '\r', '\0'])?;
        ensure!(
            !field.ends_with(|c: char| c.is_ascii_whitespace()),
            "`pg-service` cannot hold `{name}`, which ends with a space"
        );
        text.push_str(&format!("{key}={field}\n"));
    }
    Ok(text)
}

fn refuse(format: &str, name: &str, field: &str, characters: &[char]) -> Result<()> {
    let Some(found) = field.chars().find(|c| characters.contains(c)) else { return Ok(()) };
    let what = if found == '\0' { "a zero byte" } else { "a line end" };
    bail!("`{format}` cannot hold `{name}`, which has {what}")
}

#[cfg(test)]
mod tests {
    use std::process::Command;

    use model::resource::target::Alphabet;
    use secrecy::ExposeSecret as _;

    use super::{super::value::tests::value, *};

    fn text(format: Format, template: &str, password: &str) -> String {
        render(format, template, &value(password)).unwrap().expose_secret().to_owned()
    }

    fn fault(format: Format, template: &str, password: &str) -> String {
        format!("{:#}", render(format, template, &value(password)).unwrap_err())
    }

    #[test]
    fn a_shell_reads_back_what_env_holds() {
        for password in [
            "plain-1",
            "!*?^%+=,-._",
            "*",
            "~",
            "a:~b",
            "a~",
            "a b#c;d",
            r#"q"u\o$t`e"#,
            "it's $HOME",
            r#"'"\$(id)`"#,
            "two\nlines",
            "žluť",
        ] {
            let script = text(Format::Env, "", password) + "printf %s \"$ORDERS_DB_PASSWORD\"";
            let said = Command::new("sh").args(["-c", &script]).output().unwrap();
            assert_eq!(String::from_utf8(said.stdout).unwrap(), password);
        }
        assert!(text(Format::Env, "", "plain-1").contains("ORDERS_DB_PASSWORD=plain-1\n"));
    }

    #[test]
    fn generated_passwords_need_no_quotes_which_docker_and_kubectl_would_take_for_a_part() {
        for alphabet in [Alphabet::Alphanumeric, Alphabet::UrlSafe, Alphabet::Symbols] {
            let password = alphabet.characters();
            let [quoted, unquoted] =
                [Format::Env, Format::EnvUnquoted].map(|format| text(format, "", password));
            assert_eq!(quoted, unquoted, "{alphabet:?}");
        }
        assert!(text(Format::EnvUnquoted, "", "a b'$c#").contains("ORDERS_DB_PASSWORD=a b'$c#\n"));
        assert_eq!(
            fault(Format::EnvUnquoted, "", "a\nb"),
            "`env-unquoted` cannot hold `password`, which has a line end"
        );
    }

    #[test]
    fn json_has_the_keys_of_a_database_secret() {
        let read: serde_json::Value = serde_json::from_str(&text(Format::Json, "", "a\"b\\")).unwrap();
        assert_eq!((&read["password"], &read["port"]), (&"a\"b\\".into(), &5432.into()));
        assert_eq!((&read["credential"], &read["version"]), (&"orders-db".into(), &3.into()));
    }

    #[test]
    fn properties_escape_what_java_would_read_otherwise() {
        assert!(
            text(Format::Properties, "", " a\\b=c é😀")
                .ends_with("password=\\ a\\\\b=c \\u00e9\\ud83d\\ude00\n")
        );
    }

    #[test]
    fn the_files_of_postgresql_hold_what_they_can_and_name_what_they_cannot() {
        assert_eq!(text(Format::Pgpass, "", "a:b\\c"), "db.example:5432:*:app_a:a\\:b\\\\c\n");
        assert_eq!(
            text(Format::PgService, "", "a b"),
            "[orders-db]\nhost=db.example\nport=5432\nuser=app_a\npassword=a b\n"
        );
        assert_eq!(
            fault(Format::Pgpass, "", "a\nb"),
            "`pgpass` cannot hold `password`, which has a line end"
        );
        assert_eq!(
            fault(Format::PgService, "", "ab "),
            "`pg-service` cannot hold `password`, which ends with a space"
        );
        assert_eq!(fault(Format::Env, "", "a\0b"), "`env` cannot hold `password`, which has a zero byte");
    }

    #[test]
    fn a_template_is_filled_and_a_slip_is_named_with_its_line() {
        let template = "url = postgres://{{username}}:{{ password|url }}@{{host}}:{{port}}/\nv{{version}} {{password|json}}\n";
        assert_eq!(
            text(Format::Template, template, "a/b\""),
            "url = postgres://app_a:a%2Fb%22@db.example:5432/\nv3 \"a/b\\\"\"\n"
        );
        assert_eq!(
            fault(Format::Template, "x\n{{passwort}}", "s3cret-word"),
            "line 2 of the template: `orders-db` has no field `passwort`; it has engine, host, port, username, password, url, jdbc_url"
        );
        assert!(
            fault(Format::Template, "{{password", "x")
                .contains("line 1 of the template has `{{` without `}}`")
        );
        assert!(fault(Format::Template, "{{password|hex}}", "x").contains("use `url` or `json`"));
    }
}
