//! `revolve target test`: runs the provider conformance suite against a target, locally and without a cluster.

use std::{path::PathBuf, sync::Arc, time::Duration};

use api::v1::resource::Kind as Wire;
use clap::builder::NonEmptyStringValueParser;
use model::{
    command::PutTarget,
    resource::{credential::Strategy, target::Target},
};
use provider_conformance::{ConformanceSuite, Finding, Verdict};
use provider_sdk::{Material, NodeSettings, secret::PASSWORD};
use secrecy::SecretString;
use workers::RealTools;

use crate::{
    app::App,
    confirm::confirm,
    exit::{CommandError, Exit, Outcome},
    resource::source,
    show::exam::Row,
};

/// Timeout of one step, as in a schedule's policy.
const WITHIN: Duration = Duration::from_secs(30);

#[derive(Debug, clap::Args)]
pub struct Args {
    /// YAML file that declares only the target
    #[arg(short = 'f', long, value_name = "FILE")]
    file: PathBuf,
    /// A test account, left without a working login; give two to test alternating users
    #[arg(long = "account", value_name = "ACCOUNT", required = true, value_parser = NonEmptyStringValueParser::new())]
    accounts: Vec<String>,
    /// Directory with the executables for targets of kind `exec`
    #[arg(long, value_name = "DIR")]
    exec_folder: Option<PathBuf>,
    /// Skip confirmation
    #[arg(long)]
    yes: bool,
}

pub async fn run(app: &App, args: Args) -> Outcome {
    let (target, access) = declared(&args.file)?;
    let kind = provider_sdk::target::kind(&target.provider);
    let kind =
        kind.map_err(|error| CommandError::refused(error.to_string(), "see `revolve target kinds`"))?;
    let hint = format!("see `revolve target explain {}`", target.provider);
    kind.check(&target).map_err(|error| CommandError::refused(error.to_string(), hint.clone()))?;
    let strategy = strategy(kind, &target, args.accounts)?;
    let question = format!(
        "rotating and then disabling the logins of `{}` at target `{}`",
        strategy.usernames().join("` and `"),
        target.name
    );
    confirm(&app.output, args.yes, &question, target.name.as_str())?;
    let suite = ConformanceSuite {
        target,
        access,
        strategy,
        tools: Arc::new(RealTools {
            node: NodeSettings { exec_folder: args.exec_folder, ..NodeSettings::default() },
        }),
        application: None,
        outage: None,
        within: WITHIN,
    };
    let mut written = Ok(());
    let findings = suite
        .run(&mut |finding| {
            if written.is_ok() {
                written = app.output.next(&Row(finding));
            }
        })
        .await;
    written?;
    let failed = |finding: &Finding| matches!(finding.verdict, Verdict::Failed(_));
    Ok(if findings.iter().any(failed) { Exit::Attention } else { Exit::Done })
}

/// Loads the file's only target and the secrets that it refers to.
fn declared(file: &PathBuf) -> Result<(Target, Option<Material>), CommandError> {
    let declared = source::read_all(std::slice::from_ref(file))?;
    let one = <[_; 1]>::try_from(declared).ok().and_then(|[one]| one.resource.kind);
    let Some(Wire::Target(mut wire)) = one else {
        let message = format!("`{}` must declare exactly one target and nothing else", file.display());
        return Err(CommandError::usage(
            message,
            "move the other resources, such as credentials, to another file",
        ));
    };
    let mut secrets: Vec<(String, SecretString)> =
        std::mem::take(&mut wire.access).into_iter().map(|(name, secret)| (name, secret.into())).collect();
    let password = std::mem::take(&mut wire.admin_password);
    if !password.is_empty() {
        secrets.push((PASSWORD.to_owned(), password.into()));
    }
    let access = (!secrets.is_empty()).then(|| Material::new(secrets));
    let put = PutTarget::try_from(wire).map_err(|error| CommandError::refused(error.to_string(), ""))?;
    Ok((put, access))
}

/// Chooses alternating users for two accounts. For one account, prefers overlapping values if the target supports them.
fn strategy(
    kind: &dyn provider_sdk::target::TargetKind,
    target: &Target,
    accounts: Vec<String>,
) -> Result<Strategy, CommandError> {
    let candidates = match <[String; 2]>::try_from(accounts) {
        Ok(usernames) => vec![Strategy::AlternatingUsers { usernames }],
        Err(accounts) => match <[String; 1]>::try_from(accounts) {
            Ok([username]) => {
                vec![Strategy::Overlapping { username: username.clone() }, Strategy::SingleUser { username }]
            }
            Err(_) => return Err(CommandError::usage("at most two accounts are allowed", "")),
        },
    };
    let mut last_reason = String::new();
    for strategy in candidates {
        match kind.supports(target, &strategy) {
            Ok(()) => return Ok(strategy),
            Err(reason) => last_reason = reason.to_string(),
        }
    }
    Err(CommandError::refused(last_reason, ""))
}
