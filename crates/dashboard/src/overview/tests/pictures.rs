//! The summary of all secrets, and the picture of a credential's versions.

use model::resource::credential::SecretPlacement;

use super::*;
use crate::inventory::version_map::render_map;

#[tokio::test]
async fn the_summary_counts_the_selected_secrets_and_no_unproven_revocation_as_fast() {
    let fleet = Fleet::with_credentials(12);
    fleet.node.cluster.advance(Span::days(31));
    fleet.publish("login-00");
    fleet.apply(CreateRevocation {
        subject: RevocationSubject::Credential("login-01".parse().unwrap()),
        code: ReasonCode::KeyCompromise,
        reason: "seen in a log".into(),
        ack_within: Span::minutes(1),
    });
    fleet.node.issue_token("reader", Role::Auditor, None, None);
    let (all, other) =
        (fleet.read("reader", "/ui").await, fleet.read("reader", "/ui?owner=team-search").await);
    for expected in
        ["Under 30 days</span> <b>1<", "30 to 90 days</span> <b>10<", "11 without a schedule", "1 not proven"]
    {
        assert!(all.contains(expected) && !other.contains(expected), "{expected}: {all}");
    }
    assert!(!all.contains("Median of"), "{all}");
}

#[tokio::test]
async fn a_consumer_stands_at_the_new_version_only_after_its_own_acknowledgement() {
    let fleet = Fleet::with_credentials(1);
    for name in ["prompt", "late", "waived", "absent"] {
        fleet.consumer(name, "team-orders");
    }
    fleet.publish("login-00");
    fleet.apply(RecordDelivery {
        upto: ["prompt", "late", "waived"].map(|name| (name.parse().unwrap(), 1)).into(),
    });
    let ack = ConsumerAck {
        basis: Default::default(),
        consumer: "prompt".parse().unwrap(),
        receipt: Receipt::Enforced,
        ranges: vec![(1, 1)],
    };
    fleet.apply(AcknowledgeEvents { acks: vec![ack], instances: Vec::new() });
    fleet.post("waive", "name=waived&revision=1&text=replaced").await;

    let page = fleet.read("operator", "/ui/credentials/login-00").await;
    let lane = |name: &str| {
        page.split_once(&format!("id=\"lane-{name}\"")).unwrap().1.split_once("</ul></div>").unwrap().0
    };
    for (name, expected) in [("2", &["prompt"][..]), ("1", &["late", "waived"]), ("unknown", &["absent"])] {
        let holders = lane(name).split("/ui/consumers/").skip(1).map(|rest| rest.split('"').next().unwrap());
        assert_eq!(holders.collect::<Vec<_>>(), expected, "{page}");
    }
    assert!(lane("2").contains("Confirmed the switch") && lane("2").contains("accepted"), "{page}");
    assert!(
        lane("1").contains("Has not confirmed the switch to v2") && !lane("1").contains("refused"),
        "{page}"
    );
}

#[tokio::test]
async fn a_held_secret_has_no_holder_and_counts_as_not_rotated() {
    let fleet = Fleet::with_credentials(12);
    fleet.consumer("app", "team-orders");
    fleet.publish("login-00");
    fleet.apply(RecordDelivery { upto: [("app".parse().unwrap(), 1)].into() });
    fleet.post("revoke", "name=login-00&sure=login-00&code=hold&text=suspicious").await;
    let page = fleet.read("operator", "/ui/credentials/login-00").await;
    let (versions, unknown) = page.split_once("id=\"lane-unknown\"").unwrap();
    assert!(versions.contains("v2 <span>on hold") && unknown.contains("Cannot read the secret"), "{page}");
    assert!(fleet.read("operator", "/ui").await.contains("1 on hold"));
}

#[tokio::test]
async fn a_store_stands_only_at_a_version_that_was_written_to_it() {
    let fleet = Fleet::with_credentials(1);
    let [written, added] = ["written", "added"].map(|path| SecretPlacement {
        store: "vault".parse().unwrap(),
        path: path.to_owned(),
        keys: Default::default(),
    });
    let id = fleet.begin_rotation("login-00");
    for step in [Step::Install, Step::Verify, Step::Publish] {
        let note = SecretPlacement::label(&written.store, &written.path);
        fleet.finish_step(id, step, StepOutcome::Done { note });
    }
    let state = fleet.node.cluster.local();
    let rotation = state.rotations().get(&id).unwrap();
    let mut credential = state.credentials().get(&rotation.credential).unwrap().clone();
    credential.stores = vec![written, added];

    let map = render_map(&state, &credential, &[rotation], Time(0)).picture.into_string();
    let (versions, unknown) = map.split_once("id=\"lane-unknown\"").unwrap();
    assert!(versions.contains("<code>written<") && unknown.contains("<code>added<"), "{map}");
}

#[tokio::test]
async fn the_expiry_card_names_what_expires_within_30_days_with_the_earliest_first() {
    let fleet = Fleet::with_credentials(12);
    for (name, days) in [("login-00", 20), ("login-01", 40), ("login-02", 10)] {
        fleet.publish_expiring(name, Span::days(days));
    }
    let page = fleet.read("operator", "/ui").await;
    let card = page.split_once("id=\"expiring\"").unwrap().1.split_once("</section>").unwrap().0;
    let names = card.split("/ui/credentials/").skip(1).map(|rest| rest.split('"').next().unwrap());
    assert_eq!(names.collect::<Vec<_>>(), ["login-02", "login-00"], "{card}");
}

impl Fleet {
    fn publish_expiring(&self, name: &str, lifetime: Span) {
        let (id, credential) = (self.trigger(name), name.parse().unwrap());
        let state = self.node.cluster.local();
        let place = associated::version(&credential, state.next_version(&credential));
        let sealed = self.node.context.keys.seal(&state, &"next".into(), &place).unwrap();
        let expires = Some(state.now().plus(lifetime));
        let reserved = StepOutcome::Reserved { principal: name.to_owned(), foreign_keys: Vec::new() };
        self.finish_step(id, Step::Prepare, reserved);
        self.finish_step(
            id,
            Step::Install,
            StepOutcome::Issued {
                principal: format!("{name}-key"),
                sealed,
                expires,
                deleted_keys: Vec::new(),
            },
        );
        for step in [Step::Verify, Step::Publish] {
            self.finish_step(id, step, StepOutcome::Done { note: "done".into() });
        }
    }

    fn publish(&self, name: &str) {
        let id = self.begin_rotation(name);
        for step in [Step::Install, Step::Verify, Step::Publish] {
            self.finish_step(id, step, StepOutcome::Done { note: "done".into() });
        }
    }
}
