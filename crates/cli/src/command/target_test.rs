//! `revolve target test`: runs the provider conformance suite against a target, locally and without a cluster.

use std::{path::PathBuf, sync::Arc, time::Duration};

use api::v1::resource::Kind as Wire;
use clap::builder::NonEmptyStringValueParser;
use model::{command::PutTarget, resource::target::Target};
use provider_conformance::{CheckReport, CheckVerdict, ConformanceSuite};
use provider_sdk::{Material, NodeSettings, ValueOrigin, secret::PASSWORD};
use secrecy::SecretString;
use workers::RealTools;

use crate::{
    app::App,
    confirm::confirm,
    exit::{CommandError, CommandResult, ExitKind},
    resource::source,
    settings::read_secret,
    show::target_test::{ConformanceRow, render_public_report},
};
use document::FromRequest;

/// Timeout of one step, as in a schedule's policy.
const STEP_TIMEOUT: Duration = Duration::from_secs(30);

#[derive(Debug, clap::Args)]
pub struct TargetTestArgs {
    /// YAML file that declares only the target
    #[arg(short = 'f', long, value_name = "FILE")]
    file: PathBuf,
    /// A test account, left without a working login; give two to test alternating users
    #[arg(long = "account", value_name = "ACCOUNT", required = true, value_parser = NonEmptyStringValueParser::new())]
    accounts: Vec<String>,
    /// File with an account's current key or password, which the test ends; recipes that would replace it need one for each account, in order
    #[arg(long = "value-file", value_name = "FILE")]
    value_files: Vec<PathBuf>,
    /// Directory with the executables for targets of kind `exec`
    #[arg(long, value_name = "DIR")]
    exec_folder: Option<PathBuf>,
    /// Skip confirmation
    #[arg(long)]
    yes: bool,
}

pub async fn run(app: &App, args: TargetTestArgs) -> CommandResult {
    let (target, access) = load_target(&args.file)?;
    let kind = provider_sdk::target::find_target_kind(&target.provider);
    let kind = kind.map_err(|error| CommandError::refused(error.to_string(), ""))?;
    let hint = format!("see `revolve target explain {}`", target.provider);
    kind.check(&target).map_err(|error| CommandError::refused(error.to_string(), hint.clone()))?;
    let secret_names = access.iter().flat_map(Material::iter).map(|(name, _)| name);
    kind.description()
        .check_access(secret_names)
        .map_err(|error| CommandError::refused(error.to_string(), hint))?;
    let strategy = adopt::choose_strategy(kind, &target, &args.accounts)?;
    if args.value_files.len() > args.accounts.len() {
        return Err(CommandError::usage(
            "there are more value files than accounts",
            "pass at most one `--value-file` for each `--account`",
        ));
    }
    let mut values = Vec::new();
    for file in &args.value_files {
        let value = kind.import_value(&target, &read_secret(file)?);
        values.push(value.map_err(|error| CommandError::refused(format!("`--value-file`: {error}"), ""))?);
    }
    if values.is_empty() && kind.key_rules(&target).rotates_itself {
        let message = format!("a `{}` token rotates itself, so the test needs a first one", target.provider);
        return Err(CommandError::usage(message, "create a token for the test, and add `--value-file FILE`"));
    }
    let rules = kind.key_rules(&target);
    let replaces_any_value = rules.replaces_in_place
        || rules.keeps_last
        || kind.capabilities(&target).origin == ValueOrigin::Generated;
    // Elsewhere, an existing key stops the test, unless it is the one in `--value-file`.
    let replaced_count =
        if replaces_any_value { args.accounts.len() } else { usize::from(!values.is_empty()) };
    let question = describe_test(&target, &args.accounts, &args.accounts[..replaced_count]);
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
        step_timeout: STEP_TIMEOUT,
    };
    let mut print_result = Ok(());
    let reports = suite
        .run_from(&values, &mut |report| {
            if print_result.is_ok() {
                print_result = app.output.print_stream_item(&ConformanceRow(report));
            }
        })
        .await;
    print_result?;
    if app.output.is_table() {
        app.output.print_note(&render_public_report(kind.description().name, args.accounts.len(), &reports));
    }
    let failed = |report: &CheckReport| matches!(report.verdict, CheckVerdict::Failed(_));
    Ok(if reports.iter().any(failed) { ExitKind::Attention } else { ExitKind::Done })
}

/// What the user confirms. `replaced` are the accounts that lose the value which they have now.
fn describe_test(target: &Target, accounts: &[String], replaced: &[String]) -> String {
    let (name, accounts) = (&target.name, accounts.join("` and `"));
    if replaced.is_empty() {
        return format!("rotating and then disabling the logins of `{accounts}` at target `{name}`");
    }
    let replaced = replaced.join("` and `");
    format!(
        "replacing the current key or password of `{replaced}` at target `{name}`, and then disabling the logins of `{accounts}`"
    )
}

/// Loads the file's only target and the secrets that it refers to.
fn load_target(file: &PathBuf) -> Result<(Target, Option<Material>), CommandError> {
    let declared = source::read_all(std::slice::from_ref(file))?;
    let resource = <[_; 1]>::try_from(declared).ok().and_then(|[located]| located.resource.kind);
    let Some(Wire::Target(mut wire)) = resource else {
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
    let target =
        PutTarget::from_request(wire).map_err(|error| CommandError::refused(error.to_string(), ""))?;
    Ok((target, access))
}
