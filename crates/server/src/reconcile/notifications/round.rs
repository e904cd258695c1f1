//! Divides a notification's news into messages. A refused message is halved until the finding at fault stands alone; that one is
//! sent without its text. So nothing that a service refuses keeps the rest from it.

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

/// Most messages about findings in one round; enough to halve the most that there can be. The rest waits for the next round.
const MESSAGES: usize = 16;
/// Most resolved findings that are reported in one round.
const ENDS: usize = 10;
/// Longest wait after a refusal of content, because new findings wait with it.
const REFUSED_WAIT: Span = Span::minutes(1);

pub(super) struct Round<'a> {
    row: &'a Notification,
    kind: Option<&'static dyn NotifierKind>,
    sender: Sender,
    now: Time,
    /// What is still to be sent; the last comes next.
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
    pub(super) fn new(row: &'a Notification, mut news: FindingChanges, sender: Sender, now: Time) -> Self {
        let kind = notify::kind(&row.kind).ok();
        let is_reported = |key: &String| kind.is_some_and(|it| it.tells_end()) && row.told.contains_key(key);
        let (ends, over): (Vec<_>, Vec<_>) = news.over.into_iter().partition(is_reported);
        let mut parts: Vec<Part> = ends.into_iter().take(ENDS).map(Part::End).collect();
        Message::sort(&mut news.told);
        parts.extend((!news.told.is_empty()).then_some(Part::Findings(news.told)));
        let record =
            RecordNews { over, counted: news.counted, ..RecordNews::empty(row.name.clone(), row.since) };
        Self { row, kind, sender, now, parts, messages: 0, record, fault: None }
    }

    /// The message to send now; [`Round::answered`] must follow.
    pub(super) fn next_message(&mut self) -> Option<Message> {
        if self.messages >= MESSAGES {
            self.parts.retain(|part| matches!(part, Part::End(_)));
        }
        self.messages += 1;
        let message = self.message(self.parts.last()?);
        let taken = self.kind.map_or(usize::MAX, |kind| kind.takes(&message));
        if taken >= message.notes.len() {
            return Some(message);
        }
        if let Some(Part::Findings(findings)) = self.parts.last_mut() {
            let first = findings.drain(..taken).collect();
            self.parts.push(Part::Findings(first));
        }
        Some(self.message(self.parts.last()?))
    }

    pub(super) fn answered(&mut self, answer: Result<(), Fault>) {
        let Some(part) = self.parts.pop() else { return };
        match (part, answer) {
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

    /// What to commit. `chance` varies the wait after a failure.
    pub(super) fn record(self, chance: f64) -> RecordNews {
        let attempts = self.attempts();
        let failure = self.fault.map(|fault| {
            let wait = retry::delay(attempts, fault.class, chance);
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
        tracing::warn!(notification = %self.row.name, why = fault.message, "a finding is refused: trying without its text");
        self.parts.extend(findings.pop().map(Part::Bare));
    }

    /// After a finding was refused for good, goes on at another one in each round, so that many such use up no round for ever.
    fn pass_over(&mut self) {
        let ends = self.parts.iter().take_while(|part| matches!(part, Part::End(_))).count();
        let parts = self.parts.drain(ends..).rev();
        let mut rest: Vec<Finding> = parts
            .flat_map(|part| match part {
                Part::Findings(findings) => findings,
                Part::Bare(_) | Part::End(_) => Vec::new(),
            })
            .collect();
        if !rest.is_empty() {
            let by = self.attempts() as usize % rest.len();
            rest.rotate_left(by);
            self.parts.push(Part::Findings(rest));
        }
    }

    fn attempts(&self) -> u32 {
        self.row.failure.as_ref().map_or(0, |failure| failure.attempts)
    }
}

#[cfg(test)]
mod tests {
    use model::{
        finding::Kind as Event,
        resource::notification::{DeliveryFailure, Selector},
    };

    use super::*;

    #[test]
    fn a_text_that_is_refused_is_left_out_and_the_others_arrive_whole() {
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
    fn findings_that_are_never_accepted_keep_no_other_waiting_for_ever() {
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
    fn an_outage_ends_the_round_and_what_has_arrived_is_recorded() {
        let fails = |message: &Message| match message.notes[0].object.as_str() {
            "grant/2" => Err(Fault::unreachable("away")),
            _ => Ok(()),
        };
        let (record, arrived) = run(&row("pagerduty"), news(9), fails);
        assert_eq!((record.told.len(), arrived.len()), (2, 2));
        assert_eq!(record.failure.unwrap().0, "away");
    }

    #[test]
    fn a_pager_hears_the_most_urgent_first_and_the_end_of_what_it_was_told() {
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
            events: [].into(),
            selector: Selector::default(),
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
