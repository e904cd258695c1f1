use api::v1::{self, admin_service_server::AdminService as _};
use model::{
    access::token::Role,
    caps,
    command::{PutPolicy, RecordDeparture},
    time::Span,
};
use secrecy::ExposeSecret as _;
use serde_json::json;

use super::*;
use crate::{
    auth::authenticator::ClientAddress,
    testing::{TestNode, declare_credentials},
};

const MAIL: &str = "ann@corp.example";

fn corp() -> SignIn {
    SignIn {
        name: "corp".parse().unwrap(),
        issuer: "https://id.example/tenant/v2.0".into(),
        client_id: "revolve".into(),
        scope: "openid".into(),
        name_claim: "email".into(),
        groups_claim: "groups".into(),
        roles: [("platform", Role::Operator), ("staff", Role::Auditor), (MAIL, Role::Admin)]
            .map(|(group, role)| (group.to_owned(), role))
            .into(),
        lasts: Span::hours(8),
        keys: String::new(),
        client_secret: None,
        flow: None,
        limits: Vec::new(),
    }
}

fn with_groups_in(claim: &str) -> SignIn {
    SignIn { groups_claim: claim.into(), ..corp() }
}

fn token_spec(node: &TestNode, config: &SignIn, claims: &Value) -> Result<TokenSpec, String> {
    person_token_spec(&node.context.consensus.local(), config, claims, String::new())
        .map_err(|error| error.to_string())
}

/// Signs in as if the claims had been verified, and returns the principal and the token.
async fn sign_in_with_claims(
    node: &TestNode,
    config: &SignIn,
    claims: Value,
) -> Result<(String, ExchangedToken), String> {
    let spec = token_spec(node, config, &claims)?;
    let principal = spec.principal.clone();
    node.cluster.apply("test", config.clone().into()).unwrap();
    Ok((principal, issue_token(&node.context, "sign-in/corp".to_owned(), spec).await.unwrap()))
}

fn declare_policy(node: &TestNode, text: &str) {
    let policy = PutPolicy { name: "guard".parse().unwrap(), text: text.to_owned() };
    node.cluster.apply("test", policy.into()).unwrap();
}

#[tokio::test]
async fn groups_map_to_roles_and_the_first_role_wins() {
    let node = TestNode::start_upgraded();
    for (claim, mut claims) in [
        ("groups", json!({ "groups": ["staff", "platform"] })),
        ("groups", json!({ "groups": "platform" })),
        ("/realm_access/roles", json!({ "realm_access": { "roles": ["platform"] } })),
        ("https://corp.example/groups", json!({ "https://corp.example/groups": ["platform"] })),
        ("roles", json!({ "roles": ["platform"], "_claim_names": { "groups": "src1" } })),
    ] {
        claims["email"] = MAIL.into();
        let token = token_spec(&node, &with_groups_in(claim), &claims).unwrap();
        assert_eq!((token.principal.as_str(), token.role), (MAIL, Role::Operator), "{claims}");
    }
}

#[tokio::test]
async fn a_session_is_outdated_when_the_person_has_lost_its_role() {
    let node = TestNode::start_upgraded();
    let person = |subject: &str, groups: Value| json!({ "sub": subject, "email": MAIL, "groups": groups });
    sign_in_with_claims(&node, &corp(), person("1", json!(["platform"]))).await.unwrap();
    let other = SignIn { name: "other".parse().unwrap(), ..corp() };
    for (config, claims, expected) in [
        (corp(), person("1", json!(["staff"])), 1),
        (corp(), person("1", Value::Null), 1),
        (corp(), person("1", json!(["platform", MAIL])), 0),
        (corp(), person("2", json!(["staff"])), 0),
        (other, person("1", json!(["staff"])), 0),
    ] {
        let outdated = outdated_sessions(&node.context.consensus.local(), &config, &claims).unwrap();
        assert_eq!(outdated.len(), expected, "{claims}");
    }
}

#[tokio::test]
async fn signing_out_revokes_a_session_but_no_other_token() {
    let node = TestNode::start_upgraded();
    node.issue_token("static", Role::Operator, None, None);
    sign_in_with_claims(&node, &corp(), json!({ "sub": "1", "email": MAIL, "groups": "staff" }))
        .await
        .unwrap();
    let state = node.context.consensus.local();
    for token in state.tokens().values() {
        sign_out(&node.context, token.name.clone()).await.unwrap();
    }
    for token in node.context.consensus.local().tokens().values() {
        assert_eq!(token.revoked.is_some(), token.principal == MAIL, "{}", token.name);
    }
}

#[tokio::test]
async fn a_refusal_names_its_cause() {
    let node = TestNode::start_upgraded();
    for (claims, expected) in [
        (json!({ "email": MAIL, "_claim_names": { "groups": "src1" } }), "they have too many"),
        (json!({ "email": MAIL, "hasgroups": true }), "they have too many"),
        (json!({ "email": MAIL, "groups": ["guests"] }), "none of the groups"),
        (json!({ "email": MAIL }), "lists no groups in `groups`"),
        (json!({ "groups": ["staff"] }), "no claim `email`"),
        (json!({ "email": MAIL, "email_verified": false, "groups": ["staff"] }), "not verified"),
        (json!({ "email": MAIL, "email_verified": "false", "groups": ["staff"] }), "not verified"),
        (json!({ "email": "system", "groups": ["staff"] }), "reserved for the cluster"),
    ] {
        let as_paths = SignIn { name_claim: "/email".into(), ..with_groups_in("/groups") };
        for config in [corp(), as_paths] {
            let refusal = token_spec(&node, &config, &claims).err().unwrap();
            assert!(refusal.replace("`/", "`").contains(expected), "{refusal}");
        }
    }
    let by_address = SignIn { name_claim: "sub".into(), ..with_groups_in("email") };
    let unverified = json!({ "sub": "1", "email": MAIL, "email_verified": false });
    assert!(token_spec(&node, &by_address, &unverified).err().unwrap().contains("not verified"));
}

#[tokio::test]
async fn a_role_assigned_by_email_does_not_pass_to_another_account() {
    let (node, config) = (TestNode::start_upgraded(), with_groups_in("email"));
    assert_eq!(
        sign_in_with_claims(&node, &config, json!({ "sub": "1", "email": MAIL })).await.unwrap().0,
        MAIL
    );
    let refusal =
        sign_in_with_claims(&node, &config, json!({ "sub": "2", "email": MAIL })).await.err().unwrap();
    assert!(refusal.contains("none of the groups of `ann@corp.example#2`"), "{refusal}");
}

#[tokio::test]
async fn people_are_identified_by_oid_at_entra_and_by_sub_elsewhere() {
    for (tenant, second) in [("tenant", MAIL), ("forged", "ann@corp.example#2")] {
        let node = TestNode::start_upgraded();
        let claims = |sub| json!({ "sub": sub, "oid": "o", "tid": tenant, "email": MAIL, "groups": "staff" });
        sign_in_with_claims(&node, &corp(), claims("of-one-application")).await.unwrap();
        assert_eq!(sign_in_with_claims(&node, &corp(), claims("of-another")).await.unwrap().0, second);
    }
}

#[tokio::test]
async fn a_departed_person_cannot_sign_in_with_a_new_address() {
    let node = TestNode::start_upgraded();
    let claims = |address| json!({ "sub": "1", "email": address, "groups": "staff" });
    sign_in_with_claims(&node, &corp(), claims(MAIL)).await.unwrap();
    let departure = RecordDeparture { owner: MAIL.into(), has_left: true, reason: "left".into() };
    node.cluster.apply("test", departure.into()).unwrap();
    let refusal = sign_in_with_claims(&node, &corp(), claims("new@corp.example")).await.err().unwrap();
    assert!(refusal.contains("`ann@corp.example` has left"), "{refusal}");
}

#[tokio::test]
async fn a_client_cannot_present_an_id_token_that_only_the_nodes_receive() {
    let claims = json!({ "iss": corp().issuer, "aud": "revolve" });
    let key = jsonwebtoken::EncodingKey::from_secret(&[7; 32]).unwrap();
    let proof = jsonwebtoken::encode(&jsonwebtoken::Header::default(), &claims, &key).unwrap();
    let secret = Some(vec![7; 8].try_into().unwrap());
    for config in
        [SignIn { flow: Some(SignInFlow::Browser), ..corp() }, SignIn { client_secret: secret, ..corp() }]
    {
        let node = TestNode::start_upgraded();
        node.cluster.apply("test", config.into()).unwrap();
        let refusal = sign_in(&node.context, &proof).await.unwrap().err().unwrap();
        assert!(refusal.to_string().contains("goes through the nodes"), "{refusal}");
    }
}

#[tokio::test]
async fn a_cluster_with_older_nodes_stores_no_sign_in_terms() {
    let claims = json!({ "sub": "1", "email": MAIL, "groups": "staff" });
    assert_eq!(token_spec(&TestNode::start(), &corp(), &claims).unwrap().terms, TokenTerms::Fixed);
}

#[tokio::test]
async fn policies_see_the_groups_and_the_network_of_the_caller() {
    let node = TestNode::start_upgraded();
    declare_credentials(&node.cluster, &node.context.keys, ["orders-db".to_owned()]);
    declare_policy(
        &node,
        r#"forbid (principal is Person, action == Action::"read", resource)
           when { principal.groups.contains("contractors") && !context.address.isInRange(ip("10.0.0.0/8")) };"#,
    );
    let config = SignIn { roles: [("sre".to_owned(), Role::Admin)].into(), ..corp() };
    let many: Vec<String> = (0..caps::GROUP_BYTES).map(|number| format!("team-{number}")).collect();
    for (group, from, is_allowed) in [
        ("contractors", "192.0.2.1", false),
        ("contractors", "10.1.2.3", true),
        ("contractors", "::ffff:10.1.2.3", true),
        ("employees", "192.0.2.1", true),
    ] {
        let groups = [many.clone(), vec!["sre".to_owned(), group.to_owned()]].concat();
        let (_, issued) =
            sign_in_with_claims(&node, &config, json!({ "sub": "1", "email": MAIL, "groups": groups }))
                .await
                .unwrap();
        let mut request = tonic::Request::new(v1::GetSecretRequest { credential: "orders-db".into() });
        let bearer = format!("Bearer {}", issued.token.expose_secret());
        request.metadata_mut().insert("authorization", bearer.parse().unwrap());
        request.extensions_mut().insert(ClientAddress(from.parse().unwrap()));
        let refusal = node.admin().get_secret(request).await.err().map(|status| status.message().to_owned());
        let expected = (!is_allowed).then(|| "policy `guard` forbids it".to_owned());
        assert_eq!(refusal, expected, "{group} from {from}");
    }
}

#[tokio::test]
async fn network_policies_are_refused_until_all_nodes_are_upgraded() {
    let node = TestNode::start();
    node.cluster.apply("system", model::command::RaiseLevel { to: Level::SECOND }.into()).unwrap();
    let policy = "forbid (principal, action, resource) when { context.address.isLoopback() };".to_owned();
    let resources = vec![v1::Policy { name: "guard".into(), policy }.into()];
    let request = node.request("admin", v1::ApplyRequest { resources, ..Default::default() });
    let refusal = node.admin().apply(request).await.unwrap_err();
    assert!(refusal.message().contains("all nodes run the new version"), "{refusal}");
}

#[test]
fn the_audience_must_include_the_client_id() {
    assert!(has_audience(&json!({ "aud": "revolve" }), "revolve"));
    assert!(has_audience(&json!({ "aud": ["a", "revolve"] }), "revolve"));
    assert!(!has_audience(&json!({ "aud": "another" }), "revolve"));
    assert!(!has_audience(&json!({}), "revolve"));
}
