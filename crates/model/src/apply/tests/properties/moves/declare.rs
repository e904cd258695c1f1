//! The moves that declare and remove resources.

use super::*;

impl Move {
    pub(super) fn declare(&self, state: &State) -> Command {
        let identity_name = pick(&["orders", "billing", "fresh"], self.b);
        let target_name = pick(&["db", "cache", "spare"], self.b);
        match self.a % 16 {
            0 => PutIdentity { owner: pick(&["ann", ""], self.c).into(), ..identity(identity_name) }.into(),
            1 => RemoveIdentity { name: identity_name.parse().unwrap() }.into(),
            2 => PutTarget { admin: None, break_glass_roles: roles(self.c), ..target(target_name) }.into(),
            3 => RemoveTarget { name: target_name.parse().unwrap() }.into(),
            4 => {
                let kind = pick(&["file", "file", "other"], self.c).into();
                let name = chosen(&["files", "more"], self.b);
                PutStore { name, kind, params: BTreeMap::new(), access: Some(sealed(3)) }.into()
            }
            5 => RemoveStore { name: chosen(&["files", "more"], self.b) }.into(),
            6..=8 => self.put_credential().into(),
            9 => RemoveCredential { name: chosen(&CREDENTIALS, self.b) }.into(),
            10..=11 => self.put_schedule().into(),
            12 => RemoveSchedule { name: chosen(&SCHEDULES, self.b) }.into(),
            13 => PauseSchedule { name: chosen(&SCHEDULES, self.b), reason: "freeze".into(), until: None }
                .into(),
            14 if self.c.is_multiple_of(2) => self.defer(state),
            14 => ResumeSchedule { name: chosen(&SCHEDULES, self.b) }.into(),
            _ if self.c.is_multiple_of(2) => self.notify(state),
            _ if state.level() >= Level::FOURTH && self.c % 4 == 1 => {
                crate::apply::tests::breakglass::unapproved::lenient_target(target_name).into()
            }
            _ => PutTarget { break_glass_roles: roles(0), ..target(target_name) }.into(),
        }
    }

    fn defer(&self, state: &State) -> Command {
        let name = chosen(&["sale", "audit"], self.b);
        let until = state.now().plus(Span::hours(self.b.into()));
        match self.c / 2 % 4 {
            0 => RemoveFreeze { name }.into(),
            1 => {
                let name = chosen(&SCHEDULES, self.b);
                PauseSchedule { name, reason: "a move".into(), until: Some(until) }.into()
            }
            _ => {
                PutFreeze { name, ..crate::apply::tests::windows::freeze_between(state.now(), until) }.into()
            }
        }
    }

    fn notify(&self, state: &State) -> Command {
        let name = chosen(&["ops", "pager"], self.b);
        let since = state.notifications().get(&name).map_or(Time(0), |row| row.since);
        match self.c / 2 % 4 {
            0 if self.b.is_multiple_of(3) => {
                let ids = state.findings().keys().copied().collect();
                crate::command::CloseMatchingFindings { ids, reason: "reviewed".into() }.into()
            }
            0 => RemoveNotification { name }.into(),
            1 if self.b.is_multiple_of(3) => {
                let after = state.audit_stream_progress(&name).position;
                let outcome = match self.c % 2 {
                    0 => AuditDeliveryOutcome::Accepted { first: after + 1, last: after + 2 },
                    _ => AuditDeliveryOutcome::Failed { error: "down".into() },
                };
                crate::command::RecordAuditDelivery { name, since, after, outcome }.into()
            }
            1 => {
                let told = vec!["a b".into()];
                let counted = if self.b.is_multiple_of(2) { vec!["node-away b".into()] } else { Vec::new() };
                RecordNotificationDelivery {
                    sent: told,
                    counted,
                    ..RecordNotificationDelivery::empty(name, since)
                }
                .into()
            }
            _ => PutNotification {
                name,
                owner: pick(&["ann", ""], self.c / 8).into(),
                settings: if self.b.is_multiple_of(3) && state.level() >= crate::level::Level::FOURTH {
                    NotificationSettings { streams_audit: true, ..Default::default() }
                } else {
                    NotificationSettings {
                        events: [pick(&finding::Kind::ALL, self.c)].into(),
                        ..Default::default()
                    }
                },
                kind: "smtp".into(),
                params: BTreeMap::new(),
                access: Some(sealed(6)),
                repeat_every: None,
            }
            .into(),
        }
    }

    fn put_credential(&self) -> PutCredential {
        let (text, strategy, target_name) = pick(
            &[
                ("a", alternating(), "db"),
                ("b", single(), "cache"),
                ("c", overlapping(), "db"),
                ("d", single(), "spare"),
                ("d", alternating(), "db"),
            ],
            self.b,
        );
        let stores = if self.c.is_multiple_of(2) {
            vec![SecretPlacement {
                store: "files".parse().unwrap(),
                path: pick(&["x", "y"], self.b).into(),
                keys: Default::default(),
            }]
        } else {
            Vec::new()
        };
        let adopt = (self.c % 4 == 3).then(|| adopt(&strategy));
        let owner = if text == "c" { "billing" } else { "orders" };
        let (identity, target) = (owner.parse().unwrap(), target_name.parse().unwrap());
        let put = PutCredential { identity, target, stores, adopt, ..credential(text, strategy) };
        if self.c % 16 != 7 {
            return put;
        }
        let ends = crate::apply::tests::machine::START.plus(Span::days(300));
        let unrotated = Some(RuleException { owner: "ann".into(), reason: "compiled in".into(), ends });
        let controls =
            Some(Box::new(CompensatingControls { report_use: true, ..CompensatingControls::default() }));
        PutCredential { unrotated, settings: CredentialSettings { controls, ..put.settings }, ..put }
    }

    fn put_schedule(&self) -> PutSchedule {
        let mut put = schedule(pick(&SCHEDULES, self.b), pick(&CREDENTIALS, self.b / 4));
        put.misfire = pick(&[MisfirePolicy::RunOnce, MisfirePolicy::Skip], self.c);
        put.jitter = Span::minutes(u64::from(self.c));
        put.policy.on_overlap_end =
            pick(&[OverlapEndAction::Retire, OverlapEndAction::Hold, OverlapEndAction::Abort], self.c);
        put.policy.max_attempts = u32::from(self.c % 4);
        put.settings.window =
            (self.a / 16).is_multiple_of(3).then(|| crate::apply::tests::windows::window("* 2-4 * * *"));
        put.settings.stagger =
            (self.a / 16).is_multiple_of(2).then_some(Stagger { at_once: 1, gap: Span::minutes(5) });
        put
    }
}
