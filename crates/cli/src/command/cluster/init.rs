//! `revolve cluster init`: creates the files of a cluster's first node.

use std::path::PathBuf;

use server::init::{FirstNode, init_first_node};

use super::place::{FOLDER, ListenArgs};
use crate::{
    app::App,
    exit::{CommandError, Exit, Outcome},
    output,
};

#[derive(Debug, clap::Args)]
pub struct Init {
    /// Directory for the node's files
    #[arg(
        long,
        value_name = "DIR",
        required = false,
        required_unless_present = "systemd",
        default_value_if("systemd", "true", FOLDER)
    )]
    dir: PathBuf,
    /// Prepare for a restore: use the existing root.key in the directory, and create no token
    #[arg(long)]
    keep_root_key: bool,
    #[command(flatten)]
    listening: ListenArgs,
}

pub fn run(app: &App, args: &Init) -> Outcome {
    let node = FirstNode {
        client: args.listening.listen_client,
        peer: args.listening.listen_peer,
        advertise: args.listening.client_address(),
        peer_address: args.listening.peer_address()?,
        keep_root_key: args.keep_root_key,
    };
    let created =
        init_first_node(&args.dir, &node).map_err(|error| CommandError::from(anyhow::Error::new(error)))?;
    for path in created {
        output::write(&format!("{}\n", path.display()))?;
    }
    let (dir, configuration) = (args.dir.display(), args.dir.join("node-1.toml"));
    args.listening.name_for_the_unit(&configuration)?;
    if args.keep_root_key {
        app.output.note(&format!(
            "next: revolve cluster snapshot restore FILE --config {} --ledger FILE",
            configuration.display()
        ));
        return Ok(Exit::Done);
    }
    let address = node.advertise.unwrap_or_else(|| node.client.to_string());
    app.output.note("keep root.key safe: without it nothing that the cluster holds can be opened");
    app.output.note(&format!("next: {}", args.listening.start(&configuration)));
    app.output.note("then, on a machine that has these files:");
    app.output.note(&format!("export REVOLVE_ADDR=https://{address} REVOLVE_TOKEN_FILE={dir}/admin.token"));
    app.output.note(&format!(
        "export REVOLVE_CACERT={dir}/ca.pem REVOLVE_CLIENT_CERT={dir}/admin.pem REVOLVE_CLIENT_KEY={dir}/admin.key"
    ));
    app.output.note("to add nodes: revolve cluster invite --reason …, then revolve cluster join on each");
    Ok(Exit::Done)
}
