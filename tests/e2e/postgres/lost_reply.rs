//! The reply to a change is lost after PostgreSQL has committed it. The outcome is unknown until a probe determines it, and a
//! second candidate is never created.

use harness::proxy::Reply;
use model::resource::credential::Strategy;

use harness::stage::{
    PasswordMonitor, Setup, Stage, alternating_users, count_history_entries, describe_rotation, no_overlap,
    single_user,
};

#[tokio::test]
async fn unconfirmed_single_user_change_is_probed_not_repeated() {
    rotate_with_lost_reply(&single_user(), "app").await;
}

#[tokio::test]
async fn unconfirmed_change_of_the_inactive_user_is_probed_not_repeated() {
    rotate_with_lost_reply(&alternating_users(), "app_b").await;
}

async fn rotate_with_lost_reply(strategy: &Strategy, changed_role: &str) {
    let setup = Setup { proxy: true, ..Setup::default() };
    let stage = Stage::start(setup, strategy, no_overlap()).await;
    let first = stage.secret().await;
    let statement = format!("ALTER ROLE \"{changed_role}\" LOGIN PASSWORD");
    let before = stage.postgres.count_in_log(&statement);
    let witness = PasswordMonitor::start(&stage.postgres).await;

    stage.proxy().lose_reply(&statement, Reply::Committed);
    let rotation = stage.rotate().await;

    assert_eq!(stage.proxy().lost_replies(), 1);
    assert_eq!(
        count_history_entries(&rotation, "install", "outcome unknown"),
        1,
        "{}",
        describe_rotation(&rotation)
    );
    assert_eq!(
        count_history_entries(&rotation, "uncertain", "candidate live"),
        1,
        "{}",
        describe_rotation(&rotation)
    );
    assert_eq!(
        count_history_entries(&rotation, "prepare", "the new value was generated"),
        1,
        "{}",
        describe_rotation(&rotation)
    );
    assert_eq!(stage.postgres.count_in_log(&statement), before + 1, "the role was changed once");
    let second = stage.secret().await;
    assert_eq!(second.version, first.version + 1, "there is one new version");
    assert_eq!(stage.versions().await, [(1, "destroyed".into()), (2, "active".into())]);
    assert!(!first.works(&stage.postgres).await);
    witness.stop_and_verify(&stage.postgres, &[first, second]).await;
    stage.assert_only_expected_roles_and_one_live_password().await;
}
