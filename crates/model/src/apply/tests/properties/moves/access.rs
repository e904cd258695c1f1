//! The moves about grants, keys, tokens, workers and members.

use super::*;
use crate::process::grant::{Grant, GrantStage};

impl Move {
    pub(super) fn break_glass(&self, state: &State) -> Command {
        let (id, reason) = (grant(state, self.b), "why".to_owned());
        let tested_at = state.sealed_envelope(id).map(|(_, envelope)| envelope.last_tested_at);
        let is_fourth = state.level() >= Level::FOURTH;
        match self.a % 12 {
            0 if self.c.is_multiple_of(3) && state.level() >= Level::THIRD => {
                crate::apply::tests::envelope::seal().into()
            }
            1 | 2 | 7 if tested_at.is_ok() => crate::command::PrintEnvelope { id }.into(),
            3 if tested_at.is_ok() => {
                crate::command::DrillEnvelope { id, has_passed: self.c.is_multiple_of(2) }.into()
            }
            8 if tested_at.is_ok() && state.level() >= Level::FOURTH && self.c.is_multiple_of(2) => {
                let key = crate::process::grant::ExpiringKey { holder: "dan".into(), expires: state.now() };
                crate::command::RecordExpiringKey { id, key }.into()
            }
            4 | 8 if tested_at.is_ok() => crate::command::RecordEnvelopeOpening {
                id,
                last_tested_at: tested_at.unwrap(),
                evidence: reason,
            }
            .into(),
            0 => RequestGrant {
                target: chosen(&["db", "cache"], self.b),
                role: pick(&["reader", "reader", "reader", "owner"], self.b).into(),
                duration: Span::minutes(u64::from(self.b)),
                ticket: "INC-7".into(),
                reason,
                starts: None,
                without_approver: is_fourth && self.c % 4 == 2,
            }
            .into(),
            4 | 8 | 9 if is_fourth => {
                let is_waiting =
                    |grant: &&Grant| grant.starts.is_some() && grant.stage == GrantStage::Requested;
                let starts = Some(state.now().plus(Span::minutes(1 + u64::from(self.b))));
                match state.grants().values().find(is_waiting) {
                    Some(grant) => ApproveGrant { id: grant.id }.into(),
                    None => RequestGrant { starts, ..crate::apply::tests::conditions::request() }.into(),
                }
            }
            1..=4 => ApproveGrant { id }.into(),
            5 => DenyGrant { id, reason }.into(),
            6 => EndGrant { id, reason }.into(),
            7..=9 => RevealGrant { id }.into(),
            _ => ReviewGrant { id, note: "as told".into() }.into(),
        }
    }

    /// Replaces keys, now and then in a way that must be refused.
    pub(super) fn keys(&self, state: &State) -> Command {
        let last = state.data_keys().values().next_back().map_or(1, |key| key.id);
        let retiring = state.retiring_data_key().map_or(last, |key| key.id);
        let root = state.active_root_key().map_or(OLD, |key| key.id);
        match self.a % 8 {
            0 => AddDataKey { root, ..add_data_key(last + u32::from(!self.b.is_multiple_of(8))) }.into(),
            1..=3 => {
                let to = state.active_data_key().map_or(last, |key| key.id);
                let mut reseal = reseal_values(state, retiring, to);
                reseal.values.truncate(usize::from(self.b % 16));
                if let Some(value) = reseal.values.first_mut().filter(|_| self.c.is_multiple_of(8)) {
                    value.old_digest[0] ^= 1;
                }
                reseal.into()
            }
            4 | 5 => DestroyDataKey { id: if self.b.is_multiple_of(4) { last } else { retiring } }.into(),
            6 => {
                let (from, to) = (root, RootKeyId([self.b % 3 + 1; 8]));
                RewrapDataKeys { from, to, ..rewrap_keys(state, &[1]) }.into()
            }
            _ => {
                let id = state.leaving_root_key().map_or(OLD, |key| key.id);
                FinishRootKey {
                    id,
                    nodes: [NodeId(1 + u64::from(self.b.is_multiple_of(8)))].into(),
                    reason: "done".into(),
                }
                .into()
            }
        }
    }

    pub(super) fn access(&self, state: &State) -> Command {
        let token = || chosen(&["root", "t1", "t2"], self.b);
        match self.a % 16 {
            0 => self.token(state, token()),
            14 if state.level() >= Level::THIRD && self.c < 192 => self.remote_worker(state, token()),
            1 if state.level() >= Level::FOURTH && self.c > 127 => {
                let hash = state.tokens().get(&token()).map_or([0; 32], |token| token.hash);
                let successor = self.c.is_multiple_of(2).then_some([self.c; 32]);
                crate::command::RefreshToken { name: token(), hash, successor }.into()
            }
            1 => RevokeToken { name: token(), reason: "gone".into() }.into(),
            2 => AnnounceNode {
                id: NodeId(u64::from(self.b % 3)),
                client_address: format!("n:{}", self.c % 2),
                version: "0.1.0".into(),
            }
            .into(),
            3 => ReportReachable { nodes: (0..u64::from(self.b % 4)).map(NodeId).collect() }.into(),
            4 if self.c.is_multiple_of(2) => {
                let held = [OLD, NEW, RootKeyId([3; 8])];
                announce_keys(u64::from(self.b % 3), &held[usize::from(self.c / 2 % 3)..]).into()
            }
            4 => AddDataKey { wrapped: vec![1; usize::from(self.c % 3)], ..add_data_key(1) }.into(),
            5 => {
                let (action, object) = ("/x".to_owned(), "y".to_owned());
                let (actor, code) = ("mallory".to_owned(), "unauthenticated".to_owned());
                RecordRefusals { refusals: vec![EdgeRefusal { actor, action, object, code, count: 2 }] }
                    .into()
            }
            6 if self.c.is_multiple_of(2) => {
                let at = Time(state.now().0.saturating_sub(u64::from(self.c)));
                let reason = pick(&["nightly", ""], self.b).into();
                RecordBackupCompleted { at, applied: 7, revision: state.revision(), ledger: 3, reason }.into()
            }
            6 => RecordBackupStarted { reason: pick(&["nightly", ""], self.b).into() }.into(),
            7 => ConfirmRestore { reason: "looked at".into() }.into(),
            8..=10 => self.membership(),
            11 => RecordCertificate {
                serial: chosen(&SERIALS, self.b),
                name: chosen(&["ci", "gate"], self.c),
                expires: Time(state.now().0.saturating_add(u64::from(self.c) << 22)),
                renews: (state.level() >= Level::FOURTH && self.c > 127).then(|| chosen(&SERIALS, self.c)),
            }
            .into(),
            12 => {
                let party = match self.b % 4 {
                    0 => CertificateSubject::Node(NodeId(u64::from(self.c % 3))),
                    _ => CertificateSubject::Certificate(chosen(&SERIALS, self.b)),
                };
                RevokeCertificate { party, code: pick(&ReasonCode::ALL, self.c), reason: "lost".into() }
                    .into()
            }
            15 => RaiseLevel { to: Level::NEWEST }.into(),
            13 => RecordDebugCollection {
                node: NodeId(u64::from(self.b % 4)),
                reason: "r".repeat(usize::from(self.c % 2)),
            }
            .into(),
            _ => self.secret_read(state),
        }
    }

    fn secret_read(&self, state: &State) -> Command {
        let (credential, version) = (chosen(&CREDENTIALS, self.b), u32::from(self.c % 3));
        if state.level() >= Level::FOURTH && self.b.is_multiple_of(5) {
            let (actor, count, now) = ("bob".into(), u64::from(self.c), state.now());
            let reads =
                crate::access::RepeatedReads { actor, credential, version, count, first: now, last: now };
            return crate::command::RecordRepeatedReads { reads: vec![reads] }.into();
        }
        if state.level() >= Level::FOURTH && self.b % 5 == 1 {
            use crate::access::store_scan::{RecordScanLogin, RecordStoreScan, ScanLoginStage};
            let stage = match self.c % 4 {
                0 => ScanLoginStage::Started { max_failures: 2 },
                1 => ScanLoginStage::Refused,
                2 => ScanLoginStage::Cleared,
                _ => {
                    return RecordStoreScan {
                        store: chosen(&["files"], 0),
                        summary: "read".into(),
                        copied: None,
                    }
                    .into();
                }
            };
            return RecordScanLogin { account: "app".into(), value_id: version.into(), stage }.into();
        }
        let records_reader = state.level() >= Level::THIRD;
        RecordSecretRead {
            credential,
            version,
            reader: records_reader.then(|| chosen(&CONSUMERS, self.c / 3)),
            address: if records_reader { format!("10.0.0.{}", self.b % 3) } else { String::new() },
        }
        .into()
    }

    fn token(&self, state: &State, name: TokenName) -> Command {
        let reason = if state.level() > Level::FIRST { pick(&["", "a job"], self.c) } else { "" };
        IssueToken {
            name,
            principal: "bob".into(),
            role: pick(&Role::ALL, self.c),
            consumer: (self.c % 5 == 4).then(|| chosen(&CONSUMERS, self.b)),
            hash: [1; 32],
            expires: None,
            reason: reason.into(),
            environments: Vec::new(),
            owners: Vec::new(),
            identity: None,
            terms: Default::default(),
        }
        .into()
    }

    fn remote_worker(&self, state: &State, name: TokenName) -> Command {
        use crate::{
            access::token::TokenTerms,
            command::{EnrollWorker, ReportWorkers},
        };
        let network = chosen(&["dmz", "office"], self.c / 4);
        match self.c % 4 {
            0 => IssueToken {
                role: Role::Worker,
                expires: Some(state.now().plus(Span::hours(20))),
                terms: TokenTerms::Invitation { network },
                ..IssueToken::admin(name, "one".into(), [3; 32])
            }
            .into(),
            1 => EnrollWorker { name, hash: [4; 32] }.into(),
            2 => PutTarget { admin: None, network: Some(network), ..target("db") }.into(),
            _ => ReportWorkers {
                node: NodeId(u64::from(self.b % 3)),
                workers: [(network, [name].into())].into(),
            }
            .into(),
        }
    }

    fn membership(&self) -> Command {
        let (token, reason) = (chosen(&["j1", "j2"], self.b), "why".to_owned());
        let (node, highest) = (NodeId(u64::from(self.b % 6)), NodeId(u64::from(self.c % 4)));
        match self.c % 6 {
            0 => {
                CreateJoinToken { name: token, hash: [2; 32], ttl: Span::minutes(u64::from(self.b)), reason }
                    .into()
            }
            1 => RevokeJoinToken { name: token, reason }.into(),
            2 => RemoveNode { node, reason, highest }.into(),
            3 => ChangeCluster { node, change: ClusterChange::Promote, reason }.into(),
            _ => AdmitNode {
                invitation: (!self.b.is_multiple_of(4)).then_some(Invitation { token, hash: [2; 32] }),
                storage: [self.b % 8; 16],
                peer_address: format!("n:{}", self.b % 2),
                learner: self.b.is_multiple_of(3),
                highest,
            }
            .into(),
        }
    }
}
