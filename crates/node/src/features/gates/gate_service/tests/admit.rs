use model::{
    access::token::TokenTerms,
    caps,
    command::{DeclareTask, LockIdentity, PutTarget, RefreshToken, RevokeToken},
    features::leases::task::{TaskLogin, TaskStep},
    feed::silence::SilencePolicy,
    finding::Kind,
    time::Span,
};

use super::*;
use crate::auth::scope::TokenScope;
use document::{FromRequest, FromRow as _};

#[tokio::test]
async fn each_kind_of_proof_gets_a_lease_whose_origin_names_the_gate() {
    let fixture = GateFixture::start();
    let certificate = v1::AdmitRequest { certificates: vec![fixture.certificate()], ..with_lease("") };
    for (request, identity, proof, origin) in [
        (
            with_lease(&fixture.jwt("7")),
            "agent",
            "exchanged",
            "workload proof: agent of https://issuer.example",
        ),
        (certificate, "robot", "exchanged", "workload proof: certificate "),
        (with_lease(&fixture.token), "job", "token", "token job"),
    ] {
        let admitted = fixture.admit(request).await.unwrap();
        let session = admitted.session.unwrap();
        assert_eq!((session.identity.as_str(), admitted.proof.as_str()), (identity, proof));
        assert_eq!((admitted.password.as_str(), admitted.provider.as_str()), ("lent", "postgres"));
        assert_eq!(admitted.identity.unwrap().attributes["owner"], "team-orders");
        assert_eq!(session.token, if identity == "job" { "job" } else { "" });
        assert_eq!(session.certificate.is_empty(), identity != "robot");
        assert_eq!(admitted.proof_expires_ms > admitted.expires_ms, identity != "job");
        let (state, id) = (fixture.state(), session.lease.parse().unwrap());
        let recorded_origin = state.origin_of(id).unwrap();
        assert!(
            recorded_origin.proof.starts_with(origin)
                && recorded_origin.proof.ends_with("through gate gate-1"),
            "{recorded_origin:?}"
        );
        assert_eq!(
            (recorded_origin.by.as_str(), recorded_origin.claims.contains_key("run_id")),
            (identity, identity == "agent")
        );
        assert_eq!(state.grants().get(&id).unwrap().lease.as_ref().unwrap().issued_to, "10.1.2.3");
    }
}

#[tokio::test]
async fn a_caller_without_a_lease_is_audited_and_gets_no_login() {
    let fixture = GateFixture::start();
    let admitted = fixture.admit(without_lease(&fixture.jwt("7"))).await.unwrap();
    assert!(admitted.password.is_empty() && fixture.state().grants().is_empty());
    let record = fixture.state().audit().values().next_back().unwrap();
    assert_eq!((record.action.as_str(), record.object.as_str()), ("gate.admit", "identity/agent"));
    assert_eq!(record.detail, "listener orders for task nightly from 10.1.2.3, through gate gate-1");
    fixture.apply(LockIdentity { name: "agent".parse().unwrap(), reason: "odd".into() });
    for request in [without_lease(&fixture.jwt("7")), with_lease(&fixture.jwt("7"))] {
        assert_refused(fixture.admit(request).await, "identity_locked", "`agent`");
    }
}

#[tokio::test]
async fn admission_requires_a_valid_proof_of_an_identity_that_the_listener_accepts() {
    let fixture = GateFixture::start();
    let chain = |certificates| v1::AdmitRequest { certificates, ..with_lease("") };
    let only_job = |request| v1::AdmitRequest { identities: vec!["job".into()], ..request };
    let revoked = fixture.issue("robot", Role::Workload);
    fixture.apply(RevokeToken { name: "robot".parse().unwrap(), reason: "lost".into() });
    let unknown = BearerToken::generate("job".parse().unwrap()).to_text();
    for (request, fragment) in [
        (with_lease(&GateFixture::start().jwt("7")), "signature"),
        (with_lease("hunter2"), "neither a JWT nor a token of this cluster"),
        (with_lease(unknown.expose_secret()), "not valid"),
        (with_lease(&revoked), "was revoked"),
        (with_lease(&fixture.issue("boss", Role::Admin)), "role `workload`"),
        (without_lease(&fixture.issue("orders", Role::Workload)), "does not accept identity `orders`"),
        (only_job(with_lease(&fixture.jwt("7"))), "no identity of this listener"),
        (only_job(chain(vec![fixture.certificate()])), "no identity of this listener"),
        (chain(vec![fixture.certificate_under(&workers::RootKey::generate())]), "and its issuing CA"),
        (chain(vec![b"no certificate".to_vec()]), "refused"),
        (chain(vec![fixture.certificate(); 9]), "more than"),
        (with_lease(&"a".repeat(70_000)), "more than"),
        (with_lease(""), "either"),
        (v1::AdmitRequest { token: fixture.token.clone(), ..chain(vec![fixture.certificate()]) }, "either"),
    ] {
        assert_refused(fixture.admit(request).await, "invalid_proof", fragment);
    }
    let good = || without_lease(&fixture.token);
    for (request, field) in [
        (v1::AdmitRequest { identities: Vec::new(), ..good() }, "identities"),
        (v1::AdmitRequest { task: "t".repeat(129), ..good() }, "task"),
        (v1::AdmitRequest { task: "a\nb".into(), ..good() }, "task"),
        (v1::AdmitRequest { address: "here".into(), ..good() }, "address"),
        (v1::AdmitRequest { target: "db".into(), ..good() }, "role"),
    ] {
        assert_refused(fixture.admit(request).await, "invalid_request", field);
    }
    assert!(fixture.state().grants().is_empty());
}

#[tokio::test]
async fn a_scoped_workload_token_is_refused_because_of_its_scope() {
    let fixture = GateFixture::start();
    let authenticator = &fixture.node.context.authenticator;
    let bearer = BearerToken::parse(&fixture.token).unwrap();
    let (caller, _) = authenticator.find_caller_in(&fixture.state(), &bearer).unwrap();
    let scoped =
        authenticator.issue_scoped_token(&caller, TokenScope::Read, Duration::from_secs(90)).unwrap();
    let request = with_lease(scoped.to_text().expose_secret());
    assert_refused(fixture.admit(request).await, "invalid_proof", "only the scope `ssf.read`");
}

#[tokio::test]
async fn a_certificate_only_obtains_logins_that_templates_issue_through_the_gate() {
    let fixture = GateFixture::start();
    fixture.apply(template(&["agent", "job"]));
    let tokens = fixture.state().tokens().len();
    let request = v1::AdmitRequest { certificates: vec![fixture.certificate()], ..with_lease("") };
    assert_refused(fixture.admit(request.clone()).await, "invalid_proof", "no identity of this listener");
    let named = v1::AdmitRequest { identities: vec!["robot".into()], ..request.clone() };
    assert_refused(fixture.admit(named).await, "not_leased", "to an identity of this listener");
    fixture.apply(template(&["robot"]));
    assert_refused(
        fixture.admit_at("gate-2", request.clone()).await,
        "not_leased",
        "`gates: [gate-2]`; no template issues a login through this gate",
    );
    let misnamed = v1::AdmitRequest { role: "read-shop".into(), ..request.clone() };
    let available = format!("this gate can use `{}/{}`", request.target, request.role);
    assert_refused(fixture.admit(misnamed).await, "not_leased", &available);
    assert_refused(fixture.admit_at("plain", request.clone()).await, "permission_denied", "`gate: true`");
    assert_refused(fixture.admit_at("admin", request).await, "permission_denied", "gate.run");
    assert!(fixture.state().tokens().len() == tokens && fixture.state().grants().is_empty());
}

#[tokio::test]
async fn policies_see_the_gate_and_the_caller_at_issue_and_renewal() {
    let fixture = GateFixture::start();
    fixture.policy(
        r#"forbid (principal, action, resource) unless {
            context.gate == "gate-1" && context.address.isInRange(ip("10.0.0.0/8"))
                && context.proof == "exchanged" && context.by == "agent"
        };"#,
    );
    let elsewhere = v1::AdmitRequest { address: "192.0.2.7".into(), ..with_lease(&fixture.jwt("1")) };
    assert_refused(fixture.admit(elsewhere).await, "denied_by_policy", "guard");
    assert_refused(fixture.admit(with_lease(&fixture.token)).await, "denied_by_policy", "guard");
    let admitted = fixture.admit(with_lease(&fixture.jwt("2"))).await.unwrap();
    let lease = admitted.session.unwrap().lease;
    let extend = async |gate| {
        into_result(
            fixture.service().extend(fixture.request(gate, v1::ExtendRequest { lease: lease.clone() })).await,
        )
    };
    fixture.node.cluster.advance(Span::minutes(5));
    assert_refused(extend("gate-2").await, "unknown_lease", "gate-2");
    assert!(extend("gate-1").await.unwrap().expires_ms >= admitted.expires_ms + 300_000);
    let state = fixture.state();
    let row = state.grants().get(&lease.parse().unwrap()).unwrap();
    fixture.node.context.policy_evaluator.check_active_lease(&state, row, state.now()).unwrap();
    fixture.policy("forbid (principal, action, resource);");
    assert_refused(extend("gate-1").await, "denied_by_policy", "guard");
}

#[tokio::test]
async fn a_gate_can_only_end_its_own_leases() {
    let fixture = GateFixture::start();
    let session = fixture.session(with_lease(&fixture.token)).await;
    let leave = async |gate, reason: &str| {
        let request = v1::LeaveRequest { lease: session.lease.clone(), reason: reason.into() };
        into_result(fixture.service().leave(fixture.request(gate, request)).await)
    };
    assert_refused(leave("gate-2", "mine").await, "unknown_lease", "gate-2");
    assert_eq!(fixture.close_reason(&session).await, None);
    for reason in ["\0é".repeat(1_000), String::new()] {
        leave("gate-1", &reason).await.unwrap();
    }
    assert!(fixture.close_reason(&session).await.unwrap().contains("ended by gate-1"));
}

#[tokio::test]
async fn a_declared_step_with_a_gated_login_works_and_shows_no_password() {
    let fixture = GateFixture::start();
    fixture.apply(PutIdentity { declared_tasks: Some(Box::default()), ..fixture.identity("agent") });
    assert_refused(fixture.admit(with_lease(&fixture.jwt("7"))).await, "outside_task", "nobody has declared");
    let login = TaskLogin { target: "db".parse().unwrap(), role: "readers".into() };
    let steps =
        ["first", "second"].map(|name| TaskStep { name: name.into(), logins: [login.clone()].into() });
    let declared = DeclareTask {
        name: "nightly".parse().unwrap(),
        identity: "agent".parse().unwrap(),
        steps: steps.into(),
        on_behalf_of: "ann".into(),
        ttl: Span(0),
        claims: [("run_id".into(), "7".into())].into(),
    };
    fixture.apply(declared.clone());
    for request in [with_lease(&fixture.jwt("8")), without_lease(&fixture.jwt("8"))] {
        assert_refused(fixture.admit(request).await, "outside_task", "bound to `run_id`");
    }
    let first = fixture.admit(with_lease(&fixture.jwt("7"))).await.unwrap();
    assert_eq!((first.step.as_str(), first.on_behalf_of.as_str()), ("first", "ann"));

    fixture.end_task("nightly").await.unwrap();
    fixture.apply(DeclareTask { claims: [].into(), ..declared });
    let first = fixture.session(with_lease(&fixture.jwt("7"))).await;
    let direct = v1::IssueLeaseRequest {
        identity: "agent".into(),
        target: "db".into(),
        role: "readers".into(),
        task: "nightly".into(),
        step: "second".into(),
        ..Default::default()
    };
    let refused = into_result(fixture.node.admin().issue_lease(fixture.node.request("admin", direct)).await);
    assert_refused(refused, "not_leased", "only through gate `gate-1`");
    assert_eq!(fixture.close_reason(&first).await, None, "the refused request has entered no step");
    let enter = v1::EnterStepRequest { task: "nightly".into(), step: "second".into() };
    let entered =
        into_result(fixture.node.admin().enter_step(fixture.node.request("admin", enter)).await).unwrap();
    assert!(entered.logins.is_empty() && fixture.close_reason(&first).await.is_some());
    assert_eq!(fixture.admit(with_lease(&fixture.jwt("7"))).await.unwrap().step, "second");
}

#[tokio::test]
async fn misuse_detection_applies_at_a_gate() {
    let fixture = GateFixture::start();
    let from =
        |address: &str| v1::AdmitRequest { address: address.into(), ..without_lease(&fixture.jwt("7")) };
    let is_reused =
        || fixture.state().findings().values().any(|finding| finding.kind == Kind::CredentialReused);
    for same_host in ["127.0.0.1", "::ffff:127.0.0.1", "192.0.2.1"] {
        fixture.admit(from(same_host)).await.unwrap();
    }
    assert!(!is_reused());
    fixture.admit(from("10.9.9.9")).await.unwrap();
    assert!(is_reused());

    fixture.apply(PutLeaseTemplate { per_minute: 1, ..template(&["job"]) });
    let session = fixture.session(with_lease(&fixture.token)).await;
    assert_refused(fixture.admit(with_lease(&fixture.token)).await, "lease_burst", "in a minute");
    assert!(fixture.close_reason(&session).await.unwrap().contains("is locked"));
}

#[tokio::test]
async fn a_suspended_gate_gets_no_lease() {
    let fixture = GateFixture::start();
    let row = document::consumer::to_wire(
        &fixture.state(),
        fixture.state().consumers().get(&"gate-1".parse().unwrap()).unwrap(),
        fixture.state().now(),
    );
    let minute = Span::minutes(1);
    let silence = SilencePolicy { revoked_within: minute, suspend_after: minute, ..SilencePolicy::default() };
    fixture.apply(PutConsumer { silence, required: true, ..PutConsumer::from_request(row).unwrap() });
    fixture.apply(LockIdentity { name: "orders".parse().unwrap(), reason: "odd".into() });
    fixture.node.cluster.advance(Span::hours(1));
    fixture.apply(model::command::Tick {});
    assert_refused(fixture.admit(with_lease(&fixture.token)).await, "consumer_suspended", "no lease");
}

#[tokio::test]
async fn only_an_admin_declares_a_gate_and_templates_only_name_gates() {
    let fixture = GateFixture::start();
    // Without an admin password, `apply` does not contact the target.
    fixture.apply(PutTarget {
        name: "db".parse().unwrap(),
        provider: "postgres".into(),
        params: [("host".into(), "localhost".into()), ("admin_user".into(), "admin".into())].into(),
        admin: None,
        secrets: Default::default(),
        break_glass_roles: Vec::new(),
        network: None,
        profile: None,
        without_approver: None,
        requires_review: None,
    });
    let apply = async |token, resources| {
        let request = fixture.node.request(token, v1::ApplyRequest { resources, ..Default::default() });
        into_result(fixture.node.admin().apply(request).await).map(drop)
    };
    let gate = |name: &str, owner: &str| {
        v1::Resource::from(v1::Consumer {
            name: name.into(),
            owner: owner.into(),
            gate: true,
            ..Default::default()
        })
    };
    let template_with_gate = |gate: &str| {
        v1::Resource::from(v1::LeaseTemplate {
            gates: vec![gate.into()],
            ..v1::LeaseTemplate::from_row(&template(&["job"]))
        })
    };
    for name in ["gate-3", "plain"] {
        assert_refused(apply("operator", vec![gate(name, "ops")]).await, "permission_denied", "an admin");
    }
    assert_refused(apply("admin", vec![template_with_gate("plain")]).await, "invalid_request", "is no gate");
    assert_refused(apply("admin", vec![template_with_gate("gate-3")]).await, "unknown_consumer", "gate-3");
    apply("admin", vec![template_with_gate("gate-3"), gate("gate-3", "ops")]).await.unwrap();
    apply("operator", vec![gate("gate-3", "ops")]).await.unwrap();
    assert_refused(apply("operator", vec![gate("gate-3", "platform")]).await, "permission_denied", "admin");
}

#[tokio::test]
async fn a_gate_learns_when_a_replaceable_secret_must_be_checked_again() {
    let fixture = GateFixture::start();
    let [old, new] = [(); 2].map(|()| BearerToken::generate("renewing".parse().unwrap()));
    let joinable_until = async |bearer: &BearerToken| {
        let request = without_lease(bearer.to_text().expose_secret());
        fixture.admit(request).await.unwrap().proof_expires_ms
    };
    let expires = fixture.state().now().plus(caps::TOKEN_IDLE_TIMEOUT);
    fixture.apply(IssueToken {
        role: Role::Workload,
        identity: Some("job".parse().unwrap()),
        expires: Some(expires),
        terms: TokenTerms::Sliding,
        ..IssueToken::admin(old.name().clone(), "renewing".into(), old.hash())
    });
    assert_eq!(joinable_until(&old).await, expires.0);

    // The last refresh comes after half of the secret's lifetime, and replaces it.
    for _ in 0..5 {
        fixture.node.cluster.advance(Span::days(80));
        fixture.apply(RefreshToken {
            name: old.name().clone(),
            hash: old.hash(),
            successor: Some(new.hash()),
        });
    }
    let token = fixture.state().tokens().get(old.name()).unwrap().clone();
    assert_eq!(joinable_until(&old).await, token.issued.plus(caps::TOKEN_MAX).0);
    assert_eq!(joinable_until(&new).await, token.secrets[1].expires.0);
}
