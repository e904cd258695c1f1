//! Configures the agent for one credential from flags, without a file.

use std::path::{Path, PathBuf};

use agent::{
    FileFormat,
    config::{AgentConfig, UnitAction},
};
use clap::{Args, builder::NonEmptyStringValueParser};
use document::Span;

use super::config::{self, RawCredentialConfig, RawFileConfig, RawSignalConfig, RawUnitConfig};
use crate::{
    exit::{APPLICATIONS_PAGE as PAGE, CommandError},
    settings::GlobalFlags,
};

/// The agent's command-line settings.
#[derive(Debug, Args)]
pub struct AgentFlags {
    /// Configuration file; reloaded on SIGHUP
    #[arg(long, value_name = "FILE", conflicts_with_all = ["credential", "file", "state", "instance"])]
    config: Option<PathBuf>,
    /// The credential to deliver, if there is no configuration file
    #[arg(long, value_name = "NAME", required_unless_present = "config", value_parser = NonEmptyStringValueParser::new())]
    credential: Option<String>,
    /// A file to write, such as env=/run/orders/db.env; also json, properties, pgpass, pg-service
    #[arg(long, value_name = "FORMAT=PATH", value_parser = parse_file_flag)]
    file: Vec<(FileFormat, PathBuf)>,
    /// Directory for the agent's state
    #[arg(long, value_name = "DIR", required_unless_present = "config")]
    state: Option<PathBuf>,
    /// Name of this consumer instance [default: the hostname]
    #[arg(long, value_name = "NAME")]
    instance: Option<String>,
    /// Sign in with the workload's own token in this file, such as a service account token
    #[arg(long, value_name = "FILE", conflicts_with = "config")]
    proof: Option<PathBuf>,
    /// With --proof: the identity, if the token matches several
    #[arg(long, value_name = "NAME", requires = "proof", conflicts_with = "config")]
    identity: Option<String>,
    /// With --proof: the consumer, if the identity has several
    #[arg(long, value_name = "NAME", requires = "proof", conflicts_with = "config")]
    consumer: Option<String>,
    /// Signal the process whose id is in this file
    #[arg(long, value_name = "FILE", group = "notify")]
    pid_file: Option<PathBuf>,
    /// Signal the process of this name
    #[arg(long, value_name = "NAME", group = "notify")]
    process: Option<String>,
    /// Signal to send
    #[arg(long, value_name = "SIGNAL", default_value = "HUP")]
    signal: String,
    /// Reload this systemd unit
    #[arg(long, value_name = "UNIT", group = "notify")]
    reload: Option<String>,
    /// Restart this systemd unit
    #[arg(long, value_name = "UNIT", group = "notify")]
    restart: Option<String>,
    /// Run this program after each change
    #[arg(long, value_name = "PROGRAM", group = "notify")]
    run: Option<String>,
    /// The program that must succeed before the new value is acknowledged
    #[arg(long, value_name = "PROGRAM")]
    check: Option<String>,
    /// Without --check: how long the application may still use the old value [default: 10s]
    #[arg(long, value_name = "SPAN", conflicts_with = "check")]
    grace: Option<Span>,
}

impl AgentFlags {
    /// Reads the configuration and fills in the connection settings that `flags` lack.
    pub fn load_config(&self, flags: &mut GlobalFlags) -> Result<AgentConfig, CommandError> {
        if let Some(path) = &self.config {
            return config::load(path, flags);
        }
        let (Some(name), Some(state)) = (&self.credential, &self.state) else {
            return Err(CommandError::usage("either --config or --credential is required", PAGE));
        };
        if let Some(proof) = &self.proof {
            flags.sign_in_as_consumer(proof, self.identity.clone(), self.consumer.clone());
        }
        let files = self.file.iter().map(|(format, path)| RawFileConfig {
            path: path.clone(),
            format: *format,
            template: None,
            template_file: None,
            owner: None,
            group: None,
            mode: None,
        });
        let signal = (self.pid_file.is_some() || self.process.is_some()).then(|| RawSignalConfig {
            pid_file: self.pid_file.clone(),
            process: self.process.clone(),
            signal: self.signal.clone(),
        });
        let unit = |unit: &Option<String>, action| unit.clone().map(|unit| RawUnitConfig { unit, action });
        let credential = RawCredentialConfig {
            name: name.clone(),
            files: files.collect(),
            signal,
            exec: self.run.clone().map(|program| vec![program]),
            systemd: unit(&self.reload, UnitAction::Reload)
                .or_else(|| unit(&self.restart, UnitAction::Restart)),
            check: self.check.iter().cloned().collect(),
            check_within: None,
            grace: self.grace,
        };
        config::check(self.instance.clone(), state.clone(), vec![credential], Path::new(""))
    }
}

#[derive(Debug, thiserror::Error)]
enum FileFlagError {
    #[error("expected FORMAT=PATH, such as env=/run/orders/db.env")]
    Syntax,
    #[error("unknown format `{name}`; use {}, or a configuration file for a template", .supported.join(", "))]
    UnknownFormat { name: String, supported: Vec<&'static str> },
}

fn parse_file_flag(text: &str) -> Result<(FileFormat, PathBuf), FileFlagError> {
    let (name, path) = text.split_once('=').ok_or(FileFlagError::Syntax)?;
    let supported = FileFormat::ALL.into_iter().filter(|format| *format != FileFormat::Template);
    let format = supported.clone().find(|format| format.as_str() == name).ok_or_else(|| {
        FileFlagError::UnknownFormat {
            name: name.to_owned(),
            supported: supported.map(FileFormat::as_str).collect(),
        }
    })?;
    Ok((format, path.into()))
}
