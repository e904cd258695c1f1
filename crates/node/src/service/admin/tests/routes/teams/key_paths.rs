//! In a store of single values, each name under `keys` is a secret of its own, and the rules for paths apply to it.

use super::*;

async fn two_teams_with_ci_store() -> Estate {
    let estate = two_teams().await;
    let store = v1::Resource { labels: strings(&[("operator-paths", "OPS_*")]), ..ci_store(&estate).into() };
    let resources = vec![store, team_identity("shop", "shop"), team_identity("billing", "billing")];
    estate.apply("admin", resources).await.unwrap();
    estate
}

fn in_ci(name: &str, path: &str, keys: &[(&str, &str)]) -> v1::Credential {
    v1::Credential { stores: vec![ci_placement(path, keys)], ..team_login(name, "shop", "erp") }
}

#[tokio::test]
async fn an_operator_writes_keys_only_to_the_paths_that_an_admin_has_opened() {
    let estate = two_teams_with_ci_store().await;
    let foreign = in_ci("shop-a", "SHOP_PW", &[("BILLING_PW", "password")]);
    assert_refused(estate.apply("shop-ci", vec![foreign.into()]).await, "writes to `BILLING_PW`");
    let chosen = in_ci("shop-a", "OPS_PW", &[("DEPLOY_URL", "x://{{username}}@elsewhere")]);
    assert_refused(estate.apply("operator", vec![chosen.into()]).await, "with `DEPLOY_URL` in its label");
    let own = in_ci("shop-a", "SHOP_PW", &[("SHOP_USER", "username")]);
    estate.apply("shop-ci", vec![own.into()]).await.unwrap();
}

#[tokio::test]
async fn two_credentials_share_a_key_only_if_it_has_the_same_content() {
    let estate = two_teams_with_ci_store().await;
    let first = in_ci("shop-a", "A_PW", &[("DB_USER", "username"), ("DB_HOST", "host")]);
    estate.apply("admin", vec![first.into()]).await.unwrap();
    for (path, key) in [("B_PW", "DB_USER"), ("B_PW", "A_PW"), ("B_PW", "DB_HOST"), ("DB_USER", "B_USER")] {
        let second = in_ci("shop-b", path, &[(key, "username")]);
        assert_refused(estate.apply("admin", vec![second.into()]).await, "belongs to credential `shop-a`");
    }
    estate.apply("admin", vec![in_ci("shop-b", "B_PW", &[("DB_HOST", "host")]).into()]).await.unwrap();
}

#[tokio::test]
async fn a_key_that_is_already_shared_fails_the_check_but_does_not_block_other_changes() {
    use document::FromRequest as _;

    let estate = two_teams_with_ci_store().await;
    let keys = [("DB_USER", "username")];
    for (name, path) in [("shop-a", "A_PW"), ("shop-b", "B_PW")] {
        let put = model::resource::credential::PutCredential::from_request(in_ci(name, path, &keys)).unwrap();
        estate.node.cluster.apply("admin", put.into()).unwrap();
    }
    let store = v1::Store { access: strings(&[("token", "another-token")]), ..ci_store(&estate) };
    estate.apply("admin", vec![store.into(), in_ci("shop-b", "C_PW", &keys).into()]).await.unwrap();

    let context = &estate.node.context;
    let state = context.consensus.local();
    for (name, other) in [("shop-a", "shop-b"), ("shop-b", "shop-a")] {
        let credential = state.credentials().values().find(|it| it.name.as_str() == name).unwrap();
        let publication = crate::task::build_publication(&state, &*context.keys, credential).unwrap();
        let (tools, timeout) = (std::sync::Arc::clone(&context.tools), std::time::Duration::from_secs(20));
        let report =
            workers::check_stores(publication, tools, timeout, workers::steps::RepairMode::Never).await;
        assert!(report.summary().contains(&format!("`{other}` writes `DB_USER` too")), "{report:?}");
    }
}

#[tokio::test]
async fn a_key_with_slashes_must_be_the_path_of_a_secret() {
    let estate = two_teams_with_ci_store().await;
    let cases =
        [("bundle", "/prod/user", false), ("value", "prod/user", false), ("value", "/prod/user", true)];
    for (format, key, is_accepted) in cases {
        let store = v1::Store {
            name: "parameters".into(),
            kind: "aws-parameter-store".into(),
            params: strings(&[("region", "eu-west-1"), ("format", format), ("url", &estate.url("vault"))]),
            access: strings(&[("access_key_id", "testing"), ("secret_access_key", "testing")]),
            ..Default::default()
        };
        let mut credential = in_ci("shop-a", "/prod/password", &[(key, "username")]);
        credential.stores[0].store = "parameters".into();
        let applied = estate.apply("admin", vec![store.into(), credential.into()]).await;
        assert_eq!(applied.is_ok(), is_accepted, "{format}, {key}: {applied:?}");
    }
}

#[tokio::test]
async fn a_store_changes_to_single_values_only_if_the_keys_are_within_the_teams_paths() {
    let estate = two_teams_with_ci_store().await;
    let mut of_bundles = ci_store(&estate);
    of_bundles.params.insert("format".into(), "bundle".into());
    let foreign = in_ci("shop-a", "SHOP_PW", &[("BILLING_PW", "password")]);
    estate.apply("admin", vec![of_bundles.into(), foreign.into()]).await.unwrap();
    assert_refused(estate.apply("admin", vec![ci_store(&estate).into()]).await, "the secret `BILLING_PW`");
    let own = in_ci("shop-a", "SHOP_PW", &[("SHOP_USER", "username")]);
    estate.apply("admin", vec![ci_store(&estate).into(), own.into()]).await.unwrap();
}

#[tokio::test]
async fn two_spellings_of_a_repository_are_the_same_backend() {
    let estate = two_teams_with_ci_store().await;
    let mut store = v1::Store { name: "ci-again".into(), ..ci_store(&estate) };
    store.params.extend(strings(&[("owner", "Acme"), ("repository", "Apps")]));
    estate.apply("admin", vec![store.into(), in_ci("shop-a", "A_PW", &[]).into()]).await.unwrap();
    let mut second = in_ci("shop-b", "A_PW", &[]);
    second.stores[0].store = "ci-again".into();
    assert_refused(estate.apply("admin", vec![second.into()]).await, "point to the same backend");
}
