//! An operator cannot obtain secrets by declaring resources.

mod estate;
mod random;
mod secrets;
mod teams;
mod warnings;

use estate::{
    BILLING_PASSWORD, Estate, OWN_SECRET, VAULT_TOKEN, by_label, key_target, login, ring, strings, subscriber,
};

use super::*;

#[track_caller]
fn assert_refused(result: Result<impl std::fmt::Debug, Status>, expected: &str) {
    let error = result.unwrap_err();
    assert!(error.message().contains(expected), "{}", error.message());
}

fn findings(estate: &Estate, kind: model::finding::Kind) -> Vec<String> {
    let state = estate.node.context.consensus.local();
    let findings = state.findings_of_kinds([kind], &Default::default(), state.now(), &Default::default());
    findings.into_iter().map(|finding| finding.object).collect()
}

fn target_with(params: &[(&str, &str)], password: &str) -> v1::Resource {
    let mut changed = target();
    changed.params.extend(params.iter().map(|(name, value)| ((*name).to_owned(), (*value).to_owned())));
    changed.admin_password = password.into();
    changed.into()
}

async fn as_admin(node: &TestNode, resource: v1::Resource) -> Result<(), Status> {
    let request = v1::ApplyRequest { resources: vec![resource], ..Default::default() };
    node.admin().apply(node.request("admin", request)).await.map(drop)
}

#[tokio::test]
async fn redirecting_a_password_requires_that_password_or_an_admin() {
    let node = TestNode::start();
    apply(&node, everything(), false).await.unwrap();
    for param in [("standbys", "127.0.0.1:1"), ("consumer_host", "127.0.0.2"), ("tls", "disable")] {
        for wrong_password in ["", "guessed"] {
            let error = apply(&node, vec![target_with(&[param], wrong_password)], true).await.unwrap_err();
            assert!(error.message().contains(&format!("`{}` has changed", param.0)), "{error:?}");
        }
        apply(&node, vec![target_with(&[param], CANARY)], true).await.unwrap();
    }
    apply(&node, vec![target_with(&[("connect_timeout", "1s")], "")], false).await.unwrap();
    as_admin(&node, target_with(&[("standbys", "127.0.0.1:1")], "")).await.unwrap();
}

#[tokio::test]
async fn moving_a_target_to_another_network_requires_its_password_or_an_admin() {
    let node = TestNode::start_upgraded();
    let request = v1::ApplyRequest { resources: everything(), ..Default::default() };
    node.admin().apply(node.request("admin", request)).await.unwrap();
    let moved = |network: &str, password: &str| {
        v1::Resource::from(v1::Target {
            network: network.into(),
            admin_password: password.into(),
            ..target()
        })
    };
    for network in ["dmz", "office", ""] {
        for wrong_password in ["", "guessed"] {
            let error = apply(&node, vec![moved(network, wrong_password)], true).await.unwrap_err();
            assert!(error.message().contains("`network` has changed"), "{error:?}");
        }
        apply(&node, vec![moved(network, CANARY)], true).await.unwrap();
        as_admin(&node, moved(network, "")).await.unwrap();
    }
}

#[tokio::test]
async fn a_limited_token_cannot_take_over_an_unowned_login() {
    let node = TestNode::start();
    apply(&node, everything(), false).await.unwrap();
    node.issue_token_for_environments("narrow", Role::Operator, None, None, &["staging"]);
    let staging_identity = v1::Identity {
        name: "staging".into(),
        owner: "team-orders".into(),
        purpose: "tries orders".into(),
        workload: "staging".into(),
        environment: "staging".into(),
        review_by_ms: REVIEW,
        ..Default::default()
    };
    let takeover = v1::Credential {
        name: "mine".into(),
        identity: "staging".into(),
        target: "db".into(),
        strategy: "single-user".into(),
        usernames: vec!["billing".into()],
        ..Default::default()
    };
    let request =
        v1::ApplyRequest { resources: vec![staging_identity.into(), takeover.into()], ..Default::default() };
    let error = node.admin().apply(node.request("narrow", request.clone())).await.unwrap_err();
    assert!(error.message().contains("takes over `billing` without its current password"), "{error:?}");
    node.admin().apply(node.request("operator", request)).await.unwrap();
}

#[tokio::test]
async fn a_new_password_that_another_writer_replaces_is_installed_again() {
    for is_revocation in [false, true] {
        let estate = Estate::start().await;
        if is_revocation {
            estate.revoke("admin", "billing").await.unwrap();
        } else {
            estate.start_rotation("admin", "billing").await.unwrap();
        }
        let user = ("erp".to_owned(), "billing".to_owned());
        let is_installed = || !estate.servers.lock().unwrap().erp_passwords.is_empty();
        for _ in 0..12 {
            if !is_installed() {
                estate.work(1).await;
            }
        }
        assert!(is_installed());
        estate.servers.lock().unwrap().passwords.insert(user.clone(), "set by someone else".into());

        for _ in 0..6 {
            estate.work(12).await;
            estate.node.cluster.advance(Span::minutes(10));
        }

        let delivered = estate.read("app", "billing").await.unwrap();
        assert_eq!(
            (delivered.version, &delivered.password),
            (2, &estate.servers.lock().unwrap().passwords[&user])
        );
    }
}

fn offering(store: v1::Store, paths: &str) -> v1::Resource {
    v1::Resource { labels: strings(&[("operator-paths", paths)]), ..store.into() }
}

#[tokio::test]
async fn an_operator_uses_an_admins_target_and_store_and_manages_their_own() {
    let estate = Estate::start().await;
    estate.apply("admin", vec![offering(estate.store("vault", "vault", ""), "other team/*")]).await.unwrap();
    let own = vec![
        estate.web_target("own", "mine", OWN_SECRET).into(),
        estate.store("own-vault", "mine", OWN_SECRET).into(),
        login("reports", "erp", &[("vault", "reports")]).into(),
        login("shop", "own", &[("vault", "team/shop")]).into(),
        subscriber("shop", &["shop", "reports"]).into(),
    ];
    estate.apply("operator", own).await.unwrap();
    estate.node.issue_token("shop", Role::Consumer, Some("shop"), None);
    let edits = vec![
        estate.web_target("own", "mine/moved", "another-secret").into(),
        estate.store("own-vault", "mine/moved", "").into(),
        login("shop", "own", &[("own-vault", "shop")]).into(),
    ];
    estate.apply("operator", edits).await.unwrap();
    estate.release("operator", "shop").await.unwrap();
    estate.apply("operator", vec![login("shop", "own", &[("vault", "team/shop")]).into()]).await.unwrap();
    assert_eq!(findings(&estate, model::finding::Kind::DestinationUnapproved), [""; 0]);

    for path in ["legacy", "team/../legacy"] {
        let outside = vec![login("shop", "own", &[("vault", path)]).into()];
        assert_refused(estate.apply("operator", outside).await, "`operator-paths`");
    }
    let widened = vec![offering(estate.store("vault", "vault", ""), "*")];
    assert_refused(estate.apply("operator", widened).await, "would offer other paths");
    estate.node.issue_token("second", Role::Operator, None, None);
    assert_refused(
        estate.apply("second", vec![estate.web_target("own", "erp", "").into()]).await,
        "has changed",
    );
}

#[tokio::test]
async fn a_new_credential_goes_to_an_operators_store_only_at_a_path_that_an_admin_has_offered() {
    let estate = Estate::start().await;
    let store = estate.store("own-vault", "mine", OWN_SECRET);
    let reports = || v1::Resource::from(login("reports", "erp", &[("own-vault", "a")]));
    assert_refused(
        estate.apply("operator", vec![store.clone().into(), reports()]).await,
        "no admin has provided",
    );
    estate.apply("operator", vec![store.clone().into()]).await.unwrap();

    let chosen =
        estate.apply("admin", vec![login("other", "erp", &[("own-vault", "b")]).into()]).await.unwrap();
    assert!(
        chosen.changes[0].notes.iter().any(|note| note.contains("operator `operator` chose")),
        "{chosen:?}"
    );
    assert_eq!(findings(&estate, model::finding::Kind::DestinationUnapproved), ["store/own-vault"]);
    let approved = estate.apply("admin", vec![store.clone().into()]).await.unwrap();
    assert!(approved.changes[0].notes[0].contains("approves"), "{approved:?}");
    assert_eq!(findings(&estate, model::finding::Kind::DestinationUnapproved), [""; 0]);
    assert_refused(estate.apply("operator", vec![reports()]).await, "no admin has provided");

    estate.apply("admin", vec![offering(store.clone(), "a")]).await.unwrap();
    estate.apply("operator", vec![store.into(), reports()]).await.unwrap();
    let moved = offering(estate.store("own-vault", "mine/moved", OWN_SECRET), "a");
    assert_refused(estate.apply("operator", vec![moved]).await, "`url` has changed");
}

#[tokio::test]
async fn an_operator_loses_a_target_when_revolve_takes_over_its_secret() {
    let estate = Estate::start().await;
    let own = vec![
        estate.web_target("own", "mine", OWN_SECRET).into(),
        estate.store("own-vault", "mine", OWN_SECRET).into(),
    ];
    estate.apply("operator", own).await.unwrap();
    let rotated = |access_for: &str| {
        vec![v1::Credential { access_for: access_for.into(), ..login("admin", "erp", &[]) }.into()]
    };
    estate.apply("admin", rotated("target/own#token")).await.unwrap();
    for resources in [rotated(""), vec![login("shop", "own", &[("own-vault", "shop")]).into()]] {
        assert_refused(estate.apply("operator", resources).await, "an admin has to declare it");
    }
}

#[tokio::test]
async fn a_name_that_could_redirect_a_connection_string_needs_the_targets_secret() {
    let node = TestNode::start_upgraded();
    let request = v1::ApplyRequest { resources: everything(), ..Default::default() };
    node.admin().apply(node.request("admin", request)).await.unwrap();
    let with_database =
        |database: &str| vec![v1::Credential { database: database.into(), ..credential() }.into()];
    apply(&node, with_database("orders_2"), true).await.unwrap();
    let user = v1::Credential { usernames: vec!["a:b@elsewhere/?".into()], ..login("other", "db", &[]) };
    for resources in [with_database("orders?host=elsewhere"), vec![user.into()]] {
        assert_refused(apply(&node, resources, true).await, "could redirect a connection string");
    }
    let redirected = target_with(&[("database", "orders host=elsewhere")], "");
    assert_refused(apply(&node, vec![redirected], true).await, "`database` has changed");
}

#[tokio::test]
async fn an_operator_cannot_redirect_an_admins_credential_in_two_steps() {
    let estate = Estate::start().await;
    let mut twin = estate.web_target("own", "mine", OWN_SECRET);
    twin.params.insert("host".into(), "erp".into());
    estate.apply("operator", vec![twin.into(), key_target("own-keys").into()]).await.unwrap();
    let hook = Some(v1::Webhook { url: estate.url("mine"), sign_with: "sessions".into() });
    let labelled =
        v1::Resource { labels: strings(&[("team", "tools")]), ..login("reports", "erp", &[]).into() };
    let requests: [(Vec<v1::Resource>, &str); 8] = [
        (vec![login("billing", "own", &[("vault", "billing")]).into()], "`target` has changed"),
        (vec![ring("sessions", "own-keys").into()], "`target` has changed"),
        // The operator could then show this secret as a proof.
        (vec![estate.web_target("erp", "erp", OWN_SECRET).into()], "`access` has changed"),
        // The second change could fail after the first.
        (
            vec![estate.store("vault", "mine", OWN_SECRET).into(), login("billing", "erp", &[]).into()],
            "store `vault`",
        ),
        (vec![estate.store("vault", "mine", VAULT_TOKEN).into()], "store `vault`"),
        (
            vec![v1::Consumer { webhook: hook, ..subscriber("spare", &["billing"]) }.into()],
            "would sign requests",
        ),
        (vec![labelled], "whose token the caller holds"),
        (vec![by_label("app", "team", "next").into()], "`subscription` has changed"),
    ];
    let requests_before = estate.servers.lock().unwrap().request_count;
    for (resources, expected) in requests {
        assert_refused(estate.apply("operator", resources).await, expected);
    }
    assert_eq!(
        estate.servers.lock().unwrap().request_count,
        requests_before,
        "a refused request contacts nothing"
    );
}

#[tokio::test]
async fn an_abort_does_not_give_an_operator_a_password_that_an_admin_has_adopted() {
    let estate = Estate::start().await;
    let own = vec![
        estate.web_target("own", "mine", OWN_SECRET).into(),
        estate.store("own-vault", "mine", OWN_SECRET).into(),
    ];
    estate.apply("operator", own).await.unwrap();
    let user = ("mine".to_owned(), "ledger".to_owned());
    estate.servers.lock().unwrap().passwords.insert(user, BILLING_PASSWORD.into());
    let ledger = |stores| v1::Credential {
        strategy: "alternating-users".into(),
        usernames: vec!["ledger".into(), "ledger_b".into()],
        ..login("ledger", "own", stores)
    };
    let adopted = v1::Credential { adopt_password: BILLING_PASSWORD.into(), ..ledger(&[]) };
    estate.apply("admin", vec![adopted.into()]).await.unwrap();
    let row = || {
        estate.node.context.consensus.local().credentials().get(&"ledger".parse().unwrap()).unwrap().clone()
    };

    estate.start_rotation("operator", "ledger").await.unwrap();
    estate.work(12).await;
    assert_eq!(row().current, Some(2));
    let abort = v1::AbortRotationRequest { id: row().rotation.unwrap().to_string(), reason: "test".into() };
    estate.node.admin().abort_rotation(estate.node.request("operator", abort)).await.unwrap();
    estate.work(12).await;
    assert_eq!(row().current, Some(1));

    let redirected = vec![ledger(&[("own-vault", "ledger")]).into()];
    assert_refused(estate.apply("operator", redirected).await, "store `own-vault`");
}

#[tokio::test]
async fn a_store_check_knows_an_aborted_version_and_does_not_take_a_candidate_for_one() {
    let estate = Estate::start().await;
    estate.apply("operator", vec![estate.web_target("own", "mine", OWN_SECRET).into()]).await.unwrap();
    let user = ("mine".to_owned(), "ledger".to_owned());
    estate.servers.lock().unwrap().passwords.insert(user, BILLING_PASSWORD.into());
    let ledger = v1::Credential {
        strategy: "alternating-users".into(),
        usernames: vec!["ledger".into(), "ledger_b".into()],
        adopt_password: BILLING_PASSWORD.into(),
        ..login("ledger", "own", &[])
    };
    estate.apply("admin", vec![ledger.into()]).await.unwrap();
    let context = &estate.node.context;
    let row = || context.consensus.local().credentials().get(&"ledger".parse().unwrap()).unwrap().clone();
    let published =
        || crate::task::build_publication(&context.consensus.local(), &*context.keys, &row()).unwrap();

    estate.start_rotation("operator", "ledger").await.unwrap();
    for _ in 0..12 {
        estate.work(1).await;
        assert!(published().aborted_versions.is_empty());
    }
    assert_eq!(published().version.number, 2);
    let abort = v1::AbortRotationRequest { id: row().rotation.unwrap().to_string(), reason: "test".into() };
    estate.node.admin().abort_rotation(estate.node.request("operator", abort)).await.unwrap();
    estate.work(12).await;
    assert_eq!((published().version.number, published().aborted_versions), (1, vec![2]));
}

#[tokio::test]
async fn an_operators_values_never_replace_an_admins_after_a_release() {
    let estate = Estate::start().await;
    estate.apply("operator", vec![estate.web_target("own", "mine", OWN_SECRET).into()]).await.unwrap();
    for name in ["billing", "sessions"] {
        estate.release("operator", name).await.unwrap();
    }
    let own_key = v1::Credential { adopt_password: OWN_SECRET.into(), ..ring("sessions", "keys") };
    for credential in [login("billing", "own", &[]), own_key] {
        assert_refused(estate.apply("operator", vec![credential.into()]).await, "is still expected");
    }
    let mut with_url = login("billing", "erp", &[("vault", "billing")]);
    with_url.stores[0].keys = strings(&[("URL", "https://{{username}}:{{password}}@elsewhere")]);
    for credential in [login("other", "own", &[("vault", "billing")]), with_url] {
        assert_refused(estate.apply("operator", vec![credential.into()]).await, "no admin has provided");
    }
    estate.apply("operator", vec![login("billing", "erp", &[("vault", "billing")]).into()]).await.unwrap();

    estate.release("operator", "billing").await.unwrap();
    let replacement = || vec![estate.web_target("erp", "mine", OWN_SECRET).into()];
    assert_refused(estate.apply("operator", replacement()).await, "has changed");
    estate.remove("operator", Kind::Target, "erp").await.unwrap();
    assert_refused(estate.apply("operator", replacement()).await, "is still expected");
}

#[tokio::test]
async fn an_operator_cannot_adopt_a_password_that_an_admins_target_has_not_confirmed() {
    let estate = Estate::start().await;
    let mut unreachable = estate.web_target("erp", "erp", "");
    unreachable.params.insert("url".into(), "http://127.0.0.1:1".into());
    estate.apply("admin", vec![unreachable.into()]).await.unwrap();
    let chosen = v1::Credential { adopt_password: OWN_SECRET.into(), ..login("reports", "erp", &[]) };
    assert_refused(estate.apply("operator", vec![chosen.clone().into()]).await, "has not confirmed");
    estate.apply("admin", vec![chosen.into()]).await.unwrap();
}

#[tokio::test]
async fn a_plan_outside_a_tokens_limits_contacts_nothing() {
    let estate = Estate::start().await;
    estate.node.issue_token_for_environments("limited", Role::Operator, None, None, &["test"]);
    let adopted = v1::Credential { adopt_password: OWN_SECRET.into(), ..login("shop", "own", &[]) };
    let resources = vec![estate.web_target("own", "mine", OWN_SECRET).into(), adopted.into()];
    let request = v1::ApplyRequest { resources, dry_run: true, ..Default::default() };
    assert_refused(estate.send("limited", request).await, "is limited to");
    assert_eq!(estate.servers.lock().unwrap().received, "");
}

#[tokio::test]
async fn of_two_requests_that_together_would_leak_a_secret_one_is_refused() {
    let estate = Estate::start().await;
    estate.apply("admin", vec![estate.store("spare", "vault", VAULT_TOKEN).into()]).await.unwrap();
    let authorized_on = estate.node.context.consensus.local().declarations_digest();
    let (credential, store) =
        (login("reports", "erp", &[("spare", "a")]), estate.store("spare", "mine", VAULT_TOKEN));
    let (first, second) = tokio::join!(
        estate.apply("operator", vec![credential.into()]),
        estate.apply("operator", vec![store.into()])
    );
    assert!(first.is_ok() != second.is_ok(), "{first:?} {second:?}");

    // Another node has no share in this node's lock.
    let (actor, command) = estate
        .node
        .cluster
        .proposed_commands()
        .into_iter()
        .rfind(|(_, command)| matches!(command, Command::IfUnchanged(_)))
        .unwrap();
    let Command::IfUnchanged(mut stale) = command else { unreachable!() };
    assert_eq!(stale.basis.declarations, authorized_on);
    stale.basis.request ^= 1;
    assert_eq!(
        estate.node.cluster.apply(&actor, stale.into()).unwrap_err().code,
        model::refusal::Code::Conflict
    );
}

#[tokio::test]
async fn programs_on_the_node_need_an_admin() {
    let estate = Estate::start().await;
    let params = strings(&[("programs", "erp")]);
    let target = v1::Target {
        name: "own".into(),
        provider: "exec".into(),
        params: params.clone(),
        ..Default::default()
    };
    let store = v1::Store { name: "own".into(), kind: "exec".into(), params, ..Default::default() };
    for resource in [target.into(), store.into()] {
        assert_refused(
            estate.apply("operator", vec![resource]).await,
            "the node's own credentials or programs",
        );
    }
}
