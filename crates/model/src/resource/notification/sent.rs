//! Remembers which findings a notification has sent. Each has a row of its own, so that their number needs no limit and
//! a delivery writes only what it changes.

use std::collections::BTreeMap;

use serde::{Deserialize, Serialize};

use super::{FindingChanges, Notification, RecordNotificationDelivery};
use crate::{
    State,
    level::Level,
    name::{NodeId, NotificationName},
    table::Row,
    time::Time,
};

/// An open finding that a notification has sent.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct SentFinding {
    /// When it was last sent.
    at: Time,
}

impl Row for SentFinding {
    type Key = (NotificationName, String);
    const TAG: u8 = 200;
    const SINCE: Level = Level::FOURTH;
}

impl State {
    /// Returns `notification` with everything that it has sent in [`Notification::sent`].
    #[must_use]
    pub fn notification_with_sent(&self, notification: &Notification) -> Notification {
        let mut complete = notification.clone();
        // A restore can bring back entries of an earlier destination.
        let sent = self.sent_findings_of(&notification.name).filter(|(_, at)| *at >= notification.since);
        complete.sent.extend(sent.map(|(key, at)| (key.clone(), at)));
        complete
    }

    /// The changes that a notification from [`Self::notification_with_sent`] has to report next.
    #[must_use]
    pub fn next_delivery(
        &self,
        notification: &Notification,
        now: Time,
        unreachable_nodes: &BTreeMap<NodeId, Time>,
    ) -> FindingChanges {
        let findings = self.findings_for_notification(notification, now, unreachable_nodes);
        let mut changes = notification.pending_changes(findings, now.max(self.now()));
        if self.level() < Level::FOURTH {
            notification.limit_delivery_below_level_4(&mut changes);
        }
        changes
    }

    pub(super) fn record_sent_findings(
        &mut self,
        notification: &mut Notification,
        delivery: &RecordNotificationDelivery,
    ) {
        for key in &delivery.cleared {
            self.resource.sent_findings.remove(&(delivery.name.clone(), key.clone()));
        }
        for key in &delivery.sent {
            notification.sent.remove(key);
            self.resource
                .sent_findings
                .put((delivery.name.clone(), key.clone()), SentFinding { at: self.now() });
        }
    }

    pub(super) fn forget_sent_findings(&mut self, name: &NotificationName) {
        for key in self.sent_findings_of(name).map(|(key, _)| key.clone()).collect::<Vec<_>>() {
            self.resource.sent_findings.remove(&(name.clone(), key));
        }
    }

    fn sent_findings_of<'a>(
        &'a self,
        name: &'a NotificationName,
    ) -> impl Iterator<Item = (&'a String, Time)> {
        let rows = self.sent_findings().range((name.clone(), String::new())..);
        rows.take_while(move |((other, _), _)| other == name).map(|((_, key), sent)| (key, sent.at))
    }
}
