//! Splits a notification's changes into messages. A rejected message is bisected until the offending finding is
//! isolated, and that finding is sent without its text. This way a finding that the service rejects never blocks the
//! others.

use model::{
    command::RecordNews,
    finding::Finding,
    process::attempt::FailureClass,
    resource::notification::{FindingChanges, Notification},
    time::{Span, Time},
};
use provider_sdk::{
    Fault, notify,
    notify::{Message, NotifierKind, Sender},
};
use workers::retry;

/// Maximum number of messages about findings per round, which is enough to bisect the largest batch. The remaining
/// findings wait for the next round.
const MESSAGES: usize = 16;
/// Maximum number of resolved findings reported per round.
const ENDS: usize = 10;
/// Maximum retry delay after content was rejected, because new findings are delayed too.
const REFUSED_WAIT: Span = Span::minutes(1);

pub(super) struct Round<'a> {
    row: &'a Notification,
    kind: Option<&'static dyn NotifierKind>,
    sender: Sender,
    now: Time,
    /// A stack of the parts that remain to be sent.
    parts: Vec<Part>,
    messages: usize,
    record: RecordNews,
    fault: Option<Fault>,
}

enum Part {
    Findings(Vec<Finding>),
    Bare(Finding),
    End(String),
}

impl<'a> Round<'a> {
    pub(super) fn new(row: &'a Notification, mut changes: FindingChanges, sender: Sender, now: Time) -> Self {
        let kind = notify::kind(&row.kind).ok();
        let is_reported = |key: &String| kind.is_some_and(|it| it.tells_end()) && row.told.contains_key(key);
        let (resolved, over): (Vec<_>, Vec<_>) = changes.over.into_iter().partition(is_reported);
        let mut parts: Vec<Part> = resolved.into_iter().take(ENDS).map(Part::End).collect();
        Message::sort(&mut changes.told);
        parts.extend((!changes.told.is_empty()).then_some(Part::Findings(changes.told)));
        let record =
            RecordNews { over, counted: changes.counted, ..RecordNews::empty(row.name.clone(), row.since) };
        Self { row, kind, sender, now, parts, messages: 0, record, fault: None }
    }

    /// Returns the next message to send. Call [`Round::answered`] with the result.
    pub(super) fn next_message(&mut self) -> Option<Message> {
        if self.messages >= MESSAGES {
            self.parts.retain(|part| matches!(part, Part::End(_)));
        }
        self.messages += 1;
        let message = self.message(self.parts.last()?);
        let capacity = self.kind.map_or(usize::MAX, |kind| kind.takes(&message));
        if capacity >= message.notes.len() {
            return Some(message);
        }
        if let Some(Part::Findings(findings)) = self.parts.last_mut() {
            let first = findings.drain(..capacity).collect();
            self.parts.push(Part::Findings(first));
        }
        Some(self.message(self.parts.last()?))
    }

    pub(super) fn answered(&mut self, result: Result<(), Fault>) {
        let Some(part) = self.parts.pop() else { return };
        match (part, result) {
            (Part::Findings(findings), Ok(())) => self.record.told.extend(findings.iter().map(Finding::key)),
            (Part::Bare(finding), Ok(())) => self.record.told.push(finding.key()),
            (Part::End(key), Ok(())) => self.record.over.push(key),
            (_, Err(fault)) if fault.class != FailureClass::RejectedByTarget => {
                self.parts.clear();
                self.fault = Some(fault);
            }
            (Part::Findings(findings), Err(fault)) => self.divide(findings, &fault),
            (Part::Bare(_) | Part::End(_), Err(fault)) => {
                self.fault = Some(fault);
                self.pass_over();
            }
        }
    }

    /// Returns the record to commit. `jitter` varies the retry delay after a failure.
    pub(super) fn record(self, jitter: f64) -> RecordNews {
        let attempts = self.attempts();
        let failure = self.fault.map(|fault| {
            let wait = retry::delay(attempts, fault.class, jitter);
            let is_refused = fault.class == FailureClass::RejectedByTarget;
            (fault.message, if is_refused { wait.min(REFUSED_WAIT) } else { wait })
        });
        RecordNews { failure, ..self.record }
    }

    fn message(&self, part: &Part) -> Message {
        let new = |told, over| Message::new(self.row, told, over, &self.sender, self.now);
        match part {
            Part::Findings(findings) => new(findings, &[]),
            Part::Bare(finding) => new(std::slice::from_ref(finding), &[]).bare(),
            Part::End(key) => new(&[], std::slice::from_ref(key)),
        }
    }

    fn divide(&mut self, mut findings: Vec<Finding>, fault: &Fault) {
        if findings.len() > 1 {
            let rest = findings.split_off(findings.len() / 2);
            return self.parts.extend([Part::Findings(rest), Part::Findings(findings)]);
        }
        tracing::warn!(notification = %self.row.name, why = fault.message, "a finding was rejected: retrying without its text");
        self.parts.extend(findings.pop().map(Part::Bare));
    }

    /// Skips ahead after a finding was rejected even without its text. Each round resumes at a different finding, so
    /// that many rejected findings cannot starve the others.
    fn pass_over(&mut self) {
        let resolved_count = self.parts.iter().take_while(|part| matches!(part, Part::End(_))).count();
        let parts = self.parts.drain(resolved_count..).rev();
        let mut rest: Vec<Finding> = parts
            .flat_map(|part| match part {
                Part::Findings(findings) => findings,
                Part::Bare(_) | Part::End(_) => Vec::new(),
            })
            .collect();
        if !rest.is_empty() {
            let offset = self.attempts() as usize % rest.len();
            rest.rotate_left(offset);
            self.parts.push(Part::Findings(rest));
        }
    }

    fn attempts(&self) -> u32 {
        self.row.failure.as_ref().map_or(0, |failure| failure.attempts)
    }
}

#[cfg(test)]
mod tests {
    use model::resource::notification::NotificationSettings;
    use model::{finding::Kind as Event, resource::notification::DeliveryFailure};

    use super::*;

    #[test]
    fn a_rejected_text_is_omitted_and_the_others_arrive_in_full() {
        for kind in ["slack", "pagerduty", "webhook"] {
            let refuses = |message: &Message| refused(message.notes.iter().any(|it| it.text == "text 3"));
            let (record, arrived) = run(&row(kind), news(9), refuses);
            assert_eq!((record.told.len(), record.failure), (9, None), "{kind}");
            let texts: Vec<&str> =
                arrived.iter().flat_map(|it| &it.notes).map(|it| it.text.as_str()).collect();
            assert_eq!(texts[3], "grant-waiting of grant/3; the details were refused");
            assert_eq!(texts.iter().filter(|text| text.starts_with("text ")).count(), 8, "{kind}");
        }
    }

    #[test]
    fn permanently_rejected_findings_do_not_starve_the_others() {
        let refuses = |message: &Message| refused(message.notes.iter().any(|it| it.object != "grant/29"));
        for kind in ["slack", "pagerduty"] {
            let is_told = (0..30).any(|attempts| {
                let failure =
                    DeliveryFailure { attempts, at: Time(0), why: String::new(), not_before: Time(0) };
                let (record, _) =
                    run(&Notification { failure: Some(failure), ..row(kind) }, news(30), refuses);
                assert!(record.failure.is_some_and(|(_, wait)| wait <= REFUSED_WAIT));
                record.told == ["grant-waiting grant/29"]
            });
            assert!(is_told, "{kind}");
        }
    }

    #[test]
    fn an_outage_ends_the_round_and_delivered_findings_are_recorded() {
        let fails = |message: &Message| match message.notes[0].object.as_str() {
            "grant/2" => Err(Fault::unreachable("away")),
            _ => Ok(()),
        };
        let (record, arrived) = run(&row("pagerduty"), news(9), fails);
        assert_eq!((record.told.len(), arrived.len()), (2, 2));
        assert_eq!(record.failure.unwrap().0, "away");
    }

    #[test]
    fn a_pager_gets_urgent_findings_first_and_resolutions_only_for_those_it_received() {
        let mut row = row("pagerduty");
        row.told.insert("sent".into(), Time(0));
        let mut news = FindingChanges { over: vec!["sent".into(), "counted".into()], ..news(40) };
        news.told[39].kind = Event::LoginRefused;
        let (record, arrived) = run(&row, news, |_| Ok(()));
        assert_eq!((record.told.len(), record.told[0].as_str()), (MESSAGES, "login-refused grant/39"));
        assert_eq!(arrived.iter().flat_map(|it| &it.over).collect::<Vec<_>>(), ["sent"]);
        assert_eq!(record.over, ["counted", "sent"]);
    }

    /// Returns the record, and the messages that `service` has accepted.
    fn run(
        row: &Notification,
        news: FindingChanges,
        service: impl Fn(&Message) -> Result<(), Fault>,
    ) -> (RecordNews, Vec<Message>) {
        let (mut round, mut arrived) = (Round::new(row, news, Sender::default(), Time(1)), Vec::new());
        while let Some(message) = round.next_message() {
            let answer = service(&message);
            arrived.extend(answer.is_ok().then_some(message));
            round.answered(answer);
        }
        (round.record(0.5), arrived)
    }

    fn refused(is_refused: bool) -> Result<(), Fault> {
        if is_refused { Err(Fault::rejected("HTTP 400")) } else { Ok(()) }
    }

    fn news(count: usize) -> FindingChanges {
        let finding = |number| Finding {
            kind: Event::GrantWaiting,
            object: format!("grant/{number}"),
            since: Time(0),
            text: format!("text {number}"),
            owners: Vec::new(),
            next: String::new(),
            cause: String::new(),
            is_about_revocation: false,
        };
        FindingChanges { told: (0..count).map(finding).collect(), ..FindingChanges::default() }
    }

    fn row(kind: &str) -> Notification {
        Notification {
            name: "ops".parse().unwrap(),
            owner: "ann".into(),
            settings: NotificationSettings::default(),
            kind: kind.into(),
            params: [].into(),
            access: None,
            repeat_every: None,
            since: Time(0),
            told: [].into(),
            last_told: None,
            failure: None,
            recurrences: [].into(),
        }
    }
}
