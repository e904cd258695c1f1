//! An interrupted takeover of a large store, while applications keep reading it.

use std::{fs, sync::Arc, time::Duration};

use harness::eventually;
use serde_json::json;

use super::fixture::{
    ADOPT, Estate, PASSWORD, Vault, log_in, secret_with_keys, secret_with_url, wait_until_disabled,
};

const SECRET_COUNT: usize = 2_000;
const LOGIN_COUNT: usize = 200;
const TIMEOUT: Duration = Duration::from_secs(600);
/// The pace of the applications, which leaves processor time for the rotations.
const LOGIN_INTERVAL: Duration = Duration::from_millis(50);

#[tokio::test(flavor = "multi_thread")]
async fn of_2000_secrets_200_are_adopted_and_rotated_without_a_failed_login() {
    let estate = Estate::start().await;
    let users: Vec<String> = (0..LOGIN_COUNT).map(|number| format!("app{number}")).collect();
    let (vault, postgres) = tokio::join!(estate.add_vault(), estate.add_postgres(&users));
    for (user, secret) in users.iter().zip([secret_with_keys, secret_with_url].iter().cycle()) {
        vault.put(&format!("prod/{user}/db"), secret(postgres.port(), user)).await;
    }
    for number in LOGIN_COUNT..SECRET_COUNT {
        vault
            .put(
                &format!("team{}/{number}", number % 13),
                json!({ "API_KEY": format!("{PASSWORD}-{number}") }),
            )
            .await;
    }
    let vault = Arc::new(vault);
    let readers = tokio::spawn(read_until_a_login_fails(Arc::clone(&vault), users.clone()));

    let scan = estate.report("store scan estate", 0);
    assert_eq!((scan.rows.len(), scan.count("ready")), (SECRET_COUNT, LOGIN_COUNT));

    let adopt = format!("{ADOPT} --secret 'prod/*' --overlap 10s --resume progress");
    let has_pages = || fs::metadata(estate.node.path("progress")).is_ok_and(|file| file.len() > 1_000);
    let has_adopted = || estate.node.run("revolve credential list -o name").contains("prod-");
    for has_progressed in [&has_pages as &dyn Fn() -> bool, &has_adopted] {
        let mut interrupted = estate.node.spawn("adopt", &format!("revolve {adopt}"));
        eventually("the adoption to make progress", TIMEOUT, async || has_progressed()).await;
        interrupted.kill();
    }
    estate.assert_no_password_on_disk();
    let resumed = estate.report(&adopt, 0);
    assert!(resumed.notes.contains("Resuming after 2000 secrets and 200 logins"), "{}", resumed.notes);
    assert_eq!(resumed.count("adopted") + resumed.count("managed"), LOGIN_COUNT);
    assert!(!estate.node.path("progress").exists());

    for user in &users {
        estate.node.run(&format!("revolve schedule trigger prod-{user}-db"));
    }
    for user in &users {
        let old = secret_with_keys(postgres.port(), user);
        wait_until_disabled(&postgres, user, TIMEOUT).await;
        log_in(&old).await.unwrap_err();
        assert_eq!(log_in(&vault.get(&format!("prod/{user}/db")).await).await.unwrap(), format!("{user}_b"));
    }
    readers.abort();
    assert!(readers.await.unwrap_err().is_cancelled(), "a reader failed to log in");
}

async fn read_until_a_login_fails(vault: Arc<Vault>, users: Vec<String>) {
    let mut pace = tokio::time::interval(LOGIN_INTERVAL);
    for user in users.iter().cycle() {
        pace.tick().await;
        log_in(&vault.get(&format!("prod/{user}/db")).await).await.unwrap();
    }
}
