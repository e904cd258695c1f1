//! `revolve cluster`: shows the cluster and changes its membership.

mod init;
mod invite;
mod join;
mod listen_args;
mod recover;

use api::v1::{
    GetClusterRequest, PermitRejoinRequest, PromoteNodeRequest, RemoveNodeRequest, TransferLeaderRequest,
};
use clap::Subcommand;
use document::Cluster;
use model::name::NodeId;

use super::{non_empty, snapshot};

use crate::{
    app::App,
    confirm::confirm,
    exit::{CommandError, CommandResult, ExitKind},
};

#[derive(Debug, Subcommand)]
pub enum ClusterCommand {
    /// Show the leader and each node's replication state; exit 2 if the cluster is degraded
    Status,
    /// List the nodes
    Members,
    /// Transfer leadership to a node, and wait until it is the leader
    TransferLeader(NodeActionArgs),
    /// Readmit a node whose data was lost or rolled back, if `rejoin = "manual"`
    Rejoin(NodeActionArgs),
    /// Create the files for a one-node cluster; grow it with invite and join
    Init(init::InitClusterArgs),
    /// Create a join token for one node; it is shown once
    Invite(invite::InviteArgs),
    /// List invitations and the nodes that used them
    Invitations,
    /// Revoke an unused invitation
    RevokeInvitation(invite::RevokeInvitationArgs),
    /// Join this host to a cluster, with the token in --token-file (- for stdin) or REVOLVE_JOIN_TOKEN
    Join(join::JoinArgs),
    /// Let a node that only replicates (a learner) vote
    Promote(NodeActionArgs),
    /// Remove a node permanently; its id is never reused
    Remove(NodeActionArgs),
    /// Get a new admin token and certificate with the root key, when all others are lost
    Recover(recover::RecoverArgs),
    /// Back up and restore the cluster
    #[command(subcommand)]
    Snapshot(snapshot::SnapshotCommand),
}

/// Arguments of a command that acts on one node.
#[derive(Debug, clap::Args)]
pub struct NodeActionArgs {
    /// The node, such as node-2
    node: NodeId,
    /// Reason, for the audit log
    #[arg(long, value_parser = non_empty())]
    reason: String,
    /// Skip confirmation
    #[arg(long)]
    yes: bool,
}

impl NodeActionArgs {
    fn confirm_action(self, app: &App, action: &str) -> Result<(NodeId, String), CommandError> {
        let node = self.node.to_string();
        confirm(&app.output, self.yes, &format!("{action} {node}"), &node)?;
        Ok((self.node, self.reason))
    }
}

pub async fn run(app: &App, verb: ClusterCommand) -> CommandResult {
    match verb {
        ClusterCommand::Snapshot(verb) => snapshot::run(app, verb).await,
        ClusterCommand::Status => {
            let cluster = fetch_cluster(app).await?;
            app.output.print_view(&cluster)?;
            Ok(if cluster.is_healthy() { ExitKind::Done } else { ExitKind::Attention })
        }
        ClusterCommand::Members => {
            app.output.print_list(&fetch_cluster(app).await?.members)?;
            Ok(ExitKind::Done)
        }
        ClusterCommand::TransferLeader(args) => {
            let (node, reason) = args.confirm_action(app, "transferring leadership to")?;
            app.client()?.transfer_leader(TransferLeaderRequest { node: node.0, reason }).await?;
            app.output.print_note(&format!("{node} leads"));
            Ok(ExitKind::Done)
        }
        ClusterCommand::Rejoin(args) => {
            let (node, reason) = args.confirm_action(app, "discarding the stored votes and log of")?;
            app.client()?.permit_rejoin(PermitRejoinRequest { node: node.0, reason }).await?;
            app.output.print_note(&format!("{node} comes back as a learner and votes when it has caught up"));
            Ok(ExitKind::Done)
        }
        ClusterCommand::Recover(args) => recover::run(app, args).await,
        ClusterCommand::Init(args) => init::run(app, &args).await,
        ClusterCommand::Invite(args) => invite::create_invitation(app, args).await,
        ClusterCommand::Invitations => invite::list_invitations(app).await,
        ClusterCommand::RevokeInvitation(args) => invite::revoke_invitation(app, args).await,
        ClusterCommand::Join(args) => join::run(app, &args).await,
        ClusterCommand::Promote(args) => {
            let (node, reason) = args.confirm_action(app, "promoting")?;
            app.client()?.promote_node(PromoteNodeRequest { node: node.0, reason }).await?;
            app.output.print_note(&format!("{node} votes"));
            Ok(ExitKind::Done)
        }
        ClusterCommand::Remove(args) => {
            let (node, reason) = args.confirm_action(app, "permanently removing")?;
            app.client()?.remove_node(RemoveNodeRequest { node: node.0, reason }).await?;
            app.output.print_note(&format!("{node} is removed, and its id is never reused"));
            Ok(ExitKind::Done)
        }
    }
}

async fn fetch_cluster(app: &App) -> Result<Cluster, CommandError> {
    Ok(Cluster::from(&app.client()?.get_cluster(GetClusterRequest {}).await?))
}
