//! `revolve cluster`: shows the cluster and changes its membership.

mod init;
mod invite;
mod join;
mod place;
mod recover;

use api::{
    document::Cluster,
    v1::{
        GetClusterRequest, PermitRejoinRequest, PromoteNodeRequest, RemoveNodeRequest, TransferLeaderRequest,
    },
};
use clap::Subcommand;
use model::name::NodeId;

use super::{snapshot, text};

use crate::{
    app::App,
    confirm::confirm,
    exit::{CommandError, Exit, Outcome},
};

#[derive(Debug, Subcommand)]
pub enum Verb {
    /// Show the leader, term, progress, digest and nodes; exit 2 when degraded
    Status,
    /// List the nodes
    Members,
    /// Transfer leadership to a node, and wait until it is the leader
    TransferLeader(Order),
    /// Readmit a node whose data was lost or rolled back, if `rejoin = "manual"`
    Rejoin(Order),
    /// Create the files for a one-node cluster; grow it with invite and join
    Init(init::Init),
    /// Create a join token for one node; it is shown once
    Invite(invite::Invite),
    /// List invitations and the nodes that used them
    Invitations,
    /// Revoke an unused invitation
    RevokeInvitation(invite::Revoke),
    /// Join this host to a cluster, with the token in --token-file (- for stdin) or REVOLVE_JOIN_TOKEN
    Join(join::Join),
    /// Promote a learner to voter
    Promote(Order),
    /// Remove a node permanently; its id is never reused
    Remove(Order),
    /// Get a new admin token and certificate with the root key, when all others are lost
    Recover(recover::Recover),
    /// Back up and restore the cluster
    #[command(subcommand)]
    Snapshot(snapshot::Verb),
}

/// Arguments of a command that acts on one node.
#[derive(Debug, clap::Args)]
pub struct Order {
    /// The node, such as node-2
    node: NodeId,
    /// Reason, for the audit log
    #[arg(long, value_parser = text())]
    reason: String,
    /// Skip confirmation
    #[arg(long)]
    yes: bool,
}

impl Order {
    fn confirmed(self, app: &App, action: &str) -> Result<(NodeId, String), CommandError> {
        let node = self.node.to_string();
        confirm(&app.output, self.yes, &format!("{action} {node}"), &node)?;
        Ok((self.node, self.reason))
    }
}

pub async fn run(app: &App, verb: Verb) -> Outcome {
    match verb {
        Verb::Snapshot(verb) => snapshot::run(app, verb).await,
        Verb::Status => {
            let cluster = look(app).await?;
            app.output.screen(&cluster)?;
            Ok(if cluster.is_healthy() { Exit::Done } else { Exit::Attention })
        }
        Verb::Members => {
            app.output.list(&look(app).await?.members)?;
            Ok(Exit::Done)
        }
        Verb::TransferLeader(args) => {
            let (node, reason) = args.confirmed(app, "transferring leadership to")?;
            app.client()?.transfer_leader(TransferLeaderRequest { node: node.0, reason }).await?;
            app.output.note(&format!("{node} leads"));
            Ok(Exit::Done)
        }
        Verb::Rejoin(args) => {
            let (node, reason) = args.confirmed(app, "discarding the stored votes and log of")?;
            app.client()?.permit_rejoin(PermitRejoinRequest { node: node.0, reason }).await?;
            app.output.note(&format!("{node} comes back as a learner and votes when it has caught up"));
            Ok(Exit::Done)
        }
        Verb::Recover(args) => recover::run(app, args).await,
        Verb::Init(args) => init::run(app, &args),
        Verb::Invite(args) => invite::invite(app, args).await,
        Verb::Invitations => invite::list(app).await,
        Verb::RevokeInvitation(args) => invite::revoke(app, args).await,
        Verb::Join(args) => join::run(app, &args).await,
        Verb::Promote(args) => {
            let (node, reason) = args.confirmed(app, "promoting")?;
            app.client()?.promote_node(PromoteNodeRequest { node: node.0, reason }).await?;
            app.output.note(&format!("{node} votes"));
            Ok(Exit::Done)
        }
        Verb::Remove(args) => {
            let (node, reason) = args.confirmed(app, "permanently removing")?;
            app.client()?.remove_node(RemoveNodeRequest { node: node.0, reason }).await?;
            app.output.note(&format!("{node} is removed, and its id is never reused"));
            Ok(Exit::Done)
        }
    }
}

async fn look(app: &App) -> Result<Cluster, CommandError> {
    Ok(Cluster::from(&app.client()?.get_cluster(GetClusterRequest {}).await?))
}
