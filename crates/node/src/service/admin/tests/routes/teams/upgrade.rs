//! Reaching feature level 6 records the access that exists, so that nobody gains or loses any.

use model::{command::RaiseLevel, finding, level::Level};

use super::*;

const TARGETS: [&str; 4] = ["erp", "erp-shop", "erp-billing", "empty"];
const TOKENS: [(&str, &[&str], &[&str]); 5] = [
    ("shop", &["team-shop"], &[]),
    ("billing", &["team-billing"], &["test"]),
    ("both", &["team-shop", "team-billing"], &[]),
    ("tester", &[], &["test"]),
    ("stager", &[], &["staging"]),
];

fn raise(node: TestNode, to: Level) -> TestNode {
    node.cluster.apply("system", RaiseLevel { to }.into()).unwrap();
    node
}

async fn two_teams_at_level_5() -> Estate {
    let estate = Estate::start_empty(|node| {
        let node = raise(node, Level::FIFTH);
        let key = node.context.keys.new_fingerprint_key(&node.context.consensus.local()).unwrap();
        node.cluster.apply("system", key.into()).unwrap();
        node
    })
    .await;
    let mut resources =
        TARGETS.map(|name| v1::Target { teams: None, ..erp(&estate, name, &[]) }.into()).to_vec();
    resources.push(estate.store("vault", "vault", VAULT_TOKEN).into());
    for team in TEAMS {
        let (name, own_target) = (format!("{team}-a"), format!("erp-{team}"));
        resources.extend([
            team_identity(team, team),
            v1::Credential { identity: team.into(), ..login(&name, "erp", &[("vault", &name)]) }.into(),
            team_login(&format!("{team}-b"), team, &own_target).into(),
            target_subscriber(&format!("{team}-app"), team, if team == "shop" { "erp" } else { &own_target })
                .into(),
        ]);
    }
    estate.servers.lock().unwrap().passwords.insert(("erp".into(), "job".into()), OWN_SECRET.into());
    estate.apply("admin", resources).await.unwrap();
    for (name, owners, environments) in TOKENS {
        estate.node.issue_token_with(name, Role::Operator, |token| {
            token.owners = owners.iter().map(ToString::to_string).collect();
            token.environments = environments.iter().map(ToString::to_string).collect();
        });
    }
    estate
}

/// Lists all that the tokens may do at the targets and the store, and what the consumers receive.
async fn effective_access(estate: &Estate) -> Vec<String> {
    let (state, mut allowed) = (estate.node.context.consensus.local(), Vec::new());
    for ((token, ..), target) in TOKENS.iter().flat_map(|token| TARGETS.map(|target| (token, target))) {
        for team in TEAMS {
            let adoption = v1::Credential {
                adopt_password: OWN_SECRET.into(),
                identity: team.into(),
                ..login("job", target, &[("vault", "any")])
            };
            for (action, credential) in
                [("adopts", adoption), ("takes over", team_login("job", team, target))]
            {
                let plan = v1::ApplyRequest {
                    resources: vec![credential.into()],
                    dry_run: true,
                    ..Default::default()
                };
                allowed.extend(
                    estate
                        .send(token, plan)
                        .await
                        .is_ok()
                        .then(|| format!("{token} {action} for {team} at {target}")),
                );
            }
        }
        if let Ok(id) = request_grant(estate, token, target, "shop").await {
            call!(estate, "admin", deny_grant, DenyGrantRequest { id: id, reason: "test" }).unwrap();
            allowed.push(format!("{token} breaks glass at {target}"));
        }
    }
    for consumer in state.consumers().values() {
        let readable = state.credentials().values().filter(|row| state.is_readable_by(row, consumer));
        allowed.extend(readable.map(|row| format!("{} reads {}", consumer.name, row.name)));
    }
    allowed
}

#[tokio::test]
async fn the_upgrade_keeps_all_access_and_reports_what_looks_unintended() {
    let estate = two_teams_at_level_5().await;
    let before = effective_access(&estate).await;
    for (access, is_allowed) in [
        ("shop takes over for shop at erp-shop", true),
        ("shop takes over for shop at erp", false),
        ("shop adopts for shop at empty", true),
        ("shop breaks glass at erp", false),
        ("both breaks glass at erp", true),
        ("tester breaks glass at erp", true),
        ("stager breaks glass at erp", false),
        ("shop-app reads billing-a", true),
    ] {
        assert_eq!(before.iter().any(|it| it == access), is_allowed, "{access}");
    }
    let early = estate.apply("admin", vec![erp(&estate, "erp", &TEAMS).into()]).await;
    assert_refused(early, "until all nodes run the new version");

    estate.node.cluster.apply("system", RaiseLevel { to: Level::SIXTH }.into()).unwrap();

    assert_eq!(effective_access(&estate).await, before);
    let unreviewed = || {
        let mut objects = findings(&estate, finding::Kind::TeamsUnreviewed);
        objects.sort();
        objects
    };
    assert_eq!(unreviewed(), ["consumer/shop-app", "store/vault", "target/erp-billing", "target/erp-shop"]);

    let intruder = vec![team_login("billing-c", "billing", "erp-shop").into()];
    estate.apply("admin", intruder).await.unwrap();
    request_grant(&estate, "shop", "erp-shop", "shop").await.unwrap();

    let stored = call!(
        estate,
        "admin",
        get_resource,
        GetResourceRequest { kind: v1::ResourceKind::Store, name: "vault" }
    );
    let stored = stored.unwrap().resource.unwrap();
    estate.apply("operator", vec![stored.clone()]).await.unwrap();
    assert_eq!(unreviewed().len(), 4);
    estate.apply("admin", vec![stored, erp(&estate, "erp-shop", &["shop"]).into()]).await.unwrap();
    assert_eq!(unreviewed(), ["consumer/shop-app", "target/erp-billing"]);
}

#[tokio::test]
async fn the_upgrade_reports_the_consumer_of_a_team_that_has_a_token_but_no_identity() {
    let estate = two_teams_at_level_5().await;
    let consumers = vec![
        target_subscriber("reports-app", "reports", "erp").into(),
        target_subscriber("vendor-app", "vendor", "erp").into(),
    ];
    estate.apply("admin", consumers).await.unwrap();
    estate.node.issue_token_with("reports", Role::Operator, |token| token.owners = vec![owner("reports")]);

    estate.node.cluster.apply("system", RaiseLevel { to: Level::SIXTH }.into()).unwrap();

    let mut objects = findings(&estate, finding::Kind::TeamsUnreviewed);
    objects.retain(|object| object.starts_with("consumer/"));
    objects.sort();
    assert_eq!(objects, ["consumer/reports-app", "consumer/shop-app"]);
}
