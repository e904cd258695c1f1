//! The `exec` target, for systems without a built-in kind. It runs one user program per verb from the node's
//! `exec_folder` (see `program.rs`).

use std::collections::BTreeMap;

use async_trait::async_trait;
use model::resource::{credential::Strategy, target::Target};
use provider_sdk::{
    AccountControl, Address, Capabilities, ClosedSessions, Fault, Inspector, InstallRequest, KeyIssuer,
    Login, Material, NodeSettings, Origin, PreflightIssue, Probe, Provider, Requirements, RetireRequest,
    TEMPORARY_PREFIX, TemporaryUser, TemporaryUsers,
    bundle::KEYS,
    params::{Description, Form, Param, ParamError, Params},
    secret::PASSWORD,
    target::{StrategyError, TargetKind, refused},
    values::{DATABASE, OVERLAP, PORT, VALUE, Values},
};
use secrecy::{ExposeSecret as _, SecretString};
use serde::Deserialize;
use serde_json::json;

use crate::{
    program,
    program::{Programs, Reply, SecretInput},
};

static DESCRIPTION: Description = Description {
    name: "exec",
    about: "any system, through your own programs: one for each verb",
    params: &[
        program::FOLDER,
        VALUE,
        OVERLAP,
        Param::optional("host", Form::Text, "where consumers connect"),
        PORT,
        DATABASE,
        Param::optional("engine", Form::Text, "engine name that consumers see; defaults to `exec`"),
    ],
    access: &[],
    is_open: true,
};

pub struct Exec;

impl TargetKind for Exec {
    fn description(&self) -> &'static Description {
        &DESCRIPTION
    }

    fn check(&self, target: &Target) -> Result<(), ParamError> {
        Settings::parse(&target.params)?.values.check_roles(target)
    }

    fn supports(&self, target: &Target, strategy: &Strategy) -> Result<(), StrategyError> {
        values(target).supports(strategy)
    }

    fn capabilities(&self, target: &Target) -> Capabilities {
        values(target).capabilities()
    }

    fn address(&self, target: &Target) -> Result<Address, ParamError> {
        Settings::parse(&target.params).map(|settings| settings.address)
    }

    fn connect(
        &self,
        target: &Target,
        access: Material,
        node: &NodeSettings,
    ) -> Result<Box<dyn Provider>, Fault> {
        let settings = Settings::parse(&target.params).map_err(|error| refused(target, &error))?;
        let common =
            [("target".to_owned(), json!(target.name.as_str())), ("params".to_owned(), json!(target.params))];
        let programs = Programs::new(node, &settings.programs, common.into_iter().collect(), access)
            .map_err(|fault| fault.within(&format!("target `{}`", target.name)))?;
        Ok(Box::new(System { programs, values: settings.values }))
    }
}

fn values(target: &Target) -> Values {
    Params::read(&target.params, &DESCRIPTION).and_then(Values::read).unwrap_or_default()
}

struct Settings {
    programs: String,
    values: Values,
    address: Address,
}

impl Settings {
    fn parse(given: &BTreeMap<String, String>) -> Result<Self, ParamError> {
        let params = Params::read(given, &DESCRIPTION)?;
        let text = |name| params.text(name).map(|text| text.map(str::to_owned));
        Ok(Self {
            values: Values::read(params)?,
            programs: program::folder(params)?.to_owned(),
            address: Address {
                engine: text("engine")?.unwrap_or_else(|| DESCRIPTION.name.to_owned()),
                host: text("host")?,
                port: params.port("port")?,
                database: text("database")?,
            },
        })
    }
}

struct System {
    programs: Programs,
    values: Values,
}

#[derive(Deserialize)]
struct Note {
    #[serde(default)]
    note: String,
}

#[derive(Deserialize)]
struct Answer {
    answer: Word,
    #[serde(default)]
    why: String,
}

#[derive(Deserialize)]
#[serde(rename_all = "lowercase")]
enum Word {
    Live,
    Admitted,
    Refused,
}

#[derive(Deserialize)]
struct CheckOutput {
    #[serde(default)]
    obstacles: Vec<Obstruction>,
}

#[derive(Deserialize)]
struct Obstruction {
    what: String,
    mend: Option<String>,
    /// Informational: it blocks nothing.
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
}

#[derive(Deserialize)]
struct Cut {
    sessions: u64,
}

impl Reply for Note {
    const FORM: &'static str = r#"{"note": "for people"}"#;
}

impl Reply for Answer {
    const FORM: &'static str = r#"{"answer": "live"}, or "admitted" or "refused" with a "why""#;
}

impl Reply for CheckOutput {
    const FORM: &'static str = r#"{"obstacles": [{"what": "is missing", "mend": "what to type"}]}"#;
}

impl Reply for IssueOutput {
    const FORM: &'static str = r#"{"principal": "its id", "secrets": {"name": "text"}}"#;
    const IS_SECRET: bool = true;
}

impl Reply for ListOutput {
    const FORM: &'static str = r#"{"principals": ["an id"]}"#;
}

impl Reply for Cut {
    const FORM: &'static str = r#"{"sessions": 3}"#;
}

impl System {
    /// Reports each missing program that rotations or grants need.
    fn missing(&self, requirements: Requirements<'_>) -> impl Iterator<Item = PreflightIssue> {
        let for_values: &[_] = match self.values.origin {
            Origin::Generated => &["install"],
            Origin::Issued => &["issue", "list"],
        };
        let for_grants: &[_] =
            if requirements.break_glass_roles.is_empty() { &[] } else { &["lend", "remove"] };
        let needed = ["probe", "retire"].iter().chain(for_values).chain(for_grants);
        needed
            .filter_map(|verb| self.programs.required(verb).err())
            .map(|fault| PreflightIssue::blocking(fault.message))
    }

    async fn find(&self, requirements: Requirements<'_>) -> Result<Vec<PreflightIssue>, Fault> {
        let missing: Vec<_> = self.missing(requirements).collect();
        if !missing.is_empty() {
            return Ok(missing);
        }
        let Some(check) = self.programs.optional("check")? else { return Ok(Vec::new()) };
        let strategy = requirements.strategy.map(Strategy::as_str);
        let accounts = requirements.strategy.map(Strategy::usernames).unwrap_or_default();
        let input =
            json!({ "strategy": strategy, "accounts": accounts, "roles": requirements.break_glass_roles });
        let output: CheckOutput = check.ask(input, &[]).await?;
        Ok(output.obstacles.into_iter().map(PreflightIssue::from).collect())
    }
}

impl From<Obstruction> for PreflightIssue {
    fn from(Obstruction { what, mend, notice }: Obstruction) -> Self {
        match mend {
            _ if notice => Self::notice(what),
            Some(mend) => Self::missing(what, mend),
            None => Self::blocking(what),
        }
    }
}

#[async_trait]
impl Provider for System {
    async fn check(&self, requirements: Requirements<'_>) -> Result<Vec<PreflightIssue>, Fault> {
        self.find(requirements).await
    }

    async fn probe(&self, login: &Login) -> Probe {
        let probe =
            async { self.programs.required("probe")?.ask::<Answer>(json!({}), &[("login", login)]).await };
        match probe.await {
            Ok(Answer { answer: Word::Live, .. }) => Probe::Live,
            Ok(Answer { answer: Word::Admitted, why }) => Probe::Admitted(why),
            Ok(Answer { answer: Word::Refused, why }) => Probe::Refused(why),
            Err(fault) => Probe::Unknown(fault),
        }
    }

    async fn install(&self, request: &InstallRequest<'_>) -> Result<String, Fault> {
        let InstallRequest { login, needed_until, .. } = *request;
        let input = json!({ "needed_until": needed_until.to_string() });
        let Note { note } = self.programs.required("install")?.ask(input, &[("login", login)]).await?;
        Ok(note)
    }

    async fn retire(&self, request: &RetireRequest<'_>) -> Result<String, Fault> {
        if let Some(note) = self.values.replaced(request) {
            return Ok(note);
        }
        let Note { note } = self.programs.required("retire")?.ask(json!({}), &logins(request)).await?;
        Ok(note)
    }

    async fn sever(&self, request: &RetireRequest<'_>) -> Result<ClosedSessions, Fault> {
        let Some(sever) = self.programs.optional("sever")? else { return Ok(ClosedSessions::default()) };
        let Cut { sessions } = sever.ask(json!({}), &logins(request)).await?;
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
impl KeyIssuer for System {
    async fn issue_key(&self, account: &str, key: &str) -> Result<Login, Fault> {
        let input = json!({ "account": account, "key": key });
        let issued: IssueOutput = self.programs.required("issue")?.ask(input, &[]).await?;
        if issued.principal.is_empty()
            || issued.secrets.values().all(|secret| secret.expose_secret().is_empty())
        {
            return Err(Fault::lost("the output of `issue` lacks a principal or secrets"));
        }
        // Secrets appear next to the bundle's fields, both in stores and as shell variables.
        if let Some(name) = issued.secrets.keys().find(|name| !is_free(name)) {
            return Err(Fault::lost(format!(
                "`issue` returned the invalid secret name `{name}`: use letters, digits and `_`, and none of {}",
                KEYS.join(", ")
            )));
        }
        Ok(Login::new(issued.principal, Material::new(issued.secrets)))
    }

    async fn list_keys(&self, account: &str) -> Result<Vec<String>, Fault> {
        let listed: ListOutput =
            self.programs.required("list")?.ask(json!({ "account": account }), &[]).await?;
        Ok(listed.principals)
    }
}

#[async_trait]
impl TemporaryUsers for System {
    async fn install_user(&self, temporary: &TemporaryUser) -> Result<String, Fault> {
        let input = json!({ "role": temporary.role, "valid_until": temporary.valid_until.to_string() });
        let Note { note } =
            self.programs.required("lend")?.ask(input, &[("login", &temporary.login)]).await?;
        Ok(note)
    }

    async fn remove_user(&self, principal: &str, role: &str) -> Result<String, Fault> {
        if !principal.starts_with(TEMPORARY_PREFIX) {
            return Err(Fault::permanent(format!("`{principal}` is not a temporary user")));
        }
        let input = json!({ "principal": principal, "role": role });
        let Note { note } = self.programs.required("remove")?.ask(input, &[]).await?;
        Ok(note)
    }
}

#[async_trait]
impl AccountControl for System {
    async fn close_user(&self, stand_in: &Login) -> Result<String, Fault> {
        self.values.close_user(self, stand_in).await
    }
}

#[async_trait]
impl Inspector for System {
    async fn hidden_sessions(&self) -> Result<Option<String>, Fault> {
        let has_sever = self.programs.optional("sever")?.is_some();
        Ok((!has_sever).then(|| "there is no program `sever`: open sessions go on".to_owned()))
    }
}

fn is_free(name: &str) -> bool {
    let is_plain = name.chars().all(|c| c.is_ascii_alphanumeric() || c == '_');
    is_plain
        && !name.starts_with(|c: char| c.is_ascii_digit())
        && !name.is_empty()
        && (name == PASSWORD || !KEYS.contains(&name))
}

fn logins<'a>(request: &RetireRequest<'a>) -> Vec<(&'static str, &'a dyn SecretInput)> {
    let survivor = request.survivor.map(|survivor| ("survivor", survivor as &dyn SecretInput));
    [("login", request.login as &dyn SecretInput)].into_iter().chain(survivor).collect()
}

#[cfg(test)]
mod tests;
