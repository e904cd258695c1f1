use axum::{Router, http::StatusCode};
use model::{
    State,
    access::token::Role,
    command::{
        AcknowledgeEvents, BeginAttempt, Command, CreateRevocation, FinishAttempt, IssueToken, PutConsumer,
        RecordDelivery,
    },
    feed::{
        event::{Event, ReasonCode, RevocationSubject},
        receipt::{ConsumerAck, Receipt},
    },
    name::{NodeId, RotationId},
    outcome::CommandEffect,
    process::attempt::{Job, PlaceObservation, PlaceStatus, Step, StepOutcome, VersionObservation},
    resource::consumer::{Channel, Subscription},
    table::{LoadError, Row as _},
    time::Span,
};
use node::{auth::bearer_token::BearerToken, testing, testing::TestNode};
use secrecy::ExposeSecret as _;

use crate::{
    routes,
    tests::{get, text, token},
};

const PAGE_URL: &str = "/ui/revocations/rev-1";
const TEXT_REPORT_URL: &str = "/ui/revocations/rev-1?as=text";

#[tokio::test]
async fn the_title_says_dead_only_when_every_place_refuses() {
    for (second, title) in [
        (PlaceStatus::Refused, "app: revoked login refused after 10s"),
        (PlaceStatus::NotReached, "app: refusal not proven yet (db-2 unreachable)"),
        (PlaceStatus::CannotBeAsked, "app: revoked login refused except at db-2"),
    ] {
        let site = RevocationFixture::revoked(0, ReasonCode::KeyCompromise, "leaked");
        assert!(
            site.read(TEXT_REPORT_URL)
                .await
                .starts_with("app: refusal not proven yet (no refusal seen at db)\n")
        );
        site.node.cluster.advance(Span(9_500));
        site.finish_probe(&[("db-1", PlaceStatus::Refused), ("db-2", second)]);
        let report = site.read(TEXT_REPORT_URL).await;
        assert_eq!(report.lines().next(), Some(title));
        assert!(report.contains("- db-1: login refused within 10s\n"), "{report}");
        let page = site.read(PAGE_URL).await;
        assert!(page.contains(&format!("{title}</h1>")), "{page}");
        assert_eq!(
            page.matches("<line class=\"good\"").count(),
            if second == PlaceStatus::Refused { 2 } else { 1 }
        );
        assert!(site.read("/ui/revocations").await.contains(title.trim_start_matches("app: ")));
    }
}

#[tokio::test]
async fn the_access_that_may_remain_is_named_once_for_each_target() {
    let site = RevocationFixture::revoked(0, ReasonCode::KeyCompromise, "leaked");
    let state = site.node.context.consensus.local();
    for (provider, count) in [("postgres", 0), ("signing-key", 1)] {
        let mut target = state.targets().values().next().unwrap().clone();
        target.provider = provider.into();
        let notes = super::render_remaining_access([&target, &target].into_iter()).into_string();
        assert_eq!(notes.matches("At target").count(), count, "{notes}");
    }
}

#[tokio::test]
async fn an_unproven_version_stays_in_the_evidence_after_its_event_is_pruned() {
    let site = RevocationFixture::revoked(0, ReasonCode::KeyCompromise, "leaked");
    let before = site.node.context.consensus.local();
    let records = before.records().filter(|record| record.table != Event::TAG);
    let state = State::load(records.map(Ok::<_, LoadError>)).unwrap();
    let evidence = document::revocation::evidence(&state, state.revocations().values().next().unwrap());
    let found: Vec<_> = evidence.iter().map(|it| (it.subject.as_str(), it.refused_ms)).collect();
    assert_eq!(found, [("app@1", 0)]);
}

#[tokio::test]
async fn a_hold_is_not_called_dead_and_can_be_lifted() {
    let page = RevocationFixture::revoked(0, ReasonCode::Hold, "in doubt").read(PAGE_URL).await;
    assert!(page.contains("app: on hold, login not disabled</h1>") && page.contains("/ui/do/lift"), "{page}");
}

#[tokio::test]
async fn the_worst_consumers_are_listed_and_the_rest_are_counted() {
    let site = RevocationFixture::revoked(1_000, ReasonCode::KeyCompromise, "leaked");
    site.deliver_and_acknowledge("reader-999", Receipt::Failed { detail: "no space left".into() });
    site.deliver_and_acknowledge("reader-000", Receipt::Enforced);
    let report = site.read(TEXT_REPORT_URL).await;
    assert!(
        report.contains("Consumers:\n- reader-999: failed: no space left\n- reader-001: not delivered\n"),
        "{report}"
    );
    assert!(report.contains("- and 980 more: 979 not delivered, 1 enforced\n"), "{report}");
    let page = site.read(PAGE_URL).await;
    assert!(page.contains("and 900 more") && page.len() < 100_000, "{}", page.len());
    let list = site.read("/ui/revocations").await;
    assert!(list.contains("1 failed, 998 not delivered, 1 enforced") && !list.contains("reader-"), "{list}");
    site.node.cluster.advance(Span::minutes(15));
    assert!(site.read(TEXT_REPORT_URL).await.contains("- reader-001: overdue\n"));
}

#[tokio::test]
async fn an_acknowledgement_after_the_deadline_is_labelled_late() {
    let site = RevocationFixture::revoked(1, ReasonCode::KeyCompromise, "leaked");
    site.node.cluster.advance(Span::minutes(16));
    site.deliver_and_acknowledge("reader-000", Receipt::Enforced);
    let report = site.read(TEXT_REPORT_URL).await;
    assert!(report.contains("- reader-000: enforced late, after 16m"), "{report}");
}

#[tokio::test]
async fn a_bar_ends_when_its_consumer_first_enforced_the_revocation() {
    let site = RevocationFixture::revoked(2, ReasonCode::KeyCompromise, "leaked");
    // Nothing has been delivered to this consumer yet, so its acknowledgement is refused.
    site.acknowledge("reader-001", Receipt::Enforced);
    site.node.cluster.advance(Span(4_500));
    site.deliver_and_acknowledge("reader-000", Receipt::Enforced);
    assert!(site.read(TEXT_REPORT_URL).await.contains("- reader-000: enforced after 5s\n"));
    site.node.cluster.advance(Span::seconds(73));
    site.deliver_and_acknowledge("reader-000", Receipt::Enforced);
    site.deliver_and_acknowledge("reader-001", Receipt::Enforced);
    let report = site.read(TEXT_REPORT_URL).await;
    assert!(
        report.contains("- reader-001: enforced after 1m 18s\n- reader-000: enforced after 5s\n"),
        "{report}"
    );
}

#[tokio::test]
async fn the_svg_file_is_self_contained_and_escapes_text() {
    let site = RevocationFixture::revoked(1, ReasonCode::KeyCompromise, "</text><script>alert(1)</script>");
    site.finish_probe(&[("db\u{7}\u{202e}<b>", PlaceStatus::NotReached)]);
    let response = get(&site.pages, "/ui/revocations/rev-1?as=svg", &site.cookie).await;
    assert_eq!(response.headers()["content-type"], "image/svg+xml");
    assert_eq!(response.headers()["content-disposition"], "attachment; filename=\"rev-1.svg\"");
    let file = text(response).await;
    assert!(
        file.starts_with("<svg xmlns=") && file.contains("&lt;script&gt;") && file.contains("reader-000")
    );
    for foreign in ["<script", "<b>", "href", "style", "var(", "\u{7}", "\u{202e}"] {
        assert!(!file.contains(foreign), "{foreign:?} in {file}");
    }
}

#[tokio::test]
async fn owners_see_their_own_revocations() {
    let site = RevocationFixture::revoked(0, ReasonCode::KeyCompromise, "leaked");
    site.node.issue_token("team-orders", Role::Operator, None, None);
    let owner = format!("revolve={}", token(&site.node, "team-orders"));
    let (inside, outside) = (site.limited_to("team-orders"), site.limited_to("team-other"));
    for (query, cookie, is_listed) in [
        ("?owner=team-orders", &site.cookie, true),
        ("?owner=team-other", &site.cookie, false),
        ("?mine=1", &site.cookie, false),
        ("?mine=1", &owner, true),
        ("?mine=0", &site.cookie, true),
        ("?before=rev-1", &site.cookie, false),
        ("", &inside, true),
        ("", &outside, false),
        ("?owner=team-orders", &outside, false),
    ] {
        let page = text(get(&site.pages, &format!("/ui/revocations{query}"), cookie).await).await;
        assert_eq!(page.contains(PAGE_URL), is_listed, "{query}");
    }
    assert_eq!(get(&site.pages, TEXT_REPORT_URL, &inside).await.status(), StatusCode::OK);
    assert_eq!(get(&site.pages, TEXT_REPORT_URL, &outside).await.status(), StatusCode::FORBIDDEN);
}

#[tokio::test]
async fn owners_are_compared_without_case() {
    let site = RevocationFixture::revoked(0, ReasonCode::KeyCompromise, "leaked");
    let bearer = BearerToken::generate("limited".parse().unwrap());
    site.apply(IssueToken {
        role: Role::Operator,
        owners: vec!["Team-Orders".to_owned()],
        ..IssueToken::admin(bearer.name().clone(), "olga".into(), bearer.hash())
    });
    let limited = format!("revolve={}", bearer.to_text().expose_secret());
    for (query, cookie) in [
        ("", &limited),
        ("?mine=1", &limited),
        ("?owner=team-orders", &limited),
        ("?owner=TEAM-ORDERS", &site.cookie),
    ] {
        let page = text(get(&site.pages, &format!("/ui/revocations{query}"), cookie).await).await;
        assert!(page.contains(PAGE_URL), "{query}");
    }
    assert_eq!(get(&site.pages, TEXT_REPORT_URL, &limited).await.status(), StatusCode::OK);
}

struct RevocationFixture {
    node: TestNode,
    pages: Router,
    cookie: String,
}

impl RevocationFixture {
    /// Revokes the credential `app`, which has `consumers` required consumers.
    fn revoked(consumers: usize, code: ReasonCode, reason: &str) -> Self {
        let node = TestNode::start_upgraded();
        testing::declare_credentials(&node.cluster, &node.context.keys, ["app".to_owned()]);
        let (pages, cookie) = (routes(&node.context), format!("revolve={}", token(&node, "admin")));
        let site = Self { node, pages, cookie };
        for number in 0..consumers {
            site.apply(PutConsumer {
                name: format!("reader-{number:03}").parse().unwrap(),
                owner: "team-readers".into(),
                subscription: Subscription { all: true, ..Subscription::default() },
                required: true,
                labels: Default::default(),
                silence: Default::default(),
                settings: Default::default(),
                instances: 0,
                channel: Channel::default(),
            });
        }
        let subject = RevocationSubject::Credential("app".parse().unwrap());
        site.apply(CreateRevocation { subject, code, reason: reason.into(), ack_within: Span::minutes(15) });
        site
    }

    fn apply(&self, command: impl Into<Command>) -> CommandEffect {
        self.node.cluster.apply("test", command.into()).unwrap()
    }

    async fn read(&self, path: &str) -> String {
        text(get(&self.pages, path, &self.cookie).await).await
    }

    fn finish_probe(&self, places: &[(&str, PlaceStatus)]) {
        let observation = |(place, found): &(&str, PlaceStatus)| VersionObservation {
            version: 1,
            observation: PlaceObservation::new(*place, *found, ""),
        };
        let probe_outcome = StepOutcome::observed(String::new(), places.iter().map(observation).collect());
        let done = || StepOutcome::Done { note: String::new() };
        let job = Job::Rotation(RotationId(1));
        for (step, outcome) in
            [(Step::Retire, done()), (Step::Sever, done()), (Step::ProveRefused, probe_outcome)]
        {
            let CommandEffect::Begun { fence } =
                self.apply(BeginAttempt { job, step, node: NodeId(1), measured: None })
            else {
                panic!("{step:?} did not begin");
            };
            self.apply(FinishAttempt { job, fence, outcome, begin_next_on: None });
        }
    }

    fn deliver_and_acknowledge(&self, consumer: &str, receipt: Receipt) {
        self.apply(RecordDelivery { upto: [(consumer.parse().unwrap(), self.revision())].into() });
        self.acknowledge(consumer, receipt);
    }

    fn acknowledge(&self, consumer: &str, receipt: Receipt) {
        let ack = ConsumerAck {
            basis: Default::default(),
            consumer: consumer.parse().unwrap(),
            receipt,
            ranges: vec![(1, self.revision())],
        };
        self.apply(AcknowledgeEvents { acks: vec![ack], instances: Vec::new() });
    }

    fn revision(&self) -> u64 {
        self.node.context.consensus.local().revision()
    }

    /// The cookie of a token that is limited to one owner.
    fn limited_to(&self, owner: &str) -> String {
        let bearer = BearerToken::generate(format!("only-{owner}").parse().unwrap());
        self.apply(IssueToken {
            name: bearer.name().clone(),
            principal: "olga".into(),
            role: Role::Operator,
            consumer: None,
            hash: bearer.hash(),
            expires: None,
            reason: String::new(),
            environments: Vec::new(),
            owners: vec![owner.to_owned()],
            identity: None,
            terms: Default::default(),
        });
        format!("revolve={}", bearer.to_text().expose_secret())
    }
}
