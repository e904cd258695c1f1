//! `revolve adopt` at Redis.

use std::fs;

use harness::{
    Child, Postgres, Redis, eventually, port,
    stage::{SingleNode, WITHIN},
};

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
    // Revolve cannot see the server yet, so it leaves the right to rewrite the configuration to the operator.
    let run =
        async |command: &str| drop(redis.run(&format!("{} +config|rewrite", command.replace('"', ""))).await);
    adopter.adopt_by_hand(&format!("redis://app@127.0.0.1:{port}"), run).await;
    let command =
        format!("revolve adopt redis://127.0.0.1:{port} --owner team --password-file superuser.password");
    redis.run("ACL SETUSER default >another").await;
    let output = adopter.node.run(&format!("{command} --superuser-password-file superuser.password --yes"));
    assert!(output.contains("disables the user `default`"), "{output}");
    assert!(output.contains("`default` has several passwords"), "{output}");
    let output = adopter.node.run("! revolve credential check redis");
    assert!(output.contains("`default` has other passwords"), "{output}");
    // That user is the superuser, so the undo needs no other password.
    adopter.node.run("revolve unadopt redis --yes");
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

#[tokio::test]
async fn a_server_that_forgets_its_users_gets_a_warning_before_the_question() {
    let (adopter, port) = (Adopter::start(OLD_PASSWORD).await, port::free());
    let node = &adopter.node;
    let mut server = std::process::Command::new("redis-server");
    server.args([
        "--bind",
        "127.0.0.1",
        "--port",
        &port.to_string(),
        "--save",
        "",
        "--requirepass",
        OLD_PASSWORD,
    ]);
    server.current_dir(node.path("."));
    let redis = Child::spawn("redis", &node.path("."), server);
    eventually("Redis to start", WITHIN, async || redis.stdout().contains("Ready to accept")).await;
    let output = node.try_run(&Adopter::command(&format!("redis://127.0.0.1:{port}"), "")).unwrap_err();
    assert!(
        output.contains("forgets its users when it restarts") && output.contains("add `--yes`"),
        "{output}"
    );
}

#[tokio::test]
async fn a_configuration_file_is_rewritten_only_after_a_confirmation() {
    // Without its title, Revolve does not recognize the server as a process of this host.
    let mut redis = Redis::start_with("administrator", |_| {
        format!("set-proc-title no\nuser app on >{OLD_PASSWORD} ~* +@all\n")
    })
    .await;
    let adopter = Adopter::start("administrator").await;
    let adopt = Adopter::command(&format!("redis://app@127.0.0.1:{}", redis.port()), "--yes");
    adopter.node.assert_refused(&adopt, "rewrite_config=true");
    assert_eq!(redis.run("ACL DELUSER revolve app_b").await, "0");
    adopter.node.run(&format!("{adopt} --param rewrite_config=true"));
    redis.restart().await;
    adopter.node.run("revolve unadopt app --yes --superuser-password-file superuser.password");
    redis.restart().await;
    assert_eq!(redis.run("ACL DELUSER revolve app_b").await, "0");
}

#[tokio::test]
async fn an_unwritable_file_and_a_revoked_password_leave_the_server_unchanged() {
    let (redis, adopter) = (Redis::start("administrator").await, Adopter::start("administrator").await);
    for user in ["app", "other"] {
        redis.run(&format!("ACL SETUSER {user} on >{OLD_PASSWORD} ~* +@all")).await;
    }
    let node = &adopter.node;
    let adopt = |user: &str, flags: &str| {
        Adopter::command(&format!("redis://{user}@127.0.0.1:{}", redis.port()), flags)
    };
    node.assert_refused(&adopt("app", ""), "cannot check beforehand that Redis can write");

    // Unlike a file mode, a missing directory also stops root.
    let directory = redis.certificate().parent().unwrap().to_owned();
    let moved = directory.with_extension("moved");
    fs::rename(&directory, &moved).unwrap();
    let result = node.try_run(&adopt("app", "--yes --param rewrite_config=true"));
    fs::rename(&moved, &directory).unwrap();
    let output = result.unwrap_err();
    assert!(output.contains("an `aclfile` that it can write"), "{output}");
    assert_eq!(redis.run("ACL DELUSER revolve app_b").await.trim().trim_start_matches(':'), "0");
    assert_eq!(node.run("revolve target list -o name; find . -name '*.setup' -o -name app.yaml"), "");

    node.run(&adopt("app", "--yes"));
    // No application acknowledges the revocation, so the command keeps waiting.
    let _revoke = node.spawn("revoke", "revolve revoke app --yes");
    eventually("the login to be revoked", WITHIN, async || redis.open("app", OLD_PASSWORD).await.is_err())
        .await;
    // Without `--yes`, the command cannot get past the question.
    node.assert_refused(&adopt("other", ""), "`app@1`, which was revoked");
}

#[tokio::test]
async fn a_second_login_at_the_same_kind_of_server_joins_only_on_request() {
    let (redis, adopter) = (Redis::start("administrator").await, Adopter::start("administrator").await);
    for user in ["shop", "billing", "queue"] {
        redis.run(&format!("ACL SETUSER {user} on >old-{user} ~* +@all")).await;
    }
    let node = &adopter.node;
    let url = |user: &str| format!("redis://{user}:old-{user}@127.0.0.1:{}", redis.port());
    fs::write(node.path(".env"), format!("REDIS_URL={}\nBILLING={}\n", url("shop"), url("billing"))).unwrap();
    let adopt = "revolve adopt --yes --superuser-password-file superuser.password";
    let output = node.run(&format!("{adopt} .env#REDIS_URL --owner team"));
    assert!(output.contains("Add `--consumer shop` for each login"), "{output}");
    let output = node.run(&format!("{adopt} .env#BILLING --owner team"));
    assert!(printed_line(&output).contains("--consumer billing"), "{output}");

    let join = format!("{adopt} {} --consumer shop", url("queue"));
    node.assert_refused(&format!("{join} --owner other"), "its owner is `team`");
    let output = node.run(&format!("{join} --owner team"));
    assert!(output.contains("is delivered as `SHOP_REDIS_REDIS_URL`"), "{output}");
    assert!(output.contains("uses another name for") && output.contains("Keep any flags"), "{output}");
    let job = printed_line(&output).replace("--consumer shop", "--job nightly");
    let urls = node.run(&format!("{job} -- printenv REDIS_URL SHOP_REDIS_REDIS_URL"));
    assert!(urls.contains("//shop:") && urls.contains("//queue:"), "{urls}");
}

/// Saves its logins under the name of the process. Like a dotenv library, it prefers the environment to the file.
const SHOP: &str = r#"while IFS== read -r name value; do printenv "$name" >/dev/null || export "$name=$value"; done <.env
echo "$DB_USER $DB_PASSWORD $REDIS_URL" >"$1.new"; mv "$1.new" "$1.logins"
[ "$1" = cron ] || exec sleep 600
"#;
const ALL_AGREE: &str = "cmp web.logins cron.logins; cmp worker.logins cron.logins";

/// Returns the `revolve exec` line of a command's output, up to `--`.
fn printed_line(output: &str) -> &str {
    output.lines().find_map(|line| line.strip_suffix("-- YOUR-APPLICATION")).expect(output)
}

async fn start_shop(node: &SingleNode, line: &str) -> [Child; 2] {
    node.run("rm -f *.logins");
    // The check only saves the grace period of each restart.
    let processes =
        ["web", "worker"].map(|name| node.spawn(name, &format!("{line} --check true -- sh shop.sh {name}")));
    node.run_until_success("cat web.logins worker.logins").await;
    processes
}

#[tokio::test]
async fn an_application_with_two_logins_is_adopted_rotated_and_given_back() {
    let (postgres, redis) = (Postgres::start().await, Redis::start("administrator").await);
    let role = format!("CREATE ROLE app LOGIN PASSWORD '{OLD_PASSWORD}'");
    for statement in [role.as_str(), "CREATE DATABASE shop OWNER app"] {
        postgres.admin().await.batch_execute(statement).await.unwrap();
    }
    redis.run("ACL SETUSER cache on >old-cache ~* +@all").await;
    let adopter = Adopter::start(postgres.password()).await;
    let node = &adopter.node;
    let write_env = |database: &str, cache: &str| {
        let text = format!(
            "DB_ENGINE=postgres\nDB_HOST=127.0.0.1\nDB_PORT={}\nDB_NAME=shop\nDB_USER=app\nDB_PASSWORD={}\n\
             REDIS_URL=redis://cache:{}@127.0.0.1:{}/1\n",
            postgres.port(),
            database.trim(),
            cache.trim(),
            redis.port()
        );
        fs::write(node.path(".env"), text).unwrap();
    };
    let cron_users = async |start: &str| {
        node.run(&format!("{start} sh shop.sh cron"));
        let logins = node.run("cat cron.logins").replace("redis://", "");
        let words: Vec<&str> = logins.split([' ', ':', '@']).collect();
        postgres.client(words[0], words[1], "shop").await.unwrap();
        redis.open(words[2], words[3]).await.unwrap();
        format!("{} {}", words[0], words[2])
    };
    write_env(OLD_PASSWORD, "old-cache");
    fs::write(node.path("shop.sh"), SHOP).unwrap();
    node.run("echo administrator >redis.password");
    let [at_postgres, at_redis] =
        ["superuser", "redis"].map(|name| format!("--superuser-password-file {name}.password"));

    let first = node.run(&format!("revolve adopt .env --name shop --owner team --yes {at_redis}"));
    let next = first.lines().find(|line| line.starts_with("  revolve adopt ")).expect(&first);
    let separate = next.strip_suffix(" --consumer shop").expect(next);
    let output = node.run(&format!("{separate} --yes {at_postgres}; ls shop-2.token shop-2.yaml"));
    assert!(printed_line(&output).contains("--consumer shop-2") && output.contains("To combine"), "{output}");
    node.run(&format!("revolve unadopt shop-2 --yes {at_postgres}"));
    let output = node.run(&format!("{next} --yes {at_postgres}"));
    assert!(!output.contains("not adopted yet"), "{output}");
    assert!(output.contains("The first scheduled rotation is due on 2"), "{output}");
    assert_eq!(node.run("revolve consumer list -o name; ls shop*.token"), "shop\nshop.token\n");
    assert!(node.run("revolve plan -f shop.yaml").contains("0 of "));
    let processes = start_shop(node, printed_line(&output)).await;
    node.run("revolve rotate shop-postgres; revolve rotate shop");
    assert_eq!(cron_users(&format!("{} --", printed_line(&output))).await, "app_b cache_b");
    node.run_until_success(ALL_AGREE).await;

    let output = node.run(&format!("revolve unadopt shop --yes {at_redis}"));
    assert!(output.contains("(REDIS_URL)"), "{output}");
    assert!(node.run("revolve plan -f shop.yaml").contains("0 of "));
    write_env(OLD_PASSWORD, &node.run("cat shop.password"));
    for mut process in processes {
        process.stop(WITHIN).await;
    }
    let processes = start_shop(node, printed_line(&output)).await;
    assert_eq!(cron_users(&format!("{} --", printed_line(&output))).await, "app_b cache");
    node.run(ALL_AGREE);

    node.run(&format!("revolve unadopt shop-postgres --yes {at_postgres}"));
    write_env(&node.run("cat shop-postgres.password"), &node.run("cat shop.password"));
    for mut process in processes {
        process.stop(WITHIN).await;
    }
    assert_eq!(cron_users("").await, "app cache");
    assert_eq!(node.run("revolve consumer list -o name; find . -name 'shop*.yaml' -o -name shop.token"), "");
}
