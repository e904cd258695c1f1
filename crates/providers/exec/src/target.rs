//! The `exec` target, for systems without a built-in kind. It runs one user program per verb from the node's
//! `exec_folder` (see `program.rs`).

use std::collections::{BTreeMap, BTreeSet};

use async_trait::async_trait;
use provider_sdk::{
    AccountControl, Capabilities, ClosedSessions, Fault, Inspector, InstallRequest, IssueRequest, IssuedKey,
    KeyInfo, KeyIssuer, KeyRules, KindDocs, Login, Material, NodeSettings, PreflightIssue, Probe, Provider,
    Requirements, RetireRequest, TEMPORARY_PREFIX, TargetAddress, TemporaryUser, TemporaryUsers, ValueOrigin,
    bundle::BUNDLE_KEYS,
    params::{KindDescription, Param, ParamError, ParamType, Params},
    secret::PASSWORD,
    target::{StrategyError, TargetKind, invalid_target_fault},
    values::{DATABASE, GENERIC_REMAINING_ACCESS, OVERLAP, PORT, VALUE, ValueSettings},
};
use secrecy::{ExposeSecret as _, SecretString};
use serde::Deserialize;
use serde_json::json;
use types::{strategy::Strategy, target::Target};

use crate::{
    program,
    program::{ProgramDirectory, ProgramOutput, SecretInput},
};

static DESCRIPTION: KindDescription = KindDescription {
    name: "exec",
    about: "any system, through your own programs: one for each verb",
    params: &[
        program::PROGRAMS_PARAM,
        VALUE,
        OVERLAP,
        Param::optional("host", ParamType::Text, "where consumers connect"),
        PORT,
        DATABASE,
        Param::optional("engine", ParamType::Text, "engine name that consumers see; defaults to `exec`"),
    ],
    access: &[],
    accepts_unlisted: true,
};

pub struct Exec;

impl TargetKind for Exec {
    fn description(&self) -> &'static KindDescription {
        &DESCRIPTION
    }

    fn documentation(&self) -> KindDocs {
        crate::docs::TARGET
    }

    fn check(&self, target: &Target) -> Result<(), ParamError> {
        ExecSettings::parse(&target.params)?.values.check_roles(target)
    }

    /// The programs run on the node, and may have access of their own.
    fn uses_ambient_credentials(&self, _: &Target) -> bool {
        true
    }

    fn check_strategy(&self, target: &Target, strategy: &Strategy) -> Result<(), StrategyError> {
        value_settings(target).check_strategy(strategy)
    }

    fn capabilities(&self, target: &Target) -> Capabilities {
        value_settings(target).capabilities()
    }

    fn key_rules(&self, target: &Target) -> KeyRules {
        value_settings(target).generic_key_rules()
    }

    fn remaining_access(&self) -> Option<&'static str> {
        Some(GENERIC_REMAINING_ACCESS)
    }

    fn address(&self, target: &Target) -> Result<TargetAddress, ParamError> {
        ExecSettings::parse(&target.params).map(|settings| settings.address)
    }

    fn connect(
        &self,
        target: &Target,
        access: Material,
        node: &NodeSettings,
    ) -> Result<Box<dyn Provider>, Fault> {
        let settings =
            ExecSettings::parse(&target.params).map_err(|error| invalid_target_fault(target, &error))?;
        let common_input =
            [("target".to_owned(), json!(target.name.as_str())), ("params".to_owned(), json!(target.params))];
        let programs =
            ProgramDirectory::new(node, &settings.programs, common_input.into_iter().collect(), access)
                .map_err(|fault| fault.with_context(&format!("target `{}`", target.name)))?;
        Ok(Box::new(ExecProvider { programs, values: settings.values }))
    }
}

fn value_settings(target: &Target) -> ValueSettings {
    Params::read(&target.params, &DESCRIPTION).and_then(ValueSettings::read).unwrap_or_default()
}

struct ExecSettings {
    programs: String,
    values: ValueSettings,
    address: TargetAddress,
}

impl ExecSettings {
    fn parse(raw_params: &BTreeMap<String, String>) -> Result<Self, ParamError> {
        let params = Params::read(raw_params, &DESCRIPTION)?;
        let text = |name| params.text(name).map(|text| text.map(str::to_owned));
        Ok(Self {
            values: ValueSettings::read(params)?,
            programs: program::read_programs_param(params)?.to_owned(),
            address: TargetAddress {
                engine: text("engine")?.unwrap_or_else(|| DESCRIPTION.name.to_owned()),
                host: text("host")?,
                port: params.port("port")?,
                database: text("database")?,
            },
        })
    }
}

struct ExecProvider {
    programs: ProgramDirectory,
    values: ValueSettings,
}

#[derive(Deserialize)]
struct NoteOutput {
    #[serde(default)]
    note: String,
}

#[derive(Deserialize)]
struct ProbeOutput {
    answer: ProbeVerdict,
    #[serde(default, rename = "why")]
    reason: String,
}

#[derive(Deserialize)]
#[serde(rename_all = "lowercase")]
enum ProbeVerdict {
    Live,
    Admitted,
    Refused,
}

#[derive(Deserialize)]
struct CheckOutput {
    #[serde(default)]
    obstacles: Vec<ReportedIssue>,
}

#[derive(Deserialize)]
struct ReportedIssue {
    #[serde(rename = "what")]
    message: String,
    #[serde(rename = "mend")]
    fix: Option<String>,
    /// Whether the issue is only informational, and blocks nothing.
    #[serde(default)]
    notice: bool,
}

#[derive(Deserialize)]
struct IssueOutput {
    principal: String,
    secrets: BTreeMap<String, SecretString>,
}

#[derive(Deserialize)]
struct ListOutput {
    principals: Vec<String>,
    /// The `key` with which `issue` has created each value, as far as the target stores it.
    keys: Option<BTreeMap<String, String>>,
}

#[derive(Deserialize)]
struct SeverOutput {
    sessions: u64,
}

impl ProgramOutput for NoteOutput {
    const EXAMPLE: &'static str = r#"{"note": "for people"}"#;
}

impl ProgramOutput for ProbeOutput {
    const EXAMPLE: &'static str = r#"{"answer": "live"}, or "admitted" or "refused" with a "why""#;
}

impl ProgramOutput for CheckOutput {
    const EXAMPLE: &'static str = r#"{"obstacles": [{"what": "is missing", "mend": "what to type"}]}"#;
}

impl ProgramOutput for IssueOutput {
    const EXAMPLE: &'static str = r#"{"principal": "its id", "secrets": {"name": "text"}}"#;
    const IS_SECRET: bool = true;
}

impl ProgramOutput for ListOutput {
    const EXAMPLE: &'static str = r#"{"principals": ["an id"]}"#;
}

impl ProgramOutput for SeverOutput {
    const EXAMPLE: &'static str = r#"{"sessions": 3}"#;
}

impl ExecProvider {
    /// Reports each missing program that rotations or grants need.
    fn missing_programs(&self, requirements: Requirements<'_>) -> impl Iterator<Item = PreflightIssue> {
        let for_values: &[_] = match self.values.origin {
            ValueOrigin::Generated => &["install"],
            ValueOrigin::Issued => &["issue", "list"],
        };
        let for_grants: &[_] =
            if requirements.break_glass_roles.is_empty() { &[] } else { &["lend", "remove"] };
        let needed = ["probe", "retire"].iter().chain(for_values).chain(for_grants);
        needed
            .filter_map(|verb| self.programs.require(verb).err())
            .map(|fault| PreflightIssue::blocking(fault.message))
    }

    async fn find_issues(&self, requirements: Requirements<'_>) -> Result<Vec<PreflightIssue>, Fault> {
        let missing: Vec<_> = self.missing_programs(requirements).collect();
        if !missing.is_empty() {
            return Ok(missing);
        }
        let Some(check) = self.programs.find("check")? else { return Ok(Vec::new()) };
        let strategy = requirements.strategy.map(Strategy::as_str);
        let accounts = requirements.strategy.map(Strategy::usernames).unwrap_or_default();
        let input =
            json!({ "strategy": strategy, "accounts": accounts, "roles": requirements.break_glass_roles });
        let output: CheckOutput = check.call(input, &[]).await?;
        Ok(output.obstacles.into_iter().map(PreflightIssue::from).collect())
    }
}

impl From<ReportedIssue> for PreflightIssue {
    fn from(ReportedIssue { message, fix, notice }: ReportedIssue) -> Self {
        match fix {
            _ if notice => Self::notice(message),
            Some(fix) => Self::missing(message, fix),
            None => Self::blocking(message),
        }
    }
}

#[async_trait]
impl Provider for ExecProvider {
    async fn check(&self, requirements: Requirements<'_>) -> Result<Vec<PreflightIssue>, Fault> {
        self.find_issues(requirements).await
    }

    async fn probe(&self, login: &Login) -> Probe {
        let probe = async {
            self.programs.require("probe")?.call::<ProbeOutput>(json!({}), &[("login", login)]).await
        };
        match probe.await {
            Ok(ProbeOutput { answer: ProbeVerdict::Live, .. }) => Probe::Live,
            Ok(ProbeOutput { answer: ProbeVerdict::Admitted, reason }) => Probe::Admitted(reason),
            Ok(ProbeOutput { answer: ProbeVerdict::Refused, reason }) => Probe::Refused(reason),
            Err(fault) => Probe::Unknown(fault),
        }
    }

    async fn install(&self, request: &InstallRequest<'_>) -> Result<String, Fault> {
        let InstallRequest { login, needed_until, .. } = *request;
        let input = json!({ "needed_until": needed_until.to_string() });
        let NoteOutput { note } = self.programs.require("install")?.call(input, &[("login", login)]).await?;
        Ok(note)
    }

    async fn retire(&self, request: &RetireRequest<'_>) -> Result<String, Fault> {
        if let Some(note) = self.values.already_replaced_note(request) {
            return Ok(note);
        }
        let NoteOutput { note } =
            self.programs.require("retire")?.call(json!({}), &login_inputs(request)).await?;
        Ok(note)
    }

    async fn sever(&self, request: &RetireRequest<'_>) -> Result<ClosedSessions, Fault> {
        let Some(sever) = self.programs.find("sever")? else { return Ok(ClosedSessions::default()) };
        let SeverOutput { sessions } = sever.call(json!({}), &login_inputs(request)).await?;
        Ok(sessions.into())
    }

    fn issuer(&self) -> &dyn KeyIssuer {
        self
    }

    fn temporary_users(&self) -> &dyn TemporaryUsers {
        self
    }

    fn accounts(&self) -> &dyn AccountControl {
        self
    }

    fn inspector(&self) -> &dyn Inspector {
        self
    }
}

#[async_trait]
impl KeyIssuer for ExecProvider {
    async fn issue_key(&self, request: &IssueRequest<'_>) -> Result<IssuedKey, Fault> {
        let input = json!({ "account": request.account, "key": request.idempotency_key });
        let issued: IssueOutput = self.programs.require("issue")?.call(input, &[]).await?;
        if issued.principal.is_empty()
            || issued.secrets.values().all(|secret| secret.expose_secret().is_empty())
        {
            return Err(Fault::response_lost("the output of `issue` lacks a principal or secrets"));
        }
        // Secrets appear next to the bundle's fields, both in stores and as shell variables.
        if let Some(name) = issued.secrets.keys().find(|name| !is_valid_secret_name(name)) {
            return Err(Fault::response_lost(format!(
                "`issue` returned the invalid secret name `{name}`: use letters, digits and `_`, and none of {}",
                BUNDLE_KEYS.join(", ")
            )));
        }
        Ok(Login::new(issued.principal, Material::new(issued.secrets)).into())
    }

    async fn list_keys(&self, account: &str) -> Result<Vec<KeyInfo>, Fault> {
        let listed: ListOutput =
            self.programs.require("list")?.call(json!({ "account": account }), &[]).await?;
        Ok(listed.principals.into_iter().map(KeyInfo::from).collect())
    }

    async fn find_marked_keys(
        &self,
        account: &str,
        idempotency_key: &str,
    ) -> Result<Option<BTreeSet<String>>, Fault> {
        let listed: ListOutput =
            self.programs.require("list")?.call(json!({ "account": account }), &[]).await?;
        Ok(listed.keys.map(|keys| {
            keys.into_iter().filter(|(_, key)| key == idempotency_key).map(|(id, _)| id).collect()
        }))
    }
}

#[async_trait]
impl TemporaryUsers for ExecProvider {
    async fn install_user(&self, temporary: &TemporaryUser) -> Result<String, Fault> {
        let input = json!({ "role": temporary.role, "valid_until": temporary.valid_until.to_string() });
        let NoteOutput { note } =
            self.programs.require("lend")?.call(input, &[("login", &temporary.login)]).await?;
        Ok(note)
    }

    async fn remove_user(&self, principal: &str, role: &str) -> Result<String, Fault> {
        if !principal.starts_with(TEMPORARY_PREFIX) {
            return Err(Fault::permanent(format!("`{principal}` is not a temporary user")));
        }
        let input = json!({ "principal": principal, "role": role });
        let NoteOutput { note } = self.programs.require("remove")?.call(input, &[]).await?;
        Ok(note)
    }
}

#[async_trait]
impl AccountControl for ExecProvider {
    async fn close_user(&self, stand_in: &Login) -> Result<String, Fault> {
        self.values.close_user(self, stand_in).await
    }
}

#[async_trait]
impl Inspector for ExecProvider {
    async fn test_access(&self, account: &str) -> Result<bool, Fault> {
        if self.values.origin == ValueOrigin::Issued && !account.is_empty() {
            return self.list_keys(account).await.map(|_| true);
        }
        let Some(check) = self.programs.find("check")? else { return Ok(false) };
        let input = json!({ "strategy": null, "accounts": [], "roles": [] });
        let _: CheckOutput = check.call(input, &[]).await?;
        Ok(true)
    }

    async fn hidden_sessions(&self) -> Result<Option<String>, Fault> {
        let has_sever = self.programs.find("sever")?.is_some();
        Ok((!has_sever).then(|| "there is no program `sever`: open sessions are not closed".to_owned()))
    }
}

fn is_valid_secret_name(name: &str) -> bool {
    let is_plain = name.chars().all(|c| c.is_ascii_alphanumeric() || c == '_');
    let is_reserved = name != PASSWORD && BUNDLE_KEYS.contains(&name);
    is_plain && !name.starts_with(|c: char| c.is_ascii_digit()) && !name.is_empty() && !is_reserved
}

fn login_inputs<'a>(request: &RetireRequest<'a>) -> Vec<(&'static str, &'a dyn SecretInput)> {
    let survivor = request.survivor.map(|survivor| ("survivor", survivor as &dyn SecretInput));
    [("login", request.login as &dyn SecretInput)].into_iter().chain(survivor).collect()
}

#[cfg(test)]
mod tests;
