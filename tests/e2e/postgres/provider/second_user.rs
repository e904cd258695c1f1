//! The second of two alternating users must have the same privileges as the first, and the SQL in each message fixes the gap.

use std::sync::Arc;

use harness::{Postgres, eventually, stage::WITHIN, surroundings::other_postgres};
use model::{
    name::NetworkName,
    process::attempt::{FailureClass, Step},
    resource::credential::Strategy,
};
use provider_sdk::{Fault, IssueSeverity, PreflightIssue};
use workers::{
    RealTools,
    remote::{Payload, Relay, RemoteTools, handle_call},
    task::{OpenedVersion, RotationContext, StepSubject, SurvivorDoubt},
};

use super::stage::{ProviderFixture, STEP_TIMEOUT, expect_success, failure_class};

/// Statements that an application runs when it owns its schema.
const MIGRATE: &str = "ALTER TABLE invoices ADD COLUMN extra int; ALTER TABLE invoices DROP COLUMN extra; \
    INSERT INTO invoices DEFAULT VALUES";

impl ProviderFixture {
    async fn sql(&self, database: &str, statements: &str) {
        let client =
            self.postgres.client(self.postgres.superuser(), self.postgres.password(), database).await;
        let result = client.unwrap().batch_execute(statements).await;
        result.unwrap_or_else(|error| panic!("{statements}: {error:?}"));
    }

    async fn run_as(&self, version: &OpenedVersion, statements: &str) {
        let client = self.postgres.client(&version.login.principal, version.login.password(), "shop").await;
        let result = client.unwrap().batch_execute(statements).await;
        result.unwrap_or_else(|error| panic!("{}: {statements}: {error:?}", version.login.principal));
    }

    /// Asserts that the check and the next install are blocked for the same reason, and returns the issue.
    async fn assert_blocked(
        &self,
        run: &RotationContext,
        current: &OpenedVersion,
        reason: &str,
    ) -> PreflightIssue {
        let found = self.check(run, Some(current)).await;
        let blocking =
            found.iter().find(|it| it.severity > IssueSeverity::Notice && it.message.contains(reason));
        let blocking = blocking.unwrap_or_else(|| panic!("no `{reason}` in {found:#?}")).clone();
        let candidate = Some(self.prepare_version(run, Some(current), 9).await);
        let install = RotationContext { candidate, current: Some(current.clone()), ..run.clone() };
        let outcome = self.perform(Step::Install, &install).await;
        assert_eq!(failure_class(&outcome), FailureClass::RejectedByTarget, "{outcome}");
        assert!(outcome.to_string().contains(reason), "{outcome}");
        blocking
    }

    /// Creates a single role `owner` with its own database and tables, and a rotation that adds `owner_b`.
    async fn with_owner(postgres: Postgres) -> (Self, RotationContext, OpenedVersion) {
        let mut stage = Self::with_server(postgres).await;
        stage.sql("postgres", "CREATE ROLE owner LOGIN CREATEDB CONNECTION LIMIT 20 IN ROLE orders").await;
        stage.sql("postgres", "CREATE DATABASE shop OWNER owner").await;
        let setup = "REVOKE CONNECT ON DATABASE shop FROM PUBLIC; ALTER ROLE owner SET work_mem = '9MB'; \
            ALTER ROLE owner IN DATABASE shop SET search_path = \"$user\", public; \
            DO $$ BEGIN IF current_setting('server_version_num')::int >= 160000 THEN \
                GRANT owner TO revolve WITH ADMIN OPTION; END IF; END $$";
        stage.sql("postgres", setup).await;
        stage.set_param("consumer_database", "shop");
        let single = RotationContext {
            strategy: Strategy::SingleUser { username: "owner".into() },
            ..stage.single_user_rotation()
        };
        let first = stage.publish_version(&single, None, 1).await;
        stage.run_as(&first, "CREATE SCHEMA owner; CREATE TABLE invoices (id serial)").await;
        let strategy = Strategy::AlternatingUsers { usernames: ["owner".into(), "owner_b".into()] };
        (stage, RotationContext { strategy, ..single }, first)
    }

    /// Rotates to the second user and back, with migrations in between.
    async fn migrate_across_rotations(&self, run: &RotationContext, first: OpenedVersion) {
        let second = self.publish_version(run, Some(&first), 2).await;
        let retirement =
            RotationContext { retiring: vec![first], survivor: Some(second.clone()), ..run.clone() };
        for step in [Step::Retire, Step::Sever, Step::ProveRefused] {
            expect_success(&self.perform(step, &retirement).await);
        }
        self.run_as(&second, &format!("{MIGRATE}; CREATE TABLE later ()")).await;
        let found = self.check(run, Some(&second)).await;
        assert!(found.iter().all(|it| it.message.contains("`shop` could not be checked")), "{found:#?}");
        let third = self.publish_version(run, Some(&second), 3).await;
        self.run_as(&third, &format!("{MIGRATE}; DROP TABLE later")).await;
    }
}

#[tokio::test]
async fn each_missing_privilege_blocks_rotation_until_its_suggested_fix_runs() {
    let stage = ProviderFixture::new().await;
    let run = stage.alternating_rotation();
    stage.sql("postgres", "CREATE DATABASE shop").await;
    let setup = "DROP ROLE app; CREATE ROLE reports; CREATE TABLE rates (id int, rate int); \
        GRANT CREATE ON SCHEMA public TO orders";
    stage.sql("shop", setup).await;
    let first = stage.publish_version(&run, None, 1).await;
    let found = stage.check(&run, Some(&first)).await;
    assert!(
        matches!(&found[..], [only] if only.severity == IssueSeverity::Notice && only.message.contains("migration")),
        "{found:#?}"
    );

    stage.run_as(&first, "CREATE TABLE invoices (id serial)").await;
    let fix = stage
        .assert_blocked(&run, &first, "`app_b` cannot use what `app_a` owns: public.invoices")
        .await
        .fix
        .unwrap();
    assert!(fix.starts_with("REASSIGN OWNED BY \"app_a\" TO \"orders\""), "{fix}");
    stage.sql("shop", &fix).await;
    assert_eq!(stage.check(&run, Some(&first)).await, []);

    stage.sql("shop", "ALTER ROLE app_a RESET role; ALTER ROLE app_b RESET role").await;
    for (change, reason) in [
        ("GRANT SELECT (id), DELETE ON rates TO app_a", "what is granted to `app_a`: public.rates"),
        ("CREATE POLICY own ON rates TO app_a USING (true)", "what is granted to `app_a`: public.rates"),
        ("GRANT reports TO app_a", "member of `reports`"),
        ("ALTER ROLE app_b NOINHERIT", "inherits the privileges"),
        ("ALTER ROLE app_a BYPASSRLS", "BYPASSRLS"),
        ("ALTER ROLE app_b CONNECTION LIMIT 3", "connection limit"),
        ("ALTER ROLE app_a IN DATABASE shop SET search_path = \"My Shop\", public", "search_path"),
        ("ALTER ROLE app_b SET default_transaction_read_only = on", "default_transaction_read_only"),
        (
            "REVOKE CONNECT ON DATABASE shop FROM PUBLIC; GRANT CONNECT ON DATABASE shop TO app_a",
            "may connect",
        ),
        ("CREATE TABLE hidden (); GRANT SELECT ON hidden TO app_a", "cannot use 1 tables"),
    ] {
        stage.sql("shop", change).await;
        stage.sql("shop", &stage.assert_blocked(&run, &first, reason).await.fix.unwrap()).await;
    }
    stage.sql("shop", &stage.assert_blocked(&run, &first, "public.hidden").await.fix.unwrap()).await;
    for (grant, reason, revoke) in [
        ("ALTER ROLE app_b CREATEDB", "CREATEDB", "ALTER ROLE app_b NOCREATEDB"),
        ("GRANT INSERT ON rates TO app_b", "public.rates", "REVOKE INSERT ON rates FROM app_b"),
    ] {
        stage.sql("shop", grant).await;
        let issue = stage.assert_blocked(&run, &first, "`app_b` may do more than `app_a`").await;
        assert!(issue.message.contains(reason) && issue.fix.is_none(), "{issue:?}");
        stage.sql("shop", revoke).await;
    }
    stage.publish_version(&run, Some(&first), 2).await;
}

#[tokio::test]
async fn policies_and_user_mappings_that_depend_on_the_name_block_a_rotation() {
    let stage = ProviderFixture::new().await;
    let run = stage.alternating_rotation();
    stage.sql("postgres", "CREATE DATABASE shop").await;
    let setup = "DROP ROLE app; CREATE TABLE notes (author name); GRANT SELECT ON notes TO orders; \
        ALTER TABLE notes ENABLE ROW LEVEL SECURITY; CREATE POLICY own ON notes USING (author = session_user); \
        CREATE FOREIGN DATA WRAPPER files; CREATE SERVER archive FOREIGN DATA WRAPPER files";
    stage.sql("shop", setup).await;
    let first = stage.publish_version(&run, None, 1).await;
    let _session = stage.postgres.client("app_a", first.login.password(), "shop").await.unwrap();
    stage.assert_blocked(&run, &first, "policy own on public.notes. That reads `session_user`").await;

    let through_function = "CREATE FUNCTION who() RETURNS text LANGUAGE sql AS 'SELECT session_user::text'; \
        CREATE FUNCTION me() RETURNS text LANGUAGE sql AS 'SELECT who()'; \
        ALTER POLICY own ON notes USING (author = lower(me()))";
    stage.sql("shop", through_function).await;
    stage.assert_blocked(&run, &first, "policy own on public.notes. That reads `session_user`").await;

    stage.sql("shop", "ALTER POLICY own ON notes USING (author = current_user)").await;
    stage.assert_blocked(&run, &first, "policy own on public.notes. That reads `current_user`").await;
    stage.sql("shop", "ALTER POLICY own ON notes USING (session_user = 'etl' OR author = 'shop')").await;
    stage.sql("shop", "CREATE USER MAPPING FOR app_a SERVER archive").await;
    stage.assert_blocked(&run, &first, "`app_b` lacks the user mapping that `app_a` has").await;
    stage.sql("shop", "CREATE USER MAPPING FOR app_b SERVER archive").await;
    stage.publish_version(&run, Some(&first), 2).await;
}

#[tokio::test]
async fn the_subscription_of_a_retired_user_keeps_running() {
    let mut stage = ProviderFixture::new().await;
    stage.sql("postgres", "ALTER SYSTEM SET wal_level = logical").await;
    stage.postgres.stop().await;
    stage.postgres.start_existing().await;
    let run = stage.alternating_rotation();
    let first = stage.publish_version(&run, None, 1).await;
    let table = "CREATE TABLE prices (id int PRIMARY KEY); ALTER TABLE prices OWNER TO orders";
    for database in ["source", "shop"] {
        stage.sql("postgres", &format!("CREATE DATABASE {database}")).await;
        stage.sql(database, table).await;
    }
    stage.sql("source", "CREATE PUBLICATION prices FOR TABLE prices").await;
    stage.sql("source", "SELECT pg_create_logical_replication_slot('prices', 'pgoutput')").await;
    let postgres = &stage.postgres;
    // Before PostgreSQL 16, only a superuser can become the owner.
    let subscribe = format!(
        "CREATE SUBSCRIPTION prices CONNECTION 'host={} port={} dbname=source user={} password={}' PUBLICATION prices \
            WITH (create_slot = false, copy_data = false, enabled = false); \
        ALTER ROLE app_a SUPERUSER; ALTER SUBSCRIPTION prices OWNER TO app_a; ALTER ROLE app_a NOSUPERUSER",
        postgres.host(),
        postgres.port(),
        postgres.superuser(),
        postgres.password()
    );
    stage.sql("shop", &subscribe).await;

    let second = stage.publish_version(&run, Some(&first), 2).await;
    let retirement =
        RotationContext { retiring: vec![first.clone()], survivor: Some(second.clone()), ..run.clone() };
    for step in [Step::Retire, Step::Sever, Step::ProveRefused] {
        expect_success(&stage.perform(step, &retirement).await);
    }
    assert!(postgres.try_login("app_a", first.login.password()).await.is_err());
    assert_rules_without_a_password_limit_the_proof(&stage, &retirement).await;
    stage.sql("shop", "ALTER SUBSCRIPTION prices ENABLE").await;
    stage.sql("source", "INSERT INTO prices VALUES (1)").await;
    let shop = postgres.client("app_b", second.login.password(), "shop").await.unwrap();
    eventually("the row to arrive", WITHIN, async || {
        shop.query("TABLE prices", &[]).await.unwrap().len() == 1
    })
    .await;
    let third = stage.publish_version(&run, Some(&second), 3).await;
    stage.run_as(&third, "TABLE prices").await;
}

async fn assert_rules_without_a_password_limit_the_proof(
    stage: &ProviderFixture,
    retirement: &RotationContext,
) {
    let prove = async || expect_success(&stage.perform(Step::ProveRefused, retirement).await).to_owned();
    let claim = "refused except at logins without a password";
    let unread = prove().await;
    assert!(unread.contains(claim) && unread.contains("pg_hba_file_rules"), "{unread}");
    let grant = "GRANT SELECT ON pg_hba_file_rules TO revolve; GRANT EXECUTE ON FUNCTION pg_hba_file_rules TO revolve";
    stage.sql("postgres", grant).await;
    let undated = prove().await;
    assert!(undated.contains(claim) && undated.contains("pg_stat_file"), "{undated}");
    let grant =
        "GRANT pg_read_all_settings TO revolve; GRANT EXECUTE ON FUNCTION pg_stat_file(text) TO revolve";
    stage.sql("postgres", grant).await;
    let file = std::fs::File::open(stage.postgres.folder().join("data/pg_hba.conf")).unwrap();
    file.set_modified(std::time::SystemTime::now() + WITHIN).unwrap();
    let unloaded = prove().await;
    assert!(unloaded.contains(claim) && unloaded.contains("has not loaded"), "{unloaded}");
    stage.prepend_hba_rule("host template1 app 127.0.0.1/32 trust").await;
    let proven = prove().await;
    assert!(!proven.contains("except"), "{proven}");
    stage.prepend_hba_rule("host template1 +orders 127.0.0.1/32 trust").await;
    assert!(stage.postgres.client("app_a", "any password", "template1").await.is_ok());
    let admitted = prove().await;
    assert!(admitted.contains(claim) && admitted.contains("line 1 (trust)"), "{admitted}");
}

#[tokio::test]
async fn user_rejected_by_pg_hba_for_a_used_database_is_not_installed() {
    let mut stage = ProviderFixture::new().await;
    let run = stage.alternating_rotation();
    stage.sql("postgres", "CREATE DATABASE shop").await;
    let first = stage.publish_version(&run, None, 1).await;
    let _session = stage.postgres.client("app_a", first.login.password(), "shop").await.unwrap();
    stage
        .prepend_hba_rule("host shop app_a 127.0.0.1/32 scram-sha-256\nhost shop +orders 127.0.0.1/32 reject")
        .await;
    stage
        .assert_blocked(&run, &first, "to the database `shop` from Revolve's address, and not `app_b`")
        .await;

    // Both users are admitted from Revolve's address, but not from the addresses of other applications.
    stage
        .prepend_hba_rule(
            "host shop +orders 127.0.0.1/32 scram-sha-256\nhost shop app_a 192.0.2.0/24 scram-sha-256",
        )
        .await;
    stage.sql("postgres", "GRANT SELECT ON pg_hba_file_rules TO revolve; GRANT EXECUTE ON FUNCTION pg_hba_file_rules TO revolve").await;
    let found = stage.check(&run, Some(&first)).await;
    assert!(
        matches!(&found[..], [only] if only.severity == IssueSeverity::Notice && only.message.contains("from 192.0.2.0")),
        "{found:#?}"
    );

    // The application connects without TLS, and Revolve with it.
    let certificate = stage.enable_tls("127.0.0.1").await;
    stage.set_param("ca_file", certificate.display());
    stage.prepend_hba_rule("hostnossl shop app_b 127.0.0.0/8 reject").await;
    stage.assert_blocked(&run, &first, "from 127.0.0.1, and not `app_b`").await;
}

async fn check_suggested_sql_creates_second_owner(postgres: Postgres) {
    let (stage, run, first) = ProviderFixture::with_owner(postgres).await;
    let missing = stage.assert_blocked(&run, &first, "manage_second_user: true").await;
    stage.sql("postgres", &missing.fix.unwrap()).await;
    stage.migrate_across_rotations(&run, first).await;
}

async fn check_revolve_creates_and_repairs_second_owner(postgres: Postgres) {
    let (mut stage, run, first) = ProviderFixture::with_owner(postgres).await;
    stage.set_param("manage_second_user", true);
    let mut found = stage.check(&run, Some(&first)).await;
    found.retain(|it| !it.message.contains("`shop` could not be checked"));
    assert!(
        matches!(&found[..], [only] if only.severity == IssueSeverity::Notice && only.message.contains("CREATE ROLE")),
        "{found:#?}"
    );
    assert!(!stage.postgres.roles().await.contains(&"owner_b".to_owned()), "a check changes nothing");
    stage.migrate_across_rotations(&run, first).await;

    let single =
        RotationContext { strategy: Strategy::SingleUser { username: "owner".into() }, ..run.clone() };
    let first = stage.publish_version(&single, None, 4).await;
    let drift = "ALTER ROLE owner_b RESET role; ALTER ROLE owner SET work_mem = '7MB'; ALTER ROLE owner SET log_statement = none";
    stage.sql("postgres", drift).await;
    // Only a superuser may change that setting.
    stage.sql("postgres", &stage.assert_blocked(&run, &first, "log_statement").await.fix.unwrap()).await;
    let second = stage.publish_version(&run, Some(&first), 5).await;
    stage.run_as(&second, &format!("{MIGRATE}; SELECT 1 / (current_setting('work_mem') = '7MB')::int")).await;

    // The user that is currently in use is never changed.
    stage.sql("postgres", "ALTER ROLE owner SET work_mem = '5MB'").await;
    stage.publish_version(&run, Some(&second), 6).await;
    stage.run_as(&second, "SELECT 1 / (current_setting('work_mem') = '7MB')::int").await;
}

#[tokio::test]
async fn suggested_sql_turns_a_single_owner_into_two_users() {
    check_suggested_sql_creates_second_owner(Postgres::start().await).await;
}

#[tokio::test]
async fn a_managed_second_user_is_created_and_repaired() {
    check_revolve_creates_and_repairs_second_owner(Postgres::start().await).await;
}

#[tokio::test]
async fn a_new_login_that_someone_has_ended_is_not_put_back_and_the_old_one_stays() {
    let (mut stage, run, first) = ProviderFixture::with_owner(Postgres::start().await).await;
    stage.set_param("manage_second_user", true);
    let second = stage.publish_version(&run, Some(&first), 2).await;
    let (current, survivor) = (Some(second.clone()), Some(second.clone()));
    let mut retirement = RotationContext { retiring: vec![first.clone()], current, survivor, ..run.clone() };
    retirement.proof.survivor_doubt = Some(SurvivorDoubt::Untested);
    for change in ["ALTER ROLE owner_b PASSWORD 'by-hand'", "ALTER ROLE owner_b NOLOGIN", "DROP ROLE owner_b"]
    {
        stage.sql("postgres", change).await;
        for step in [Step::Watch, Step::Retire] {
            let outcome = stage.perform(step, &retirement).await;
            assert!(stage.postgres.try_login("owner_b", second.login.password()).await.is_err(), "{change}");
            assert!(outcome.to_string().contains("revolve revoke"), "{change}: {outcome}");
        }
        stage.run_as(&first, "SELECT 1").await;
    }

    let third = stage.publish_version(&run, Some(&first), 3).await;
    (retirement.current, retirement.survivor) = (Some(third.clone()), Some(third.clone()));
    expect_success(&stage.perform(Step::Retire, &retirement).await);
    stage.run_as(&third, MIGRATE).await;
    assert!(stage.postgres.try_login("owner", first.login.password()).await.is_err());
}

#[tokio::test]
async fn the_old_user_stays_while_it_has_a_right_that_the_new_one_lacks() {
    let (mut stage, run, first) = ProviderFixture::with_owner(Postgres::start().await).await;
    stage.set_param("manage_second_user", true);
    let second = stage.publish_version(&run, Some(&first), 2).await;
    let mut retirement = RotationContext { retiring: vec![first.clone()], survivor: Some(second), ..run };
    retirement.proof.must_match_old_version = true;
    stage.sql("postgres", "ALTER ROLE owner REPLICATION").await;
    let outcome = stage.perform(Step::Retire, &retirement).await;
    assert!(outcome.to_string().contains("`owner` has REPLICATION"), "{outcome}");
    stage.run_as(&first, "SELECT 1").await;

    stage.sql("postgres", "ALTER ROLE owner NOREPLICATION; ALTER ROLE owner_b CONNECTION LIMIT 5").await;
    let outcome = stage.perform(Step::Retire, &retirement).await;
    assert!(outcome.to_string().contains("lower connection limit"), "{outcome}");

    // A right that only the new user has takes no application down.
    stage.sql("postgres", "ALTER ROLE owner_b CONNECTION LIMIT -1; GRANT pg_monitor TO owner_b").await;
    expect_success(&stage.perform(Step::Retire, &retirement).await);
}

#[tokio::test]
async fn the_old_user_stays_while_its_worker_is_too_old_to_compare_rights() {
    struct OlderWorker;

    #[async_trait::async_trait]
    impl Relay for OlderWorker {
        async fn call(&self, _: &NetworkName, call: Payload, _: bool) -> Result<Payload, Fault> {
            let call = String::from_utf8(call.into()).unwrap().replace("LostRights", "Unknown");
            Ok(handle_call(&call.into_bytes().into(), &RealTools::default()).await)
        }
    }

    let stage = ProviderFixture::new().await;
    let run = stage.alternating_rotation();
    let first = stage.publish_version(&run, None, 1).await;
    let second = stage.publish_version(&run, Some(&first), 2).await;
    let mut retirement = RotationContext { retiring: vec![first.clone()], survivor: Some(second), ..run };
    retirement.proof.must_match_old_version = true;
    let mut task = stage.task(Step::Retire, StepSubject::Rotation(retirement));
    task.target.network = Some("dmz".parse().unwrap());
    let tools = RemoteTools { local: Arc::new(RealTools::default()), relay: Arc::new(OlderWorker) };
    let outcome = workers::perform_step(task, Arc::new(tools), STEP_TIMEOUT).await;
    assert!(outcome.to_string().contains("run the same version as the nodes"), "{outcome}");
    assert!(stage.postgres.try_login(&first.login.principal, first.login.password()).await.is_ok());
}

mod suite_topologies {
    use super::*;

    #[tokio::test]
    async fn a_second_owner_is_created_at_every_supported_version() {
        for version in other_postgres() {
            check_suggested_sql_creates_second_owner(Postgres::start_version(&version).await).await;
            check_revolve_creates_and_repairs_second_owner(Postgres::start_version(&version).await).await;
        }
    }
}
