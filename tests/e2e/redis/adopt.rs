//! `revolve adopt` at Redis.

use harness::Redis;

use crate::adoption::{Adopter, OLD_PASSWORD};

#[tokio::test]
async fn an_adopted_login_rotates_with_the_same_rules() {
    let redis = Redis::start("administrator").await;
    redis.run(&format!("ACL SETUSER app on >{OLD_PASSWORD} ~shop:* -@all +@read +@write +ping")).await;
    let adopter = Adopter::start("administrator").await;
    let logins = adopter
        .adopt_rotate_and_revoke(&format!("redis://app@127.0.0.1:{}/0", redis.port()), "cache", "")
        .await;
    let (current, older) = logins.split_last().unwrap();
    for (user, password) in older {
        assert!(redis.open(user, password).await.is_err(), "`{user}` still logs in");
    }
    assert_eq!(current.0, "app_b");
    let mut connection = redis.open(&current.0, &current.1).await.unwrap();
    connection.command("SET shop:1 x").await.unwrap();
    assert!(connection.command("SET other x").await.is_err());
}

#[tokio::test(flavor = "multi_thread")]
async fn an_adoption_is_undone_without_a_failed_login_or_a_trace() {
    let redis = Redis::start("administrator").await;
    redis.run(&format!("ACL SETUSER app on >{OLD_PASSWORD} ~shop:* -@all +@read +ping")).await;
    Adopter::start("administrator").await.adopt_and_undo_under_traffic(
        &format!("redis://app@127.0.0.1:{}", redis.port()),
        "",
        async |user, password| redis.open(user, password).await?.command("EXISTS shop:1").await.map(drop),
        async || {
            let mut client = std::process::Command::new("redis-cli");
            client.env("REDISCLI_AUTH", "administrator").args([
                "-p",
                &redis.port().to_string(),
                "ACL",
                "LIST",
            ]);
            let users = String::from_utf8(client.output().unwrap().stdout).unwrap();
            assert!(users.contains("user app on"), "{users}");
            users.split_whitespace().filter(|word| !word.starts_with('#')).collect::<Vec<_>>().join(" ")
        },
    );
}

#[tokio::test]
async fn someone_else_can_run_the_commands_and_the_default_user_gets_a_warning() {
    let redis = Redis::start("administrator").await;
    redis.run(&format!("ACL SETUSER app on >{OLD_PASSWORD} ~shop:* -@all +@read +ping")).await;
    let (adopter, port) = (Adopter::start("administrator").await, redis.port());
    let run = async |command: &str| drop(redis.run(&command.replace('"', "")).await);
    adopter.adopt_by_hand(&format!("redis://app@127.0.0.1:{port}"), run).await;
    let command =
        format!("revolve adopt redis://127.0.0.1:{port} --owner team --password-file superuser.password");
    redis.run("ACL SETUSER default >another").await;
    let output = adopter.node.run(&format!("{command} --superuser-password-file superuser.password --yes"));
    assert!(output.contains("disables the user `default`"), "{output}");
    assert!(output.contains("`default` has several passwords"), "{output}");
    assert!(output.contains("If an `include` file defines users"), "{output}");
    let output = adopter.node.run("! revolve credential check default");
    assert!(output.contains("`default` has other passwords"), "{output}");
    // That user is the superuser, so the undo needs no other password.
    adopter.node.run("revolve unadopt default --yes");
    assert_eq!(redis.run("ACL DELUSER default_b").await.trim().trim_start_matches(':'), "0");
}

#[tokio::test]
async fn an_adoption_does_not_replace_a_target_that_was_declared_meanwhile() {
    let servers = [Redis::start("administrator").await, Redis::start("administrator").await];
    for redis in &servers {
        redis.run(&format!("ACL SETUSER app on >{OLD_PASSWORD} ~* +@all")).await;
    }
    let adopter = Adopter::start("administrator").await;
    let command = |redis: &Redis, name: &str| {
        Adopter::command(&format!("redis://app@127.0.0.1:{}", redis.port()), &format!("--yes --name {name}"))
    };
    let (slow, fast) = (command(&servers[0], "slow"), command(&servers[1], "fast"));
    // The slow one opens the pipe after it has listed the targets, and waits there for its password.
    let waiting = slow.replace("app.password", "pipe");
    adopter.node.assert_refused(
        &format!("mkfifo -m 600 pipe; ({fast} >&2; cat app.password) >pipe & {waiting}"),
        "already exists, at generation",
    );
    adopter.node.run(&format!("{slow}; revolve credential check slow; revolve credential check fast"));
}
