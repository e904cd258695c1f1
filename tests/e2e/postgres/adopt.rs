//! `revolve adopt` at PostgreSQL, as scripts use it. The tutorials cover its questions.

use std::fs;

use harness::{Postgres, eventually, stage::WITHIN};

use crate::adoption::{Adopter, OLD_PASSWORD};

async fn create_login(postgres: &Postgres, user: &str, database: &str) -> String {
    let admin = postgres.admin().await;
    for statement in [
        format!("CREATE ROLE \"{user}\" LOGIN PASSWORD '{OLD_PASSWORD}'"),
        format!("CREATE DATABASE {database} OWNER \"{user}\""),
        format!("REVOKE CONNECT ON DATABASE {database} FROM PUBLIC"),
    ] {
        admin.batch_execute(&statement).await.unwrap();
    }
    let application = postgres.client(user, OLD_PASSWORD, database).await.unwrap();
    application.batch_execute("CREATE SCHEMA own; CREATE TABLE own.orders (id int)").await.unwrap();
    format!("postgres://{user}@127.0.0.1:{}/{database}", postgres.port())
}

async fn two_logins_share_a_target_and_keep_their_tables(postgres: Postgres) {
    let adopter = Adopter::start(postgres.password()).await;
    postgres
        .admin()
        .await
        .batch_execute("CREATE ROLE revolve LOGIN PASSWORD 'another-cluster'")
        .await
        .unwrap();
    for (user, database) in [("app", "shop"), ("Billing-App", "billing")] {
        let url = create_login(&postgres, user, database).await;
        let logins = adopter.adopt_rotate_and_revoke(&url, database, "").await;
        let (current, older) = logins.split_last().unwrap();
        for (user, password) in older {
            assert!(postgres.client(user, password, database).await.is_err(), "`{user}` still logs in");
        }
        assert_eq!(current.0, format!("{user}_b"));
        let client = postgres.client(&current.0, &current.1, database).await.unwrap();
        client.batch_execute("ALTER TABLE own.orders ADD total int").await.unwrap();
    }
    assert_eq!(adopter.node.run("revolve target list -o name"), "postgres-main\n");
    postgres.try_login("revolve", "another-cluster").await.unwrap();
}

#[tokio::test]
async fn adopted_logins_share_a_target_and_keep_their_tables() {
    two_logins_share_a_target_and_keep_their_tables(Postgres::start().await).await;
}

const USERS: &str = "SELECT string_agg(line, E'\\n' ORDER BY line) FROM ( \
    SELECT (rolname, rolcanlogin, rolcreaterole, rolconnlimit, rolvaliduntil, rolconfig)::text FROM pg_roles \
    UNION ALL SELECT (roleid::regrole, member::regrole, admin_option)::text FROM pg_auth_members \
    UNION ALL SELECT (datname, datacl)::text FROM pg_database) AS lines (line)";

async fn adopt_and_undo(postgres: &Postgres, url: &str, superuser: &str) {
    Adopter::start(postgres.password()).await.adopt_and_undo_under_traffic(
        url,
        &format!("--superuser {superuser}"),
        async |user, password| {
            let client =
                postgres.client(user, password, "shop").await.map_err(|error| format!("{error:?}"))?;
            client.batch_execute("SELECT").await.map_err(|error| format!("{error:?}"))
        },
        async || postgres.admin().await.query_one(USERS, &[]).await.unwrap().get(0),
    );
}

#[tokio::test(flavor = "multi_thread")]
async fn an_adoption_is_undone_without_a_failed_login_or_a_trace() {
    let postgres = Postgres::start().await;
    adopt_and_undo(&postgres, &create_login(&postgres, "app", "shop").await, "postgres").await;
}

#[tokio::test]
async fn each_application_keeps_its_own_database_and_a_shared_target_outlives_an_undo() {
    let postgres = Postgres::start().await;
    let (url, adopter) =
        (create_login(&postgres, "app", "shop").await, Adopter::start(postgres.password()).await);
    let node = &adopter.node;
    adopter.adopt_by_hand(&url, async |sql| postgres.admin().await.batch_execute(sql).await.unwrap()).await;
    create_login(&postgres, "wiki", "wiki").await;
    assert!(node.run("revolve credential import postgres-main wiki").contains("database: wiki"));

    // The first host is down, and the string names no database.
    let string = format!("host=127.0.0.1,127.0.0.1 port=1,{} user=wiki", postgres.port());
    fs::write(
        node.path(".env"),
        format!("\u{feff}MODE=live\r\nDSN=\"{string} password={OLD_PASSWORD}\"\r\n"),
    )
    .unwrap();
    let output =
        node.run("revolve adopt .env --owner team --yes --superuser-password-file superuser.password");
    let given = node.run(&output.lines().next().unwrap().replace("YOUR-APPLICATION", "printenv DSN"));
    let expected =
        format!("{} password='{OLD_PASSWORD}' dbname='wiki'\n", string.replace("=wiki", "='wiki'"));
    assert!(given.starts_with(&expected), "{given}");

    postgres.admin().await.batch_execute("ALTER ROLE app PASSWORD 'changed-by-hand'").await.unwrap();
    node.try_run("revolve leak revoke app.password --by-policy --yes").unwrap_err();
    let printed = node.try_run("revolve unadopt shop --yes").unwrap_err();
    assert!(printed.contains("this password has leaked"), "{printed}");
    assert!(printed.contains("may not work: the password of `app` does not log in"), "{printed}");
    assert!(
        printed.contains("DROP ROLE IF EXISTS \"app_b\";") && !printed.contains("EXISTS \"revolve"),
        "{printed}"
    );
    node.run("revolve credential check wiki; [ -f shop.yaml ] && [ ! -f shop.token ]");
    node.assert_refused("revolve rotation abort wiki --reason test --yes", "has no open rotation");
    node.run("revolve schedule trigger wiki; revolve rotation get wiki");
    node.assert_refused("revolve unadopt wiki --yes", "is being rotated");
    node.run("revolve rotation abort wiki --reason test --yes");
}

#[tokio::test]
async fn nothing_changes_without_confirmation_or_after_a_mistake() {
    let postgres = Postgres::start().await;
    let url = create_login(&postgres, "app", "shop").await;
    let adopter = Adopter::start(postgres.password()).await;
    let (node, roles) = (&adopter.node, postgres.roles().await);
    assert!(node.run(&Adopter::command(&url, "--dry-run")).contains("usernames: [app, app_b]"));
    node.assert_refused(&Adopter::command(&url, ""), "add `--yes`");
    node.assert_refused(&Adopter::command(&url, "--yes --name Shop!"), "the name is not valid");
    node.assert_refused(&Adopter::command(&url, "--yes --dir missing"), "cannot write to `missing`");
    node.assert_refused(
        &Adopter::command(&url, "--yes").replace("--owner team", "--owner a,b"),
        "more than one owner",
    );
    node.assert_refused(
        &Adopter::command(&url.replace("app@", "other@"), "--yes"),
        "refuses the login of `other`",
    );
    node.assert_refused(
        &format!("revolve adopt {url} --owner team --password-file app.password"),
        "no superuser was given",
    );
    let superuser = format!("postgres://postgres@127.0.0.1:{}/shop", postgres.port());
    node.assert_refused(
        &Adopter::command(&superuser, "--yes").replace("app.password", "superuser.password"),
        "is a superuser",
    );
    node.assert_refused(
        &Adopter::command(&url, "--yes").replace("superuser.password", "app.password"),
        "check the password of that user",
    );
    node.assert_refused(
        &Adopter::command(&url, "--superuser app").replace("superuser.password", "app.password"),
        "`app` may not do that",
    );
    node.run("revolve token issue reader --role auditor --out reader.token");
    node.assert_refused(&Adopter::command(&url, "--yes --token-file reader.token"), "role `auditor`");
    assert_eq!(postgres.roles().await, roles);
    assert_eq!(node.run("revolve identity list -o name"), "");

    node.run(&Adopter::command(&url, "--yes"));
    node.assert_refused(
        &Adopter::command(&url.replace("127.0.0.1", "localhost"), "--yes"),
        "already managed as credential `shop`",
    );
    let long = create_login(&postgres, &"x".repeat(63), "wiki").await;
    node.run(&format!("{}; revolve credential check wiki", Adopter::command(&long, "--yes")));
    // No application acknowledges, so the old login must keep working.
    node.assert_refused("revolve rotate shop --timeout 5s", "waiting for shop");
    postgres.client("app", OLD_PASSWORD, "shop").await.unwrap();
}

#[tokio::test]
async fn an_old_password_that_is_put_back_is_ended_again() {
    let postgres = Postgres::start().await;
    let url = create_login(&postgres, "app", "shop").await;
    let adopter = Adopter::start_with_quick_surveys(postgres.password()).await;
    let node = &adopter.node;
    let exec = node.run(&Adopter::command(&url, "--yes"));
    let exec = exec.lines().next().unwrap().replace("-- YOUR-APPLICATION", "--check true -- sleep 600");
    let mut application = node.spawn("shop", &exec);
    node.run("revolve rotate shop");
    application.stop(WITHIN).await;
    let evidence = node.run("revolve rotation get rot-1");
    assert!(
        evidence.contains("its check passed") && evidence.contains("the current value was accepted"),
        "{evidence}"
    );

    let restore = format!("ALTER ROLE app LOGIN PASSWORD '{OLD_PASSWORD}'");
    postgres.admin().await.batch_execute(&restore).await.unwrap();
    eventually("the user to be disabled again", WITHIN, async || {
        postgres.client("app", OLD_PASSWORD, "shop").await.is_err()
    })
    .await;
    let (Ok(findings) | Err(findings)) = node.try_run("revolve finding list");
    assert!(findings.contains("CRITICAL") && findings.contains("`app` was enabled again"), "{findings}");
    node.run_until_success("revolve rotation get rot-2 | grep 'whether it is enabled.*refused'").await;
}

#[tokio::test]
async fn a_restored_server_is_repaired_but_a_disabled_user_is_only_reported() {
    let postgres = Postgres::start().await;
    let adopter = Adopter::start_with_quick_surveys(postgres.password()).await;
    let (node, admin) = (&adopter.node, postgres.admin().await);
    let mut application = adopter.adopt_and_start(&create_login(&postgres, "app", "shop").await);
    node.run("revolve rotate shop");

    let restore =
        format!("ALTER ROLE app LOGIN PASSWORD '{OLD_PASSWORD}'; ALTER ROLE app_b NOLOGIN PASSWORD NULL");
    admin.batch_execute(&restore).await.unwrap();
    node.run_until_success("revolve rotation list | grep 'rot-3 .*completed'").await;
    let password =
        node.run_until_success("read -r user password <login; [ $user = app ]; echo $password").await;
    postgres.client("app", password.trim(), "shop").await.unwrap();
    assert!(postgres.client("app", OLD_PASSWORD, "shop").await.is_err());
    adopter.wait_until_nothing_is_critical().await;

    admin.batch_execute("ALTER ROLE app NOLOGIN PASSWORD NULL").await.unwrap();
    node.run_until_success("revolve finding list | grep 'login-refused.*no longer works'").await;
    node.run_until_success(
        "(revolve credential check shop || true) | grep 'retired value.*revolve rotate shop'",
    )
    .await;
    application.stop(WITHIN).await;
    assert!(!node.run("revolve rotation list").contains("rot-4"));
}

#[tokio::test]
async fn the_administrative_user_is_not_adopted() {
    let postgres = Postgres::start().await;
    let (url, adopter) =
        (create_login(&postgres, "app", "shop").await, Adopter::start(postgres.password()).await);
    adopter.node.run(&Adopter::command(&url, "--yes"));
    let own = Adopter::command(&url.replace("//app@", "//revolve@"), "--yes");
    adopter.node.assert_refused(&own, "`revolve` is Revolve's own user");
}

#[tokio::test]
async fn an_undo_is_refused_while_the_second_role_owns_objects() {
    let postgres = Postgres::start().await;
    let (url, adopter) =
        (create_login(&postgres, "app", "shop").await, Adopter::start(postgres.password()).await);
    adopter.node.run(&Adopter::command(&url, "--yes"));
    let admin = postgres.admin().await;
    admin.batch_execute("CREATE TABLE migrated (id int); ALTER TABLE migrated OWNER TO app_b").await.unwrap();
    let reassign = "REASSIGN OWNED BY \"app_b\" TO \"app\"";
    let undo = "revolve unadopt shop --yes --superuser-password-file superuser.password";
    for command in ["revolve unadopt shop --dry-run", undo] {
        adopter.node.assert_refused(command, reassign);
    }
    admin.batch_execute(reassign).await.unwrap();
    adopter.node.run(undo);
}

mod suite_topologies {
    use harness::{Postgres, surroundings};

    /// The admins of RDS, Neon and Supabase are no superusers. Each is a member of the vendor's role, which may grant
    /// `pg_monitor` and `pg_signal_backend`.
    #[tokio::test(flavor = "multi_thread")]
    async fn the_admin_of_a_managed_server_can_adopt_and_undo() {
        let postgres = Postgres::start_version(&surroundings::other_postgres().pop().unwrap()).await;
        let vendor = format!(
            "CREATE ROLE vendor_admin; GRANT pg_monitor, pg_signal_backend TO vendor_admin WITH ADMIN OPTION; \
             CREATE ROLE master LOGIN CREATEROLE CREATEDB PASSWORD '{}' IN ROLE vendor_admin",
            postgres.password()
        );
        postgres.admin().await.batch_execute(&vendor).await.unwrap();
        let master = postgres.client("master", postgres.password(), "postgres").await.unwrap();
        let application =
            format!("CREATE ROLE app LOGIN PASSWORD '{}'; GRANT app TO master", super::OLD_PASSWORD);
        for statement in
            [&application, "CREATE DATABASE shop OWNER app", "REVOKE CONNECT ON DATABASE shop FROM PUBLIC"]
        {
            master.batch_execute(statement).await.unwrap();
        }
        super::adopt_and_undo(&postgres, &format!("postgres://app@{}/shop", postgres.address()), "master")
            .await;
    }

    #[tokio::test]
    async fn what_a_hosting_provider_forbids_is_found_before_the_question() {
        let postgres = Postgres::start_version(&surroundings::other_postgres().pop().unwrap()).await;
        let url = super::create_login(&postgres, "app", "shop").await;
        let adopter = super::Adopter::start(postgres.password()).await;
        let master = format!(
            "CREATE ROLE master LOGIN CREATEROLE PASSWORD '{}'; GRANT CONNECT ON DATABASE shop TO master",
            postgres.password()
        );
        for (statement, advice) in [
            (master.as_str(), "create another role with `CREATE ROLE`"),
            ("GRANT app TO master WITH ADMIN OPTION", "to see and close sessions"),
            ("CREATE ROLE neon_superuser", "password_form=plain"),
        ] {
            postgres.admin().await.batch_execute(statement).await.unwrap();
            adopter.node.assert_refused(&super::Adopter::command(&url, "--superuser master"), advice);
        }
    }

    /// From version 16 on, the administrative role needs `ADMIN OPTION` on both roles.
    #[tokio::test]
    async fn adoption_works_at_the_newest_version() {
        let newest = surroundings::other_postgres().pop().unwrap();
        super::two_logins_share_a_target_and_keep_their_tables(Postgres::start_version(&newest).await).await;
    }
}
