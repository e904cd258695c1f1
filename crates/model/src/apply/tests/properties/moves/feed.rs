//! The moves about consumers, their instances, jobs and streams.

use super::*;

impl Move {
    fn put_consumer(&self, state: &State) -> Command {
        let credentials = [chosen(&CREDENTIALS, self.c)].into();
        let subscription = match self.c % 4 {
            0 => Subscription { credentials, ..Subscription::default() },
            1 => Subscription::default(),
            _ => Subscription { all: true, ..Subscription::default() },
        };
        let put = consumer(pick(&CONSUMERS, self.b), self.c.is_multiple_of(2));
        let sign_with = (!self.a.is_multiple_of(3)).then(|| chosen(&CREDENTIALS, self.c));
        let webhook = || Webhook { url: "https://edge".into(), sign_with };
        let channel = if self.c.is_multiple_of(3) { Channel::Feed } else { Channel::Webhook(webhook()) };
        let is_third = state.level() >= Level::THIRD;
        let environment = if is_third { pick(&["", "", "production", "staging"], self.b / 4) } else { "" };
        let listen_only = is_third && self.b.is_multiple_of(7);
        PutConsumer {
            subscription,
            channel,
            settings: ConsumerSettings { environment: environment.into(), listen_only, ..put.settings },
            ..put
        }
        .into()
    }

    fn instance_state(&self, state: &State) -> Command {
        use crate::{
            command::{
                ConfirmConnections, ConnectInstance, ForgetInstances, ReportInstance, ReportInstanceState,
            },
            feed::{
                budget::{InstanceConnection, InstanceState as S, StateReport},
                unnamed_streams::{StatedUse, UnnamedReader, UnnamedStreamReport, UnnamedUse},
            },
        };
        let connection = InstanceConnection::Stream(1);
        let Some(((consumer, instance), row)) = state.instances().iter().nth(usize::from(self.b % 2)) else {
            let (consumer, instance) = (chosen(&CONSUMERS, self.b), pick(&PODS, self.c).into());
            let reader = ReportInstance { consumer, instance, credentials: Vec::new() };
            return ConnectInstance { reader, connection, program: 1, replays_feed: true }.into();
        };
        let (consumer, instance, flag) = (consumer.clone(), instance.clone(), self.c > 127);
        match self.c % 4 {
            0 => ForgetInstances { consumer, reason: "gone".into() }.into(),
            1 => ConfirmConnections {
                unnamed_streams: vec![UnnamedStreamReport {
                    consumer: consumer.clone(),
                    node: crate::name::NodeId(1),
                    count: usize::from(self.c % 3),
                }],
                unnamed_readers: vec![UnnamedReader {
                    consumer: consumer.clone(),
                    address: format!("10.0.0.{}", self.b % 3),
                    has_concurrent_polls: false,
                    stated_use: pick(&[StatedUse::Unknown, StatedUse::Listed, StatedUse::All], self.c / 4),
                }],
                unnamed_uses: vec![UnnamedUse {
                    consumer: consumer.clone(),
                    credential: chosen(&CREDENTIALS, self.c),
                }],
                connections: [(consumer, vec![(instance, connection, flag)])].into(),
            }
            .into(),
            _ => {
                let state = pick(&[S::Starting, S::Serving, S::Down, S::Crashed], self.c / 4);
                let report = StateReport { sequence: row.status.sequence, state, wants_restart: flag };
                let versions = [(chosen(&CREDENTIALS, self.c), 1)].into();
                ReportInstanceState {
                    consumer,
                    instance,
                    report,
                    versions,
                    problem: String::new(),
                    listens: flag,
                }
                .into()
            }
        }
    }

    pub(super) fn feed(&self, state: &State) -> Command {
        let who = || chosen(&CONSUMERS, self.b);
        let (first, last) = (u64::from(self.c % 8) + state.revision().saturating_sub(6), state.revision());
        match self.a % 13 {
            0 | 1 => self.put_consumer(state),
            2 => RemoveConsumer { name: who() }.into(),
            3..=5 => RecordDelivery { upto: [(who(), last + u64::from(self.c == 0))].into() }.into(),
            6 if self.c.is_multiple_of(4) => ReplayConsumer { name: who(), after: first }.into(),
            6..=8 => {
                let receipt = match self.c % 4 {
                    0 => Receipt::Received,
                    1 => Receipt::Enforced,
                    2 if self.a.is_multiple_of(3) => {
                        Receipt::Gone { detail: "410".into(), reported_by_receiver: true }
                    }
                    2 => Receipt::Undelivered { detail: "away".into() },
                    _ => Receipt::Failed { detail: "no".into() },
                };
                let ranges = vec![(first, if self.a.is_multiple_of(2) { first } else { last })];
                AcknowledgeEvents {
                    acks: vec![ConsumerAck { basis: Default::default(), consumer: who(), receipt, ranges }],
                    instances: if self.b < 128 { Vec::new() } else { vec![pick(&PODS, self.a).into()] },
                }
                .into()
            }
            10 if state.has_restart_budget() && self.a.is_multiple_of(2) => self.instance_state(state),
            10 => {
                let (consumer, instance) = (who(), pick(&PODS, self.c).into());
                match self.b % 4 {
                    0 => TakeTurn { consumer, instance, revision: first }.into(),
                    1 => crate::command::RemoveInstance { consumer, instance }.into(),
                    _ => {
                        crate::command::ReportInstance { consumer, instance, credentials: Vec::new() }.into()
                    }
                }
            }
            11 if self.c == 0 => AddSigningKey { sealed: sealed(7) }.into(),
            11 | 12 => ChangeStream { consumer: who(), stream: "s".into(), change: self.stream() }.into(),
            _ => WaiveReceipt {
                consumer: who(),
                revision: first,
                reason: "excused".into(),
                lasts: Span::minutes(u64::from(self.b)),
            }
            .into(),
        }
    }

    pub(super) fn job(&self, state: &State) -> Command {
        let (credential, consumer) = (chosen(&CREDENTIALS, self.b), chosen(&CONSUMERS, self.c / 64 * 2));
        let name = chosen(&["import", "export"], self.c);
        match self.a % 6 {
            0 => RenewJob { credential, name, consumer }.into(),
            1 => EndJob { credential, name, consumer: Some(consumer), reason: String::new() }.into(),
            _ => {
                let before = state.next_version(&credential).saturating_sub(2);
                let version = self.a.is_multiple_of(5).then_some(before);
                StartJob { credential, name, consumer, version, ttl: Span::hours(u64::from(self.c)) }.into()
            }
        }
    }

    fn stream(&self) -> StreamChange {
        match self.c % 8 {
            0 => StreamChange::Remove,
            1 => StreamChange::Status { status: pick(&StreamStatus::ALL, self.c / 8), reason: String::new() },
            2 => StreamChange::Verify { state: None },
            3 => StreamChange::Verified { numbers: vec![1, 2] },
            _ => {
                let authorization = self.c.is_multiple_of(2).then(|| sealed(8));
                StreamChange::Put(StreamSettings {
                    issuer: "https://r".into(),
                    events: Vec::new(),
                    description: String::new(),
                    delivery: StreamDelivery::Push { url: "https://edge".into(), authorization },
                })
            }
        }
    }
}
