//! Commands that admit and remove nodes and manage join tokens.

use serde::{Deserialize, Serialize};

use crate::{
    Actor, State,
    apply::{Apply, check, refuse},
    caps,
    cluster::membership::{JoinToken, Membership, NodeAdmission, NodeRemoval},
    name::{JoinTokenName, NodeId},
    outcome::{CommandEffect, CommandOutcome},
    refusal::{Code, Refusal},
    time::Span,
};

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct AdmitNode {
    /// `None` if the root key alone admits the node.
    pub invitation: Option<Invitation>,
    /// The UUID of its storage.
    pub storage: [u8; 16],
    /// The address for other nodes.
    pub peer_address: String,
    /// Whether it stays a learner until it is promoted.
    pub learner: bool,
    /// The highest node id in Raft's membership. It is needed because founding nodes have no row.
    pub highest: NodeId,
}

/// A join token without its secret.
#[derive(Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Invitation {
    pub token: JoinTokenName,
    /// SHA-256 of its secret.
    pub hash: [u8; 32],
}

impl std::fmt::Debug for Invitation {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        write!(f, "Invitation({})", self.token)
    }
}

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct RemoveNode {
    pub node: NodeId,
    pub reason: String,
    /// The highest node id in Raft's membership.
    pub highest: NodeId,
}

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct CreateJoinToken {
    pub name: JoinTokenName,
    /// SHA-256 of its secret.
    pub hash: [u8; 32],
    pub ttl: Span,
    pub reason: String,
}

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct RevokeJoinToken {
    pub name: JoinTokenName,
    pub reason: String,
}

impl Apply for AdmitNode {
    fn object(&self) -> String {
        let token = self.invitation.as_ref().map(|invitation| format!("join-token/{}", invitation.token));
        token.unwrap_or_else(|| "root-key".to_owned())
    }

    fn detail(&self) -> String {
        format!("peer address {}", self.peer_address)
    }

    /// A node that retries because it missed the response gets the same id.
    fn apply(&self, state: &mut State, _: &Actor) -> CommandOutcome {
        check::required_text("peerAddress", &self.peer_address, Code::InvalidRequest)?;
        let has_same_storage = |membership: &&Membership| {
            membership.admission.as_ref().is_some_and(|admission| admission.storage == self.storage)
        };
        let existing = state
            .memberships()
            .values()
            .find(has_same_storage)
            .map(|membership| (membership.id, membership.removal.is_some()));
        if let Some(existing) = existing {
            return state.readmit_node(existing, self);
        }
        if let Some(invitation) = &self.invitation {
            state.check_invitation(invitation)?;
        }
        let Some(id) = state.highest_node_id(self.highest).0.checked_add(1).map(NodeId) else {
            return refuse(Code::OutOfRange, "there is no id left");
        };
        let token = self.invitation.as_ref().map(|invitation| invitation.token.clone());
        let admission = NodeAdmission {
            at: state.now(),
            storage: self.storage,
            peer_address: self.peer_address.clone(),
            learner: self.learner,
            token: token.clone(),
        };
        state.cluster.memberships.put(id, Membership { id, admission: Some(admission), removal: None });
        if let Some(token) = token {
            state.cluster.join_tokens.update(&token, |token| token.used_by = Some(id));
        }
        Ok(CommandEffect::Admitted(id))
    }
}

impl Apply for RemoveNode {
    fn object(&self) -> String {
        format!("node/{}", self.node)
    }

    fn detail(&self) -> String {
        self.reason.clone()
    }

    /// Only records the removal. The leader then removes the node from Raft's membership.
    fn apply(&self, state: &mut State, _: &Actor) -> CommandOutcome {
        check::required_text("reason", &self.reason, Code::TextRequired)?;
        let id = self.node;
        if id == NodeId(0) || id > state.highest_node_id(self.highest) {
            return refuse(Code::UnknownNode, format!("there is no `{id}`"));
        }
        let membership = state.memberships().get(&id).cloned();
        let mut membership = membership.unwrap_or(Membership { id, admission: None, removal: None });
        if membership.removal.is_some() {
            return Ok(CommandEffect::Unchanged);
        }
        membership.removal = Some(NodeRemoval { at: state.now(), reason: self.reason.clone() });
        state.cluster.memberships.put(id, membership);
        state.cluster.nodes.remove(&id);
        Ok(CommandEffect::Changed)
    }
}

impl Apply for CreateJoinToken {
    fn object(&self) -> String {
        format!("join-token/{}", self.name)
    }

    fn detail(&self) -> String {
        format!("for {}: {}", self.ttl, self.reason)
    }

    fn apply(&self, state: &mut State, actor: &Actor) -> CommandOutcome {
        let actor = actor.principal.as_str();
        check::required_text("reason", &self.reason, Code::TextRequired)?;
        check::span_in_range("expires", self.ttl, caps::JOIN_TOKEN_MIN, caps::JOIN_TOKEN_MAX)?;
        if state.join_tokens().contains(&self.name) {
            let message = format!("a join token named `{}` exists or existed", self.name);
            return refuse(Code::AlreadyExists, message);
        }
        state.make_room_for_join_token()?;
        let token = JoinToken {
            name: self.name.clone(),
            hash: self.hash,
            issued_by: actor.to_owned(),
            issued: state.now(),
            expires: state.now().plus(self.ttl),
            used_by: None,
            revoked: None,
        };
        state.cluster.join_tokens.put(self.name.clone(), token);
        Ok(CommandEffect::Changed)
    }
}

impl Apply for RevokeJoinToken {
    fn object(&self) -> String {
        format!("join-token/{}", self.name)
    }

    fn detail(&self) -> String {
        self.reason.clone()
    }

    fn apply(&self, state: &mut State, _: &Actor) -> CommandOutcome {
        check::required_text("reason", &self.reason, Code::TextRequired)?;
        let now = state.now();
        let Some(token) = state.join_tokens().get(&self.name) else {
            return refuse(Code::JoinToken, format!("there is no join token `{}`", self.name));
        };
        if let Some(node) = token.used_by {
            let message = format!("join token `{}` has let `{node}` in already", self.name);
            return refuse(Code::JoinToken, message);
        }
        if token.revoked.is_some() {
            return Ok(CommandEffect::Unchanged);
        }
        state.cluster.join_tokens.update(&self.name, |token| token.revoked = Some(now));
        Ok(CommandEffect::Changed)
    }
}

impl State {
    pub(crate) fn revoke_live_join_tokens(&mut self) {
        let now = self.now();
        let live = self.join_tokens().values().filter(|token| token.is_live(now));
        let names: Vec<JoinTokenName> = live.map(|token| token.name.clone()).collect();
        for name in names {
            self.cluster.join_tokens.update(&name, |token| token.revoked = Some(now));
        }
    }

    /// At the limit, drops the oldest used, revoked or expired token.
    fn make_room_for_join_token(&mut self) -> Result<(), Refusal> {
        if self.join_tokens().len() < caps::MAX_JOIN_TOKENS {
            return Ok(());
        }
        let now = self.now();
        let invalid = self.join_tokens().values().filter(|token| !token.is_live(now));
        let Some(oldest) = invalid.min_by_key(|token| token.issued).map(|token| token.name.clone()) else {
            return refuse(Code::TooLong, format!("{} join tokens are open already", caps::MAX_JOIN_TOKENS));
        };
        self.cluster.join_tokens.remove(&oldest);
        Ok(())
    }

    fn readmit_node(&mut self, (id, removed): (NodeId, bool), command: &AdmitNode) -> CommandOutcome {
        if removed {
            let message = format!("the data folder is that of `{id}`, which was removed");
            return refuse(Code::NodeRemoved, message);
        }
        if let Some(Invitation { token, hash }) = &command.invitation {
            // The token that admitted this node is used up, but still serves for its retry.
            let is_used_by_node = |token: &JoinToken| token.hash == *hash && token.used_by == Some(id);
            if !self.join_tokens().get(token).is_some_and(is_used_by_node) {
                self.check_invitation(&Invitation { token: token.clone(), hash: *hash })?;
            }
        }
        if self.admission_of(id).is_some_and(|admission| admission.peer_address != command.peer_address) {
            self.cluster.memberships.update(&id, |membership| {
                if let Some(admission) = membership.admission.as_mut() {
                    admission.peer_address.clone_from(&command.peer_address);
                }
            });
        }
        Ok(CommandEffect::Admitted(id))
    }

    fn check_invitation(&self, invitation: &Invitation) -> Result<(), Refusal> {
        let reject =
            |reason: String| refuse(Code::JoinToken, format!("join token `{}` {reason}", invitation.token));
        let Some(token) =
            self.join_tokens().get(&invitation.token).filter(|token| token.hash == invitation.hash)
        else {
            return refuse(Code::JoinToken, unknown_join_token(&invitation.token));
        };
        match (token.used_by, token.revoked) {
            (Some(node), _) => reject(format!("has let `{node}` in already, and works once")),
            (None, Some(_)) => reject("was revoked".into()),
            (None, None) if !token.is_live(self.now()) => reject("has expired".into()),
            (None, None) => Ok(()),
        }
    }

    /// The highest node id ever used, including removed nodes. The caller passes the highest id that it knows otherwise,
    /// usually from Raft's membership.
    pub(super) fn highest_node_id(&self, at_least: NodeId) -> NodeId {
        let announced = self.nodes().iter().next_back().map(|(id, _)| *id);
        let admitted_or_removed = self.memberships().iter().next_back().map(|(id, _)| *id);
        at_least.max(announced.unwrap_or_default()).max(admitted_or_removed.unwrap_or_default())
    }

    /// Clears the learner flag, because an operator has promoted the node.
    pub(crate) fn mark_promoted(&mut self, node: NodeId) -> CommandEffect {
        if !self.admission_of(node).is_some_and(|admission| admission.learner) {
            return CommandEffect::Unchanged;
        }
        self.cluster.memberships.update(&node, |membership| {
            if let Some(admission) = membership.admission.as_mut() {
                admission.learner = false;
            }
        });
        CommandEffect::Changed
    }
}

/// An unknown name and a wrong secret get the same message, so callers cannot probe for names.
fn unknown_join_token(name: &JoinTokenName) -> String {
    format!("join token `{name}` is not valid")
}
