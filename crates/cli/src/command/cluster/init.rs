//! `revolve cluster init`: creates the files of a cluster's first node.

use std::path::PathBuf;

use server::{
    init::{FirstNodeOptions, FirstRootKey, ROOT_KEY_FILE, init_first_node},
    root_key::RootKey,
};

use crate::command::cluster::listen_args::ListenArgs;
use crate::command::cluster::listen_args::SYSTEMD_CONFIG_DIR;
use crate::{
    app::App,
    command::key::WrapArgs,
    exit::{CommandError, CommandResult, ExitKind},
    output,
};

#[derive(Debug, clap::Args)]
pub struct InitClusterArgs {
    /// Directory for the node's files
    #[arg(
        long,
        value_name = "DIR",
        required = false,
        required_unless_present = "systemd",
        default_value_if("systemd", "true", SYSTEMD_CONFIG_DIR)
    )]
    dir: PathBuf,
    /// Prepare for a restore: use the existing root.key in the directory, and create no token
    #[arg(long, conflicts_with = "wrap")]
    keep_root_key: bool,
    #[command(flatten)]
    wrapping: WrapArgs,
    #[command(flatten)]
    listen_args: ListenArgs,
}

pub async fn run(app: &App, args: &InitClusterArgs) -> CommandResult {
    let node = FirstNodeOptions {
        client: args.listen_args.listen_client,
        peer: args.listen_args.listen_peer,
        advertise: args.listen_args.client_address(),
        peer_address: args.listen_args.peer_address()?,
    };
    let key_path = args.dir.join(ROOT_KEY_FILE);
    let root = if args.keep_root_key {
        FirstRootKey::Existing(RootKey::load(&key_path).await.map_err(anyhow::Error::new)?)
    } else {
        FirstRootKey::New(args.wrapping.prepare(RootKey::generate(), &key_path).await?)
    };
    let created_files = init_first_node(&args.dir, &node, &root)
        .map_err(|error| CommandError::from(anyhow::Error::new(error)))?;
    for path in created_files {
        output::write_stdout(&format!("{}\n", path.display()))?;
    }
    let (dir, configuration) = (args.dir.display(), args.dir.join("node-1.toml"));
    args.listen_args.link_systemd_config(&configuration)?;
    if let Some(warning) = args.listen_args.loopback_warning() {
        app.output.print_note(&warning);
    }
    if args.keep_root_key {
        app.output.print_note(&format!(
            "next: add the cluster's [history] section to {0}, and run `revolve cluster snapshot restore --config {0}`\n\
             To restore a backup file instead, see `revolve help backup-files`.",
            configuration.display()
        ));
        return Ok(ExitKind::Done);
    }
    let address = node.advertise.unwrap_or_else(|| node.client.to_string());
    app.output.print_note("keep root.key safe: without it nothing that the cluster holds can be opened");
    app.output.print_note(&format!("next: {}", args.listen_args.start_command(&configuration)));
    app.output.print_note("then, on a machine that has these files:");
    app.output
        .print_note(&format!("export REVOLVE_ADDR=https://{address} REVOLVE_TOKEN_FILE={dir}/admin.token"));
    app.output.print_note(&format!(
        "export REVOLVE_CACERT={dir}/ca.pem REVOLVE_CLIENT_CERT={dir}/admin.pem REVOLVE_CLIENT_KEY={dir}/admin.key"
    ));
    app.output
        .print_note("to add nodes: revolve cluster invite --reason …, then revolve cluster join on each");
    Ok(ExitKind::Done)
}
