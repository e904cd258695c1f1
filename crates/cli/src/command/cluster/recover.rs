//! `revolve cluster recover`: regains admin access with the root key.

use std::{fs, io::Write as _, os::unix::fs::DirBuilderExt as _, path::PathBuf};

use anyhow::Context as _;
use model::name::CertificateName;
use revolve_client::{Client, Error};
use secrecy::ExposeSecret as _;
use serde_json::json;
use server::join::{RootKey, recovery_request};

use super::{join::root_key_client_options, non_empty};
use crate::{
    app::App,
    command::certificate,
    confirm::confirm,
    exit::{CommandError, CommandResult, ExitKind},
    output::TextView as _,
};

#[derive(Debug, clap::Args)]
pub struct RecoverArgs {
    /// Your name, for the audit log
    name: CertificateName,
    /// Client port of any node
    #[arg(long, value_name = "HOST:PORT", value_parser = non_empty())]
    server: String,
    /// The active root key, mode 0600
    #[arg(long, value_name = "FILE")]
    root_key_file: PathBuf,
    /// Directory for NAME.token, NAME.pem, NAME.key and ca.pem
    #[arg(long, value_name = "DIR")]
    out: PathBuf,
    /// Reason, for the audit log and notifications
    #[arg(long, value_parser = non_empty())]
    reason: String,
    /// Skip confirmation
    #[arg(long)]
    yes: bool,
}

pub async fn run(app: &App, args: RecoverArgs) -> CommandResult {
    let root = RootKey::load(&args.root_key_file).await.map_err(anyhow::Error::new)?;
    let files = ["token", "pem", "key"].map(|extension| args.out.join(format!("{}.{extension}", args.name)));
    if let Some(path) = files.iter().find(|path| path.exists()) {
        return Err(CommandError::usage(
            format!("`{}` already exists", path.display()),
            "choose another directory with --out",
        ));
    }
    confirm(
        &app.output,
        args.yes,
        "recovering access (this issues an admin token and notifies everybody)",
        "recover",
    )?;
    let (token, request) = recovery_request(&root, args.name.to_string(), args.reason);
    let name = request.token.clone();
    let client = Client::connect(root_key_client_options(app, &args.server, &root)?.token(token.clone()))?;

    // Write the token first, so that the cluster never accepts a token that cannot be saved.
    let unwritable = || format!("failed to write to `{}`", args.out.display());
    fs::DirBuilder::new().recursive(true).mode(0o700).create(&args.out).with_context(unwritable)?;
    let mut temp_file = tempfile::NamedTempFile::new_in(&args.out).with_context(unwritable)?;
    temp_file.write_all(token.expose_secret().as_bytes()).with_context(unwritable)?;
    match client.recover(request).await {
        Err(error @ Error::Certificate { .. }) => {
            let next = "give the active root key; if the node has its own `[tls]` certificate, give its CA as --cacert";
            return Err(CommandError::refused(error.to_string(), next));
        }
        Err(error @ Error::Unreachable { .. }) => {
            let (message, next) =
                (error.to_string(), "check --server, and that the node is running".to_owned());
            return Err(CommandError::Local { exit: ExitKind::Unreachable, message, next });
        }
        result => result?,
    };
    let [path, ..] = files;
    temp_file.persist_noclobber(&path).with_context(unwritable)?;
    app.output.print_note(&format!(
        "token `{name}` is an admin's; next: `revolve token list`, and revoke the lost ones"
    ));

    let issued =
        certificate::issue_into_dir(app, &client, args.name.as_str(), &args.out, certificate::DEFAULT_TTL)
            .await?;
    // The node may present a certificate from the operator's own CA, so include that CA too.
    let issuing_ca = fs::read_to_string(&issued.ca)?;
    if let Some(extra_ca) = app.settings.read_ca()?.filter(|extra_ca| !issuing_ca.contains(extra_ca.trim())) {
        fs::write(&issued.ca, issuing_ca + &extra_ca)?;
    }
    let variables = format!("REVOLVE_TOKEN_FILE={}\n{}", path.display(), issued.render_text(&app.output));
    app.output.print_text(&json!({ "token": name, "tokenFile": path, "certificate": issued }), &variables)?;
    Ok(ExitKind::Done)
}
