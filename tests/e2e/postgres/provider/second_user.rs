//! The second of two alternating users must give the application what the first does, and the SQL in each message makes it so.

use harness::{Postgres, surroundings::other_postgres};
use model::{
    process::attempt::{FailureClass, Step},
    resource::credential::Strategy,
};
use provider_sdk::{IssueSeverity, PreflightIssue};
use workers::task::{OpenedVersion, RotationContext};

use super::stage::{Stage, class, note};

/// What an application does that owns its schema.
const MIGRATE: &str = "ALTER TABLE invoices ADD COLUMN extra int; ALTER TABLE invoices DROP COLUMN extra; \
    INSERT INTO invoices DEFAULT VALUES";

impl Stage {
    async fn sql(&self, database: &str, statements: &str) {
        let client =
            self.postgres.client(self.postgres.superuser(), self.postgres.password(), database).await;
        let done = client.unwrap().batch_execute(statements).await;
        done.unwrap_or_else(|error| panic!("{statements}: {error:?}"));
    }

    async fn run_as(&self, held: &OpenedVersion, statements: &str) {
        let client = self.postgres.client(&held.login.principal, held.login.password(), "shop").await;
        let done = client.unwrap().batch_execute(statements).await;
        done.unwrap_or_else(|error| panic!("{}: {statements}: {error:?}", held.login.principal));
    }

    /// Asserts that the check and the next install stop for the same reason, and returns it.
    async fn blocked(&self, run: &RotationContext, current: &OpenedVersion, reason: &str) -> PreflightIssue {
        let found = self.check(run, Some(current)).await;
        let blocking =
            found.iter().find(|it| it.severity > IssueSeverity::Notice && it.message.contains(reason));
        let blocking = blocking.unwrap_or_else(|| panic!("no `{reason}` in {found:#?}")).clone();
        let candidate = Some(self.prepared(run, Some(current), 9).await);
        let install = RotationContext { candidate, current: Some(current.clone()), ..run.clone() };
        let outcome = self.perform(Step::Install, &install).await;
        assert_eq!(class(&outcome), FailureClass::RejectedByTarget, "{outcome}");
        assert!(outcome.to_string().contains(reason), "{outcome}");
        blocking
    }

    /// A single role `owner` with its own database and tables, and its rotation once `owner_b` is added.
    async fn with_owner(postgres: Postgres) -> (Self, RotationContext, OpenedVersion) {
        let mut stage = Self::at(postgres).await;
        stage.sql("postgres", "CREATE ROLE owner LOGIN CREATEDB CONNECTION LIMIT 20 IN ROLE orders").await;
        stage.sql("postgres", "CREATE DATABASE shop OWNER owner").await;
        let setup = "REVOKE CONNECT ON DATABASE shop FROM PUBLIC; ALTER ROLE owner SET work_mem = '9MB'; \
            ALTER ROLE owner IN DATABASE shop SET search_path = \"$user\", public; \
            DO $$ BEGIN IF current_setting('server_version_num')::int >= 160000 THEN \
                GRANT owner TO revolve WITH ADMIN OPTION; END IF; END $$";
        stage.sql("postgres", setup).await;
        stage.declare("consumer_database", "shop");
        let single =
            RotationContext { strategy: Strategy::SingleUser { username: "owner".into() }, ..stage.single() };
        let first = stage.introduced(&single, None, 1).await;
        stage.run_as(&first, "CREATE SCHEMA owner; CREATE TABLE invoices (id serial)").await;
        let strategy = Strategy::AlternatingUsers { usernames: ["owner".into(), "owner_b".into()] };
        (stage, RotationContext { strategy, ..single }, first)
    }

    /// Rotates to the second user and back, with migrations in between.
    async fn migrate_across_rotations(&self, run: &RotationContext, first: OpenedVersion) {
        let second = self.introduced(run, Some(&first), 2).await;
        let ending = RotationContext { retiring: vec![first], survivor: Some(second.clone()), ..run.clone() };
        for step in [Step::Retire, Step::Sever, Step::ProveRefused] {
            note(&self.perform(step, &ending).await);
        }
        self.run_as(&second, &format!("{MIGRATE}; CREATE TABLE later ()")).await;
        assert_eq!(self.check(run, Some(&second)).await, []);
        let third = self.introduced(run, Some(&second), 3).await;
        self.run_as(&third, &format!("{MIGRATE}; DROP TABLE later")).await;
    }
}

#[tokio::test]
async fn each_loss_blocks_the_rotation_and_its_statement_fixes_it() {
    let stage = Stage::new().await;
    let run = stage.alternating();
    stage.sql("postgres", "CREATE DATABASE shop").await;
    let setup = "DROP ROLE app; CREATE ROLE reports; CREATE TABLE rates (id int, rate int); \
        GRANT CREATE ON SCHEMA public TO orders";
    stage.sql("shop", setup).await;
    let first = stage.introduced(&run, None, 1).await;
    let found = stage.check(&run, Some(&first)).await;
    assert!(
        matches!(&found[..], [only] if only.severity == IssueSeverity::Notice && only.message.contains("migration")),
        "{found:#?}"
    );

    stage.run_as(&first, "CREATE TABLE invoices (id serial)").await;
    let fix = stage
        .blocked(&run, &first, "`app_b` cannot use what `app_a` owns: public.invoices")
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
        stage.sql("shop", &stage.blocked(&run, &first, reason).await.fix.unwrap()).await;
    }
    stage.sql("shop", &stage.blocked(&run, &first, "public.hidden").await.fix.unwrap()).await;
    // What only the next user has is not lost now.
    stage.sql("shop", "ALTER ROLE app_b CREATEDB").await;
    let second = stage.introduced(&run, Some(&first), 2).await;
    stage.run_as(&second, &format!("{MIGRATE}; SELECT id FROM rates; TABLE hidden")).await;
    stage.blocked(&run, &second, "CREATEDB").await;
}

#[tokio::test]
async fn a_user_that_pg_hba_keeps_out_of_a_database_in_use_is_not_installed() {
    let mut stage = Stage::new().await;
    let run = stage.alternating();
    stage.sql("postgres", "CREATE DATABASE shop").await;
    let first = stage.introduced(&run, None, 1).await;
    let _session = stage.postgres.client("app_a", first.login.password(), "shop").await.unwrap();
    stage.rule("host shop app_a 127.0.0.1/32 scram-sha-256\nhost shop +orders 127.0.0.1/32 reject").await;
    stage.blocked(&run, &first, "to the database `shop` from Revolve's address, and not `app_b`").await;

    // Revolve's address is admitted for both, and that of other applications is not.
    stage
        .rule("host shop +orders 127.0.0.1/32 scram-sha-256\nhost shop app_a 192.0.2.0/24 scram-sha-256")
        .await;
    stage.sql("postgres", "GRANT SELECT ON pg_hba_file_rules TO revolve; GRANT EXECUTE ON FUNCTION pg_hba_file_rules TO revolve").await;
    let found = stage.check(&run, Some(&first)).await;
    assert!(
        matches!(&found[..], [only] if only.severity == IssueSeverity::Notice && only.message.contains("from 192.0.2.0")),
        "{found:#?}"
    );

    // The application connects without TLS, and Revolve with it.
    let certificate = stage.speak_tls("127.0.0.1").await;
    stage.declare("ca_file", certificate.display());
    stage.rule("hostnossl shop app_b 127.0.0.0/8 reject").await;
    stage.blocked(&run, &first, "from 127.0.0.1, and not `app_b`").await;
}

async fn the_named_sql_creates_a_second_owner(postgres: Postgres) {
    let (stage, run, first) = Stage::with_owner(postgres).await;
    let missing = stage.blocked(&run, &first, "manage_second_user: true").await;
    stage.sql("postgres", &missing.fix.unwrap()).await;
    stage.migrate_across_rotations(&run, first).await;
}

async fn revolve_creates_and_repairs_a_second_owner(postgres: Postgres) {
    let (mut stage, run, first) = Stage::with_owner(postgres).await;
    stage.declare("manage_second_user", true);
    let found = stage.check(&run, Some(&first)).await;
    assert!(
        matches!(&found[..], [only] if only.severity == IssueSeverity::Notice && only.message.contains("CREATE ROLE")),
        "{found:#?}"
    );
    assert!(!stage.postgres.roles().await.contains(&"owner_b".to_owned()), "a check changes nothing");
    stage.migrate_across_rotations(&run, first).await;

    let single =
        RotationContext { strategy: Strategy::SingleUser { username: "owner".into() }, ..run.clone() };
    let first = stage.introduced(&single, None, 4).await;
    let drift = "ALTER ROLE owner_b RESET role; ALTER ROLE owner SET work_mem = '7MB'; ALTER ROLE owner SET log_statement = none";
    stage.sql("postgres", drift).await;
    // Only a superuser may make that setting.
    stage.sql("postgres", &stage.blocked(&run, &first, "log_statement").await.fix.unwrap()).await;
    let second = stage.introduced(&run, Some(&first), 5).await;
    stage.run_as(&second, &format!("{MIGRATE}; SELECT 1 / (current_setting('work_mem') = '7MB')::int")).await;

    // The user in use is never changed.
    stage.sql("postgres", "ALTER ROLE owner SET work_mem = '5MB'").await;
    stage.introduced(&run, Some(&second), 6).await;
    stage.run_as(&second, "SELECT 1 / (current_setting('work_mem') = '7MB')::int").await;
}

#[tokio::test]
async fn a_single_owner_becomes_two_users_with_the_sql_of_the_message() {
    the_named_sql_creates_a_second_owner(Postgres::start().await).await;
}

#[tokio::test]
async fn a_managed_second_user_is_created_and_repaired() {
    revolve_creates_and_repairs_a_second_owner(Postgres::start().await).await;
}

mod suite_topologies {
    use super::*;

    #[tokio::test]
    async fn a_second_owner_is_created_at_every_supported_version() {
        for version in other_postgres() {
            the_named_sql_creates_a_second_owner(Postgres::start_version(&version).await).await;
            revolve_creates_and_repairs_a_second_owner(Postgres::start_version(&version).await).await;
        }
    }
}
