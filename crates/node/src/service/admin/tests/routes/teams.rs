//! Two teams share a server, a target and a store. Each can do its own work, and nothing else.

mod key_paths;
mod random;
mod upgrade;

use model::access::token::TokenTerms;

use super::{estate::*, *};

const TEAMS: [&str; 2] = ["shop", "billing"];

fn owner(team: &str) -> String {
    format!("team-{team}")
}

fn team_identity(name: &str, team: &str) -> v1::Resource {
    let Some(v1::resource::Kind::Identity(identity)) = identity().kind else { unreachable!() };
    v1::Identity { name: name.into(), owner: owner(team), ..identity }.into()
}

fn team_login(name: &str, team: &str, target: &str) -> v1::Credential {
    v1::Credential { identity: team.into(), ..login(name, target, &[]) }
}

fn target_subscriber(name: &str, team: &str, target: &str) -> v1::Consumer {
    let subscription = Some(v1::Subscription { targets: vec![target.into()], ..Default::default() });
    let environment = "test".into();
    v1::Consumer { owner: owner(team), environment, subscription, required: true, ..subscriber(name, &[]) }
}

fn freeze(name: &str, team: &str, selected: &[&str]) -> v1::Freeze {
    let owners = selected.iter().map(|team| owner(team)).collect();
    v1::Freeze {
        name: name.into(),
        owner: owner(team),
        reason: "sale".into(),
        dates: vec![v1::FreezeDates { from: "2099-11-26".into(), to: String::new() }],
        selector: Some(v1::FreezeSelector {
            owners,
            environments: vec!["test".into()],
            ..Default::default()
        }),
        ..Default::default()
    }
}

fn entries(teams: &[&str], access: fn(&str) -> v1::TeamAccess) -> Option<v1::Teams> {
    let entry =
        |team: &&str| v1::TeamAccess { owner: owner(team), environment: "test".into(), ..access(team) };
    Some(v1::Teams { entries: teams.iter().map(entry).collect() })
}

fn erp(estate: &Estate, name: &str, teams: &[&str]) -> v1::Target {
    let access = |team: &str| v1::TeamAccess {
        users: vec![format!("{team}-*")],
        break_glass_roles: vec![format!("{team}-repair")],
        ..Default::default()
    };
    let break_glass_roles = TEAMS.map(|team| format!("{team}-repair")).to_vec();
    v1::Target {
        teams: entries(teams, access),
        break_glass_roles,
        ..estate.web_target(name, "erp", ERP_TOKEN)
    }
}

/// A store in which each key is a secret of its own. A team may write the names that start with its own.
fn ci_store(estate: &Estate) -> v1::Store {
    let paths = |team: &str| v1::TeamAccess {
        paths: vec![format!("{}_*", team.to_uppercase())],
        ..Default::default()
    };
    let mut store = estate.store("ci", "vault", VAULT_TOKEN);
    store.params.extend(strings(&[("owner", "acme"), ("repository", "apps")]));
    v1::Store { kind: "github-actions-secret".into(), teams: entries(&TEAMS, paths), ..store }
}

fn ci_placement(path: &str, keys: &[(&str, &str)]) -> v1::Placement {
    v1::Placement { store: "ci".into(), path: path.into(), keys: strings(keys) }
}

fn sign_in(estate: &Estate) -> v1::SignIn {
    let mut sign_in = v1::SignIn {
        name: "corp".into(),
        issuer: estate.url("id"),
        client_id: "revolve".into(),
        ..Default::default()
    };
    for team in TEAMS {
        for (group, role) in [(team.to_owned(), "operator"), (format!("{team}-leads"), "approver")] {
            sign_in.roles.insert(group.clone(), role.into());
            sign_in.limits.get_or_insert_default().entries.push(v1::GroupLimits {
                group,
                owners: vec![owner(team)],
                environments: vec!["test".into()],
            });
        }
    }
    sign_in.roles.extend(strings(&[("platform", "operator"), ("staff", "auditor")]));
    sign_in
}

fn sign_in_person(estate: &Estate, name: &str, groups: &[&str]) {
    let state = estate.node.context.consensus.local();
    let role = state.sign_ins().values().next().unwrap().role_for_groups(groups.iter().copied()).unwrap();
    estate.node.issue_token_as("sign-in/corp", name, role, |token| {
        token.terms =
            TokenTerms::SignedIn { account: None, groups: groups.iter().map(ToString::to_string).collect() };
    });
}

fn unmanaged_password(team: &str) -> String {
    format!("known-only-to-{team}")
}

/// Each team has the token `TEAM-ci`, the operator `TEAM-dev`, the approver `TEAM-lead`, an application `TEAM-app` that
/// subscribes to the shared target, a target `erp-TEAM` of its own on that server, and the unmanaged login `job-TEAM`.
async fn two_teams() -> Estate {
    let estate = Estate::start_empty(TestNode::upgraded).await;
    // Billing's part of `shared/` lies within shop's.
    let paths = |team: &str| {
        let shared = if team == "shop" { "shared/*" } else { "shared/billing/*" };
        v1::TeamAccess { paths: vec![format!("{team}/*"), shared.into()], ..Default::default() }
    };
    let vault = v1::Store { teams: entries(&TEAMS, paths), ..estate.store("vault", "vault", VAULT_TOKEN) };
    let mut resources = vec![erp(&estate, "erp", &TEAMS).into(), vault.into(), sign_in(&estate).into()];
    for team in TEAMS {
        let own = erp(&estate, &format!("erp-{team}"), &[team]);
        resources.extend([own.into(), target_subscriber(&format!("{team}-app"), team, "erp").into()]);
        let user = ("erp".to_owned(), format!("job-{team}"));
        estate.servers.lock().unwrap().passwords.insert(user, unmanaged_password(team));
    }
    estate.apply("admin", resources).await.unwrap();
    for team in TEAMS {
        let application = format!("{team}-app");
        estate.node.issue_token(&application, Role::Consumer, Some(&application), None);
        estate.node.issue_token_with(&format!("{team}-ci"), Role::Operator, |token| {
            token.owners = vec![owner(team)]
        });
        sign_in_person(&estate, &format!("{team}-dev"), &[team, "staff"]);
        sign_in_person(&estate, &format!("{team}-lead"), &[&format!("{team}-leads")]);
    }
    estate
}

/// Sends a request to the admin service, with default values for the fields that are not given.
macro_rules! call {
    ($estate:expr, $token:expr, $method:ident, $request:ident { $($field:ident: $value:expr),* }) => {{
        #[allow(clippy::needless_update, reason = "some requests have no further field")]
        let request = v1::$request { $($field: $value.into(),)* ..Default::default() };
        $estate.node.admin().$method($estate.node.request($token, request)).await.map(Response::into_inner)
    }};
}
use call;

async fn request_grant(estate: &Estate, token: &str, target: &str, team: &str) -> Result<String, Status> {
    let role = format!("{team}-repair");
    let requested = call!(
        estate,
        token,
        request_grant,
        RequestGrantRequest {
            target: target,
            role: role,
            duration_ms: 600_000_u64,
            ticket: "1",
            reason: "stuck"
        }
    );
    requested.map(|response| response.id)
}

fn notes(response: &v1::ApplyResponse) -> String {
    Vec::from_iter(response.changes.iter().flat_map(|change| change.notes.clone())).join("\n")
}

#[tokio::test]
async fn a_team_does_each_daily_task_with_its_own_role() {
    for caller in ["shop-ci", "shop-dev"] {
        let estate = two_teams().await;
        let other =
            vec![team_identity("billing", "billing"), team_login("billing-a", "billing", "erp").into()];
        estate.apply("billing-ci", other).await.unwrap();
        let first = v1::Credential {
            strategy: "alternating-users".into(),
            usernames: vec!["shop-a".into(), "shop-b".into()],
            identity: "shop".into(),
            ..login("shop-a", "erp", &[("vault", "shop/db")])
        };
        let adopted = v1::Credential {
            adopt_password: unmanaged_password("shop"),
            ..team_login("job-shop", "shop", "erp-shop")
        };
        let own = |consumer| v1::Consumer { owner: owner("shop"), environment: "test".into(), ..consumer };
        let resources = vec![
            team_identity("shop", "shop"),
            first.into(),
            adopted.into(),
            own(subscriber("job", &["job-shop"])).into(),
            own(by_label("labelled", "tier", "1")).into(),
            target_subscriber("worker", "shop", "erp").into(),
            freeze("sale", "shop", &["shop"]).into(),
        ];
        estate.apply(caller, resources).await.unwrap();
        estate.remove(caller, Kind::Consumer, "worker").await.unwrap();
        estate.remove(caller, Kind::Freeze, "sale").await.unwrap();
        estate.start_rotation(caller, "shop-a").await.unwrap();
        estate.work(12).await;
        assert_eq!(estate.read("shop-app", "shop-a").await.unwrap().username, "shop-a");
        call!(estate, caller, pause_schedule, PauseScheduleRequest { name: "shop-a", reason: "release" })
            .unwrap();
        call!(estate, caller, resume_schedule, ResumeScheduleRequest { name: "shop-a" }).unwrap();
        let id = request_grant(&estate, caller, "erp", "shop").await.unwrap();
        call!(estate, "shop-lead", approve_grant, ApproveGrantRequest { id: &id }).unwrap();
        estate.work(12).await;
        call!(estate, caller, reveal_grant, RevealGrantRequest { id: &id }).unwrap();
        call!(estate, caller, end_grant, EndGrantRequest { id: &id, reason: "done" }).unwrap();
        estate.work(12).await;
        call!(estate, "shop-lead", review_grant, ReviewGrantRequest { id: &id, note: "fine" }).unwrap();

        estate.start_rotation(caller, "job-shop").await.unwrap();
        let state = estate.node.context.consensus.local();
        let rotation = state.credentials().get(&"job-shop".parse().unwrap()).unwrap().rotation.unwrap();
        call!(
            estate,
            caller,
            abort_rotation,
            AbortRotationRequest { id: rotation.to_string(), reason: "test" }
        )
        .unwrap();
        estate.release(caller, "job-shop").await.unwrap();
        estate.revoke(caller, "shop-a").await.unwrap();
        let revision = estate.node.context.consensus.local().revision();
        call!(
            estate,
            caller,
            waive_receipt,
            WaiveReceiptRequest { consumer: "shop-app", revision: revision, reason: "off" }
        )
        .unwrap();
    }
}

#[tokio::test]
async fn a_requester_can_end_their_grant_after_their_team_has_lost_the_target() {
    let estate = two_teams().await;
    let id = request_grant(&estate, "shop-dev", "erp-shop", "shop").await.unwrap();
    estate.apply("admin", vec![erp(&estate, "erp-shop", &["billing"]).into()]).await.unwrap();
    for (caller, is_allowed) in [("shop-ci", false), ("shop-dev", true)] {
        let ended = call!(estate, caller, end_grant, EndGrantRequest { id: &id, reason: "done" });
        assert_eq!(ended.is_ok(), is_allowed, "{caller}: {ended:?}");
    }
}

#[tokio::test]
async fn a_refusal_names_the_missing_declaration() {
    let estate = two_teams().await;
    estate
        .apply("admin", vec![team_identity("shop", "shop"), team_identity("billing", "billing")])
        .await
        .unwrap();
    let with_second_user = v1::Credential {
        strategy: "alternating-users".into(),
        usernames: vec!["job-shop".into(), "job-billing".into()],
        adopt_password: unmanaged_password("shop"),
        ..team_login("job-shop", "shop", "erp")
    };
    let in_store = v1::Credential {
        identity: "shop".into(),
        ..login("shop-a", "erp", &[("vault", "shop/../billing/db")])
    };
    let other_owners = entries(&["billing"], |_| v1::TeamAccess::default());
    let cases: [(v1::Resource, &str); 8] = [
        (
            team_login("job-billing", "shop", "erp-shop").into(),
            "takes over `job-billing` without its current password",
        ),
        (with_second_user.into(), "takes over `job-billing` without its current password"),
        (
            team_login("shop-a", "shop", "erp-billing").into(),
            "add `{owner: team-shop, environment: test}` to its `teams`",
        ),
        (in_store.into(), "that path to the team's `paths`"),
        (target_subscriber("billing-app", "shop", "erp").into(), "consumer `billing-app` of team-billing"),
        (
            v1::Consumer { listen_only: true, ..target_subscriber("x", "shop", "erp") }.into(),
            "is `listenOnly`",
        ),
        (
            v1::Consumer { other_owners, ..target_subscriber("shop-app", "shop", "erp") }.into(),
            "the credentials of team-billing",
        ),
        (freeze("all", "shop", &[]).into(), "does not keep its `owners` within"),
    ];
    for (resource, expected) in cases {
        assert_refused(estate.apply("shop-ci", vec![resource]).await, expected);
    }
    assert_refused(
        request_grant(&estate, "shop-dev", "erp", "billing").await,
        "`shop-dev` is operator only for environments test and owners team-shop, and this uses the break-glass role `billing-repair`",
    );
}

#[tokio::test]
async fn only_an_admin_changes_teams_and_owners_and_a_file_without_them_keeps_them() {
    let estate = two_teams().await;
    let own = vec![team_identity("shop", "shop"), freeze("sale", "shop", &["shop"]).into()];
    estate.apply("shop-ci", own).await.unwrap();
    let changes: [(v1::Resource, &str); 5] = [
        (erp(&estate, "erp", &["shop"]).into(), "other `teams`"),
        (erp(&estate, "erp", &[]).into(), "other `teams`"),
        (team_identity("shop", "billing"), "another `owner`"),
        (target_subscriber("shop-app", "billing", "erp").into(), "another `owner`"),
        (freeze("sale", "billing", &["shop"]).into(), "another `owner`"),
    ];
    for (resource, expected) in changes.clone() {
        assert_refused(estate.apply("operator", vec![resource]).await, expected);
    }
    for caller in ["operator", "admin"] {
        for target in [erp(&estate, "erp", &TEAMS), v1::Target { teams: None, ..erp(&estate, "erp", &[]) }] {
            let response = estate.apply(caller, vec![target.into()]).await.unwrap();
            assert_eq!(actions(&response), [(Kind::Target, v1::ChangeAction::Unchanged)]);
        }
    }
    for (resource, _) in changes {
        assert_eq!(
            actions(&estate.apply("admin", vec![resource]).await.unwrap())[0].1,
            v1::ChangeAction::Changed
        );
    }
    estate.remove("admin", Kind::Target, "erp-shop").await.unwrap();
    estate.apply("admin", vec![estate.web_target("erp-shop", "erp", ERP_TOKEN).into()]).await.unwrap();
    assert_eq!(estate.node.context.consensus.local().teams_of("target/erp-shop"), []);
}

#[tokio::test]
async fn a_subscription_follows_the_owners_and_the_plan_names_the_readers() {
    let estate = two_teams().await;
    let labelled = v1::Consumer { owner: owner("shop"), ..by_label("labelled", "tier", "1") };
    estate.apply("admin", vec![labelled.clone().into()]).await.unwrap();
    estate.node.issue_token("labelled", Role::Consumer, Some("labelled"), None);
    let adopted = v1::Credential {
        adopt_password: unmanaged_password("billing"),
        ..team_login("job-billing", "billing", "erp")
    };
    let resources = vec![
        team_identity("billing", "billing"),
        v1::Resource { labels: strings(&[("tier", "1")]), ..adopted.into() },
    ];
    let plan = v1::ApplyRequest { resources: resources.clone(), dry_run: true, ..Default::default() };
    let planned = notes(&estate.send("admin", plan).await.unwrap());
    let expected = "existing target `erp`, and can be read by admins, consumer `billing-app` of team-billing";
    assert!(planned.lines().any(|note| note.ends_with(expected)), "{planned}");
    estate.apply("admin", resources).await.unwrap();
    let readers = async || {
        let mut readers = Vec::new();
        for consumer in ["billing-app", "shop-app", "labelled"] {
            readers.extend(estate.read(consumer, "job-billing").await.is_ok().then_some(consumer));
        }
        readers
    };
    assert_eq!(readers().await, ["billing-app"]);

    for (teams, expected) in
        [(&["billing"][..], &["billing-app", "shop-app", "labelled"][..]), (&[], &["billing-app"])]
    {
        // A consumer with an environment would be refused a login that another consumer reads.
        let shop_app =
            v1::Consumer { environment: String::new(), ..target_subscriber("shop-app", "shop", "erp") };
        let consumers = [shop_app, labelled.clone()];
        let other_owners = entries(teams, |_| v1::TeamAccess::default());
        let consumers = consumers.map(|it| v1::Consumer { other_owners: other_owners.clone(), ..it }.into());
        estate.apply("admin", consumers.to_vec()).await.unwrap();
        assert_eq!(readers().await, expected);
    }

    let pool = model::command::ReportInstance {
        consumer: "billing-app".parse().unwrap(),
        instance: "pod-1".into(),
        credentials: vec!["job-billing".parse().unwrap()],
    };
    estate.node.cluster.apply("test", pool.into()).unwrap();
    let moved = notes(&estate.apply("admin", vec![team_identity("billing", "shop")]).await.unwrap());
    assert!(moved.contains("`pod-1`, lose the login of `job-billing` at once"), "{moved}");
    assert!(moved.contains("no longer delivered to consumer `billing-app`"), "{moved}");
    assert!(moved.contains("consumer `shop-app` of team-shop can now read"), "{moved}");
    assert_eq!(readers().await, ["shop-app", "labelled"]);

    let by_name = |team| v1::Consumer { owner: owner(team), ..subscriber("job", &["job-billing"]) }.into();
    estate.apply("admin", vec![by_name("shop")]).await.unwrap();
    let moved = notes(&estate.apply("admin", vec![team_identity("billing", "billing")]).await.unwrap());
    assert!(moved.contains("consumer `job` of team-shop can still read credential `job-billing`"), "{moved}");
    let moved = notes(&estate.apply("admin", vec![by_name("billing")]).await.unwrap());
    assert!(moved.contains("its tokens can read `job-billing`"), "{moved}");
}

#[tokio::test]
async fn a_credential_outside_its_teams_paths_is_a_finding_until_it_is_moved() {
    let estate = two_teams().await;
    // The store does not list the team `platform`.
    for (team, path, is_reported) in [
        ("shop", "shop/db", false),
        ("billing", "shop/db", true),
        ("platform", "shop/db", true),
        ("platform", "other/db", false),
        ("billing", "other/db", true),
        ("billing", "billing/db", false),
    ] {
        let credential =
            v1::Credential { identity: "shop".into(), ..login("shop-a", "erp", &[("vault", path)]) };
        estate.apply("admin", vec![team_identity("shop", team), credential.into()]).await.unwrap();
        let reported = findings(&estate, model::finding::Kind::TeamsUnreviewed);
        assert_eq!(reported.len(), usize::from(is_reported), "{team} at {path}");
    }
}

#[tokio::test]
async fn a_pattern_covers_neither_a_break_glass_role_nor_the_narrower_pattern_of_another_team() {
    let estate = two_teams().await;
    let mut target = erp(&estate, "erp", &TEAMS);
    let access = |team: &str| v1::TeamAccess {
        users: vec![if team == "shop" { "shop-*" } else { "shop-eu-*" }.into()],
        ..Default::default()
    };
    target.teams = entries(&TEAMS, access);
    estate.apply("admin", vec![target.into()]).await.unwrap();
    let declare = |user| {
        estate.apply("shop-ci", vec![team_identity("shop", "shop"), team_login(user, "shop", "erp").into()])
    };
    for user in ["shop-repair", "shop-eu-a"] {
        assert_refused(declare(user).await, "without its current password");
    }
    declare("shop-a").await.unwrap();
}

#[tokio::test]
async fn a_path_belongs_to_the_team_with_the_longest_pattern() {
    let estate = two_teams().await;
    let declare = |team: &str, path: &str| {
        let credential = v1::Credential {
            identity: team.into(),
            ..login(&format!("{team}-a"), "erp", &[("vault", path)])
        };
        vec![team_identity(team, team), credential.into()]
    };
    // Some stores ignore case.
    for path in ["shared/billing/etl", "shared/Billing/etl"] {
        assert_refused(
            estate.apply("shop-ci", declare("shop", path)).await,
            "that path to the team's `paths`",
        );
    }
    estate.apply("shop-ci", declare("shop", "shared/etl")).await.unwrap();
    estate.apply("billing-ci", declare("billing", "shared/billing/etl")).await.unwrap();
}

#[tokio::test]
async fn a_password_proves_nothing_where_the_target_accepts_any() {
    let estate = two_teams().await;
    estate.servers.lock().unwrap().trusted_users.extend(["job-billing", "shop-a"].map(String::from));
    let adopt = |user| {
        let login =
            v1::Credential { adopt_password: "made-up-password".into(), ..team_login(user, "shop", "erp") };
        estate.apply("shop-ci", vec![team_identity("shop", "shop"), login.into()])
    };
    assert_refused(adopt("job-billing").await, "the given one proves nothing");
    adopt("shop-a").await.unwrap();
}

#[tokio::test]
async fn a_team_declares_a_key_ring_but_not_under_a_name_of_another_team() {
    let estate = two_teams().await;
    let keys = v1::Target { teams: entries(&TEAMS, |_| v1::TeamAccess::default()), ..key_target("keys") };
    estate.apply("admin", vec![keys.into()]).await.unwrap();
    let declare = |team: &str| {
        vec![
            team_identity(team, team),
            v1::Credential { identity: team.into(), ..ring("sessions", "keys") }.into(),
        ]
    };
    estate.apply("shop-ci", declare("shop")).await.unwrap();
    assert_refused(
        estate.apply("billing-ci", declare("billing")).await,
        "credential `sessions` of team-shop",
    );
}

#[tokio::test]
async fn a_sign_in_keeps_its_limits_until_they_are_removed_explicitly() {
    let estate = two_teams().await;
    let mut without_leads = sign_in(&estate);
    without_leads.roles.remove("shop-leads");
    for (limits, remaining) in [(None, 3), (Some(v1::SignInLimits::default()), 0)] {
        estate.apply("admin", vec![v1::SignIn { limits, ..without_leads.clone() }.into()]).await.unwrap();
        let state = estate.node.context.consensus.local();
        assert_eq!(state.sign_ins().values().next().unwrap().limits.len(), remaining);
    }
}

#[tokio::test]
async fn a_renamed_group_does_not_lose_its_limits() {
    let estate = two_teams().await;
    let mut renamed = v1::SignIn { limits: None, ..sign_in(&estate) };
    let role = renamed.roles.remove("shop-leads").unwrap();
    renamed.roles.insert("shop-managers".into(), role);
    assert_refused(estate.apply("admin", vec![renamed.into()]).await, "`shop-managers`");
}

#[tokio::test]
async fn a_person_in_several_groups_has_each_role_only_within_its_limits() {
    let estate = two_teams().await;
    // The groups, and the teams for which they may declare resources and approve grants.
    let cases: [(&[&str], &[&str], &[&str]); 5] = [
        (&["shop", "billing-leads"], &["shop"], &["billing"]),
        (&["shop", "billing", "staff"], &TEAMS, &[]),
        (&["shop", "shop-leads"], &["shop"], &["shop"]),
        (&["platform", "billing-leads"], &TEAMS, &["billing"]),
        (&["staff", "billing-leads"], &[], &["billing"]),
    ];
    for (number, (groups, declares, approves)) in cases.into_iter().enumerate() {
        let person = format!("person-{number}");
        sign_in_person(&estate, &person, groups);
        for team in TEAMS {
            let declared =
                estate.apply(&person, vec![team_identity(&format!("{team}-{number}"), team)]).await;
            assert_eq!(declared.is_ok(), declares.contains(&team), "{groups:?} for {team}: {declared:?}");
            let requester = format!("{team}-{number}");
            sign_in_person(&estate, &requester, &[team]);
            let id = request_grant(&estate, &requester, "erp", team).await.unwrap();
            let approved = call!(estate, &person, approve_grant, ApproveGrantRequest { id: id });
            assert_eq!(approved.is_ok(), approves.contains(&team), "{groups:?} for {team}: {approved:?}");
        }
    }
}

#[tokio::test]
async fn limits_that_would_leave_a_group_unlimited_are_refused() {
    let estate = two_teams().await;
    for (group, owners, expected) in [
        ("shpo", 1, "not in `roles`"),
        ("staff", 1, "only operators and approvers"),
        ("platform", 0, "without `owners`"),
    ] {
        let limits = v1::GroupLimits {
            group: group.into(),
            owners: vec![owner("shop"); owners],
            environments: Vec::new(),
        };
        let changed =
            v1::SignIn { limits: Some(v1::SignInLimits { entries: vec![limits] }), ..sign_in(&estate) };
        assert_refused(estate.apply("admin", vec![changed.into()]).await, expected);
    }
}
