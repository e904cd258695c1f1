//! Reads from the audit log who declared the resources that are older than feature level 5, and records it. Where the
//! log is incomplete or ambiguous, a secret counts as an admin's and a store as unapproved.

use std::{collections::BTreeMap, io, sync::Arc, time::Duration};

use history::SegmentLog;
use model::{
    State,
    access::token::{Role, Token},
    audit::AuditRecord,
    caps,
    command::{RecordProvenance, split_actor},
    level::Level,
    name::TargetName,
    resource::provenance::{OPERATOR_PATHS_LABEL, Provenance},
};
use provider_sdk::target::kind_of;
use tokio_util::sync::CancellationToken;

use crate::{ReconcileContext, data_keys::propose};

const POLL_INTERVAL: Duration = Duration::from_millis(500);
/// The pause once nothing is missing, and after a failure to read the log.
const IDLE_PAUSE: Duration = Duration::from_secs(30);
const READ_BYTES: usize = 1 << 20;

pub async fn run(context: ReconcileContext, log: Arc<SegmentLog<AuditRecord>>, shutdown: CancellationToken) {
    let changes = context.consensus.watch();
    let passes = async {
        loop {
            let is_due = changes.borrow().is_leader && context.consensus.local().level() >= Level::FIFTH;
            let pause = if is_due { backfill(&context, &log).await } else { POLL_INTERVAL };
            context.runtime.sleep(pause).await;
        }
    };
    shutdown.run_until_cancelled(passes).await;
}

/// Returns how long to wait for the next pass.
async fn backfill(context: &ReconcileContext, log: &Arc<SegmentLog<AuditRecord>>) -> Duration {
    let (state, log) = (context.consensus.local(), Arc::clone(log));
    let targets = state.targets().values().map(|target| format!("target/{}", target.name));
    let stores = state.stores().values().map(|store| format!("store/{}", store.name));
    if targets.chain(stores).all(|resource| state.provenances().contains(&resource)) {
        return IDLE_PAUSE;
    }
    let read = tokio::task::spawn_blocking(move || missing_provenances(&state, &log)).await;
    let rows = match read.map_err(io::Error::other).flatten() {
        Ok(rows) => rows,
        Err(error) => {
            tracing::warn!(%error, "failed to read from the audit log who declared the targets and stores");
            return IDLE_PAUSE;
        }
    };
    // `RecordProvenance` shares this limit with the command that reseals values.
    for batch in rows.chunks(caps::MAX_RESEALED_VALUES) {
        if propose(context, RecordProvenance { resources: batch.iter().cloned().collect() }.into())
            .await
            .is_none()
        {
            break;
        }
    }
    POLL_INTERVAL
}

/// Returns the rows that the state lacks, each with the generation of its resource. Every target and store gets a row,
/// but a credential or consumer only if an operator has declared it.
///
/// Targets and stores come last, because a further pass starts only while one of them has no row.
fn missing_provenances(
    state: &State,
    log: &SegmentLog<AuditRecord>,
) -> io::Result<Vec<(String, (u64, Provenance))>> {
    let history = DeclarationHistory::read(state, log)?;
    let is_ambient = |name: &TargetName| {
        let target = state.targets().get(name);
        target.is_none_or(|target| kind_of(target).map_or(true, |kind| kind.uses_ambient_credentials(target)))
    };
    // A target that uses the node's own access never belongs to an operator.
    let target_operator = |name: &TargetName| {
        let operator = history.of(&format!("target/{name}")).sole.operator()?;
        if is_ambient(name) { None } else { Some(operator) }
    };
    let unapproved = || Provenance { operator: None, needs_approval: true, supplier: None };
    let mut rows = Vec::new();
    for credential in state.credentials().values() {
        let resource = format!("credential/{}", credential.name);
        let authors = history.of(&resource);
        if let operator @ Some(_) = authors.creator.operator() {
            // The finding `destination-unapproved` checks later whether `operator-paths` allows its paths.
            let needs_approval = authors.last != Author::Admin && !credential.stores.is_empty();
            rows.push((resource, Provenance { operator, needs_approval, supplier: None }));
        } else if authors.last.operator().is_some() && target_operator(&credential.target).is_some() {
            // An operator may have moved an admin's credential to an operator's target.
            rows.push((resource, unapproved()));
        }
    }
    for consumer in state.consumers().values() {
        let resource = format!("consumer/{}", consumer.name);
        let signer = consumer.channel.signing_credential().and_then(|name| state.credentials().get(name));
        let last = history.of(&resource).last.operator();
        // An operator's webhook needs approval unless the key that signs it is at that operator's own target.
        if signer.is_some_and(|signer| last.is_some() && last != target_operator(&signer.target)) {
            rows.push((resource, unapproved()));
        }
    }
    for target in state.targets().values() {
        let resource = format!("target/{}", target.name);
        let needs_approval = history.of(&resource).last.operator().is_some() && is_ambient(&target.name);
        rows.push((
            resource,
            Provenance { operator: target_operator(&target.name), needs_approval, supplier: None },
        ));
    }
    for store in state.stores().values() {
        let resource = format!("store/{}", store.name);
        let Authors { sole, last, .. } = history.of(&resource);
        rows.push((
            resource,
            Provenance { operator: sole.operator(), needs_approval: *last != Author::Admin, supplier: None },
        ));
    }
    let missing = rows.into_iter().filter(|(resource, _)| !state.provenances().contains(resource));
    Ok(missing.map(|(resource, row)| (resource.clone(), (state.generation_of(&resource), row))).collect())
}

#[derive(Clone, PartialEq, Eq)]
enum Author {
    Admin,
    /// A principal in lower case.
    Operator(String),
    Unknown,
}

impl Author {
    fn operator(&self) -> Option<String> {
        if let Self::Operator(principal) = self { Some(principal.clone()) } else { None }
    }
}

struct Authors {
    creator: Author,
    /// The author of all declarations, or `Unknown` if there were several.
    sole: Author,
    last: Author,
}

struct DeclarationHistory {
    /// By `kind/name`.
    authors: BTreeMap<String, Authors>,
    /// Whether each token that may declare resources was an admin's. The state forgets the tokens of pipelines.
    is_admin_token: BTreeMap<String, bool>,
    has_gap: bool,
}

impl DeclarationHistory {
    fn read(state: &State, log: &SegmentLog<AuditRecord>) -> io::Result<Self> {
        let mut history = Self { authors: BTreeMap::new(), is_admin_token: BTreeMap::new(), has_gap: false };
        let (mut sequence, head) = (0, state.audit_head().sequence);
        while sequence < head {
            let records = log.read_next_held(sequence, READ_BYTES)?;
            if records.is_empty() {
                return Err(io::Error::other("this node does not have the newest records yet"));
            }
            for record in records {
                if record.sequence != sequence + 1 {
                    // The missing records may have changed any resource.
                    history.authors.clear();
                    history.has_gap = true;
                }
                sequence = record.sequence;
                if record.refused.is_none() && sequence <= head {
                    history.add(state, record);
                }
            }
        }
        Ok(history)
    }

    fn of(&self, resource: &str) -> &Authors {
        const UNKNOWN: &Authors =
            &Authors { creator: Author::Unknown, sole: Author::Unknown, last: Author::Unknown };
        self.authors.get(resource).unwrap_or(UNKNOWN)
    }

    fn add(&mut self, state: &State, record: AuditRecord) {
        match record.action.split_once('.') {
            Some(("token", "issue")) => {
                // Fallback for stored data: the text of an audit detail is frozen, and this one begins with the role.
                let role = record.detail.split(' ').next().and_then(|word| word.parse::<Role>().ok());
                if let Some(role @ (Role::Admin | Role::Operator)) = role {
                    self.is_admin_token.insert(record.object, role == Role::Admin);
                }
            }
            Some(("target" | "store" | "credential" | "consumer", "remove" | "release")) => {
                self.authors.remove(&record.object);
            }
            // The frozen text of the detail lists the labels. Only an admin may offer paths to operators, so anyone else who
            // sets this label counts as the resource's last author.
            Some(("resource", "label")) if record.detail.contains(OPERATOR_PATHS_LABEL) => {
                let author = self.author_of(state, &record.actor);
                if author != Author::Admin
                    && let Some(authors) = self.authors.get_mut(&record.object)
                {
                    authors.last = author;
                }
            }
            Some(("target" | "store" | "credential" | "consumer", "put")) => {
                let author = self.author_of(state, &record.actor);
                // After a gap in the log, the first declaration that we see may not be the one that created the resource.
                let first = if self.has_gap { Author::Unknown } else { author.clone() };
                let new = Authors { creator: first.clone(), sole: first, last: Author::Unknown };
                let authors = self.authors.entry(record.object).or_insert(new);
                if authors.sole != author {
                    authors.sole = Author::Unknown;
                }
                authors.last = author;
            }
            Some(_) | None => {}
        }
    }

    fn author_of(&self, state: &State, actor: &str) -> Author {
        let (principal, token) = split_actor(actor);
        let is_admin = match token {
            Some(token) => {
                self.is_admin_token.get(&format!("token/{token}")).copied().or_else(|| {
                    state.tokens().get(&token.parse().ok()?).map(|token| token.role == Role::Admin)
                })
            }
            // Feature level 1 recorded only the principal.
            None => {
                let has = |role| {
                    state.tokens().values().any(|row: &Token| row.principal == principal && row.role == role)
                };
                (has(Role::Admin) != has(Role::Operator)).then(|| has(Role::Admin))
            }
        };
        match is_admin {
            Some(true) => Author::Admin,
            Some(false) => Author::Operator(principal.to_lowercase()),
            None => Author::Unknown,
        }
    }
}

#[cfg(test)]
mod tests {
    use model::{
        command::{Command, IssueToken, PutStore, RaiseLevel, actor_with_token},
        finding::Kind,
    };
    use node::{
        consensus::{ClusterOperations as _, Consensus as _},
        testing::{TestNode, declare_credentials},
    };

    use super::*;

    fn store(name: &str, url: &str) -> Command {
        let params = [("url".to_owned(), url.to_owned())].into();
        PutStore { name: name.parse().unwrap(), kind: "vault-kv".into(), params, access: None }.into()
    }

    #[tokio::test]
    async fn an_upgrade_finds_the_stores_that_no_admin_chose() {
        let node = TestNode::start();
        let apply = |token: &str, command: Command| {
            node.cluster.apply(&actor_with_token(token, &token.parse().unwrap()), command).unwrap()
        };
        apply("admin", RaiseLevel { to: Level::FOURTH }.into());
        let pipeline = IssueToken::admin("ci".parse().unwrap(), "ci".into(), [1; 32]);
        apply("admin", IssueToken { role: Role::Operator, ..pipeline }.into());
        for (token, name, url) in
            [("admin", "ours", "a"), ("ci", "theirs", "b"), ("admin", "moved", "c"), ("ci", "moved", "d")]
        {
            apply(token, store(name, url));
        }
        declare_credentials(&node.cluster, &node.context.keys, ["app".to_owned()]);
        let row = node.cluster.local().credentials().get(&"app".parse().unwrap()).unwrap().clone();
        let placement = |store: &str| model::resource::credential::SecretPlacement {
            store: store.parse().unwrap(),
            path: "app".into(),
            keys: BTreeMap::new(),
        };
        let put = model::command::PutCredential {
            name: row.name,
            identity: row.identity,
            target: row.target,
            strategy: row.strategy,
            stores: ["ours", "theirs", "moved"].map(placement).into(),
            workloads: Vec::new(),
            shared: None,
            adopt: None,
            unrotated: None,
            settings: row.settings,
        };
        let mut templated = placement("ours");
        (templated.path, templated.keys) =
            ("shop".into(), [("URL".into(), "x://{{password}}".into())].into());
        let strategy = model::resource::credential::Strategy::SingleUser { username: "shop".into() };
        let name = "shop".parse().unwrap();
        let shop = model::command::PutCredential { name, strategy, stores: vec![templated], ..put.clone() };
        apply("ci", shop.clone().into());
        apply("admin", put.into());
        apply("admin", RaiseLevel { to: Level::FIFTH }.into());

        let rows = missing_provenances(&node.cluster.local(), &node.cluster.history().audit).unwrap();
        apply("admin", RecordProvenance { resources: rows.into_iter().collect() }.into());
        let reported = || {
            let state = node.cluster.local();
            let findings = state.findings_of_kinds(
                [Kind::DestinationUnapproved],
                &Default::default(),
                state.now(),
                &BTreeMap::new(),
            );
            findings.into_iter().map(|finding| finding.object).collect::<Vec<_>>()
        };
        assert_eq!(reported(), ["credential/shop", "store/moved", "store/theirs"]);
        let state = node.cluster.local();
        let operators = ["ours", "moved", "theirs"].map(|name| state.store_operator(&name.parse().unwrap()));
        assert_eq!(operators, [None, None, Some("ci")]);
        assert!(missing_provenances(&state, &node.cluster.history().audit).unwrap().is_empty());

        apply("admin", store("moved", "d"));
        apply("admin", shop.into());
        assert_eq!(reported(), ["store/theirs"]);
    }
}
