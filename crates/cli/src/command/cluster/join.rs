//! `revolve cluster join`: adds a node to a cluster. Runs on the new node's host.

use std::{
    fs,
    io::Read as _,
    os::unix::fs::DirBuilderExt as _,
    path::{Path, PathBuf},
};

use revolve_client::{Client, Options};
use secrecy::{ExposeSecret as _, SecretString};
use server::{
    init::{JoinedNodeLayout, ROOT_KEY_FILE, write_configuration},
    join::{JoinRequestError, JoinToken, RootKey, SignedJoinRequest, fresh_storage},
    owner::create_for_owner,
    pki::{TlsOptions, client_endpoint},
};

use super::non_empty;
use crate::command::cluster::listen_args::ListenArgs;
use crate::command::cluster::listen_args::SYSTEMD_CONFIG_DIR;
use crate::{
    app::App,
    environment::env_variable,
    exit::{CommandError, CommandResult, ExitKind},
    output,
    settings::read_secret,
};

/// Name of the data directory inside the node's directory.
const DATA_DIR_NAME: &str = "data";
/// Maximum number of bytes of a join token that are read from stdin.
const MAX_TOKEN_BYTES: u64 = 1_024;

#[derive(Debug, clap::Args)]
pub struct JoinArgs {
    /// Client port of any node of the cluster
    #[arg(long, value_name = "HOST:PORT", value_parser = non_empty())]
    server: String,
    /// Directory for the new node's configuration and data
    #[arg(
        long,
        value_name = "DIR",
        required = false,
        required_unless_present = "systemd",
        default_value_if("systemd", "true", SYSTEMD_CONFIG_DIR)
    )]
    dir: PathBuf,
    /// The root key of the cluster, mode 0600 [default with --systemd: root.key in the directory]
    #[arg(long, value_name = "FILE", required_unless_present = "systemd")]
    root_key_file: Option<PathBuf>,
    /// Replicate without voting until `revolve cluster promote`
    #[arg(long)]
    learner: bool,
    #[command(flatten)]
    listen_args: ListenArgs,
}

pub async fn run(app: &App, args: &JoinArgs) -> CommandResult {
    let root_key_path = args.root_key_file.clone().unwrap_or_else(|| args.dir.join(ROOT_KEY_FILE));
    let root = RootKey::load(&root_key_path).await.map_err(anyhow::Error::new)?;
    let token = read_join_token(app)?;
    let token = JoinToken::parse(token.expose_secret().trim()).map_err(|error| {
        CommandError::usage(error.to_string(), "ask an admin to create one with `revolve cluster invite`")
    })?;
    let peer_address = args.listen_args.peer_address()?;
    if let Some(warning) = args.listen_args.loopback_warning() {
        app.output.print_note(&warning);
    }
    let prepare_error =
        |error| CommandError::from(anyhow::Error::new(error).context("failed to prepare the directory"));
    create_for_owner(&args.dir, prepare_error, || ensure_unused_dir(&args.dir))?;
    let data_dir = args.listen_args.systemd_data_dir().unwrap_or_else(|| args.dir.join(DATA_DIR_NAME));
    let storage = create_for_owner(&data_dir, prepare_error, || init_storage(&data_dir))?;
    let request = SignedJoinRequest::new(&root, Some(&token), storage, &peer_address, args.learner)
        .map_err(join_request_error)?;
    let response =
        Client::connect(root_key_client_options(app, &args.server, &root)?)?.join(request.to_wire()).await?;
    let assignment = request.verify(&response).map_err(join_request_error)?;
    let layout = JoinedNodeLayout {
        dir: args.dir.clone(),
        data: args
            .listen_args
            .systemd_data_dir()
            .map_or_else(|| DATA_DIR_NAME.to_owned(), |dir| dir.display().to_string()),
        // The systemd unit provides the key under this name, next to the configuration.
        root_key_file: if args.listen_args.systemd {
            ROOT_KEY_FILE.into()
        } else {
            fs::canonicalize(root_key_path)?
        },
        client: args.listen_args.listen_client,
        peer: args.listen_args.listen_peer,
        advertise: args.listen_args.client_address(),
        peer_address,
        is_plaintext: args.server.starts_with("http://") && args.listen_args.listen_client.ip().is_loopback(),
    };
    let written = create_for_owner(&args.dir, |error| error, || write_configuration(&layout, &assignment));
    let path = written.map_err(|error| {
        let message =
            format!("{} has joined, but writing its configuration failed: {error}", assignment.node);
        CommandError::failed(
            message,
            "free disk space or fix the permissions, then repeat the command: the node keeps its id",
        )
    })?;
    args.listen_args.link_systemd_config(&path)?;
    output::write_stdout(&format!("{}\n", path.display()))?;
    app.output.print_note(&format!("this machine is {}", assignment.node));
    app.output.print_note(&format!("next: {}", args.listen_args.start_command(&path)));
    Ok(ExitKind::Done)
}

/// Connects with a certificate derived from the root key, and sends no bearer token or secret.
pub(super) fn root_key_client_options(
    app: &App,
    server: &str,
    root: &RootKey,
) -> Result<Options, CommandError> {
    let settings = &app.settings;
    let tls = TlsOptions { allow_plaintext: false, ca: settings.read_ca()? };
    let (url, certificate) = client_endpoint(root, server, &tls).map_err(|problem| {
        CommandError::usage(problem.to_string(), "give --server as HOST:PORT of a client port")
    })?;
    let mut options = Options { timeout: settings.timeout, ..Options::new([url]) };
    if let Some(derived) = certificate {
        options = options.ca(derived.ca).certificate(derived.certificate, derived.key);
    }
    Ok(options)
}

/// Reads the join token from `--token-file`, stdin or the environment. It is never taken from the command line, which
/// other users can read.
fn read_join_token(app: &App) -> Result<SecretString, CommandError> {
    match app.settings.token_file_flag() {
        Some(path) if path == Path::new("-") => {
            let mut text = String::new();
            std::io::stdin().lock().take(MAX_TOKEN_BYTES).read_to_string(&mut text)?;
            Ok(text.into())
        }
        Some(path) => read_secret(path),
        None => env_variable("REVOLVE_JOIN_TOKEN").map(Into::into).ok_or_else(|| {
            CommandError::usage(
                "no join token was provided",
                "pass --token-file FILE (- for stdin), or set REVOLVE_JOIN_TOKEN",
            )
        }),
    }
}

/// Creates the directory if needed, and fails if it already contains a node's configuration.
fn ensure_unused_dir(dir: &Path) -> Result<(), CommandError> {
    fs::DirBuilder::new().recursive(true).mode(0o700).create(dir)?;
    for entry in fs::read_dir(dir)? {
        let name = entry?.file_name();
        let name = name.to_string_lossy();
        if name.starts_with("node-") && name.ends_with(".toml") {
            return Err(CommandError::refused(
                format!("`{}` already contains the configuration `{name}`", dir.display()),
                "start that node, or choose an empty directory",
            ));
        }
    }
    Ok(())
}

fn init_storage(data_dir: &Path) -> Result<[u8; 16], CommandError> {
    fresh_storage(data_dir).map_err(|error| {
        CommandError::refused(format!("cannot use the data directory: {error}"), "choose an empty directory")
    })
}

fn join_request_error(error: JoinRequestError) -> CommandError {
    let next = match error {
        JoinRequestError::InvalidAddress(_) => {
            "set --advertise to the name or IP at which the other nodes reach this host"
        }
        JoinRequestError::WrongCluster => "check --server and --root-key-file",
        JoinRequestError::WrongRootKey => {
            "set --root-key-file to the root key of the cluster that issued the invitation"
        }
        JoinRequestError::RootKey(_) => "check --root-key-file",
        JoinRequestError::NoMembers => "try another node of the cluster",
    };
    CommandError::refused(error.to_string(), next)
}
