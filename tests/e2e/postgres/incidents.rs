//! What people do in an incident at PostgreSQL.

use harness::{Postgres, stage::SingleNode};

use crate::{
    adoption::{Adopter, OLD_PASSWORD},
    incidents::{self, Database, Incident},
};

#[tokio::test(flavor = "multi_thread")]
async fn a_grant_leaves_no_way_in_and_no_outage_or_else_a_finding() {
    let mut server = Postgres::start().await;
    let admin = server.admin().await;
    for statements in [
        &format!(
            "CREATE ROLE app LOGIN PASSWORD '{OLD_PASSWORD}'; CREATE ROLE repair IN ROLE app; CREATE ROLE clerk LOGIN; \
             CREATE ROLE reports ADMIN repair"
        ),
        "CREATE DATABASE shop OWNER app",
        "CREATE DATABASE closed",
        "ALTER SYSTEM SET max_prepared_transactions = 4",
    ] {
        admin.batch_execute(statements).await.unwrap();
    }
    server.stop().await;
    server.start_existing().await;
    let application = server.client("app", OLD_PASSWORD, "shop").await.unwrap();
    application.batch_execute("CREATE TABLE orders (id serial PRIMARY KEY, total int)").await.unwrap();
    let (adopter, url) =
        (Adopter::start(server.password()).await, format!("postgres://app@{}/shop", server.address()));
    let allow_granting = "GRANT repair TO revolve WITH ADMIN OPTION";
    incidents::go_through(Database::Postgres(server), &adopter, &url, allow_granting, &list_incidents())
        .await;
}

#[tokio::test]
async fn a_lease_is_compared_like_a_grant_and_an_ordinary_one_raises_nothing() {
    let server = Postgres::start().await;
    let roles = "CREATE ROLE writer; GRANT CREATE ON SCHEMA public TO writer; \
        CREATE ROLE revolve LOGIN CREATEROLE PASSWORD 'administrator' IN ROLE pg_signal_backend, pg_read_all_stats";
    server.admin().await.batch_execute(roles).await.unwrap();
    let adopter = Adopter::start("administrator").await;
    let node = &adopter.node;
    let target = format!(
        "provider: postgres, params: {{host: 127.0.0.1, port: {}, admin_user: revolve}}, adminPassword: {{file: superuser.password}}",
        server.port()
    );
    node.run(&SingleNode::apply("Target", "pg", &target));
    node.run(&SingleNode::apply(
        "Identity",
        "job",
        "owner: team, purpose: test, workload: job, environment: test",
    ));
    node.run(&SingleNode::apply(
        "LeaseTemplate",
        "writer",
        "target: pg, role: writer, maxTtl: 1h, identities: [job]",
    ));
    node.run("revolve token issue job --role workload --identity job --out job.token");
    node.run("revolve token issue ops --role operator --out ops.token");
    let with_block = SingleNode::apply("Target", "pg", &format!("{target}, breakGlassRequiresReview: true"));
    node.assert_refused(&format!("REVOLVE_TOKEN_FILE=ops.token {with_block}"), "`breakGlassRequiresReview`");
    let definer =
        "SET ROLE writer; CREATE FUNCTION back() RETURNS int LANGUAGE sql SECURITY DEFINER AS 'SELECT 1'";
    for (number, statements, leftovers) in [(1, definer, 1), (2, "CREATE TABLE migrated ()", 0)] {
        node.run(&format!("revolve --token-file job.token lease issue --target pg --role writer --task t{number} -o json >lease"));
        let [user, password] = ["username", "password"]
            .map(|field| node.run(&format!("jq -j '[.. | .{field}? // empty][0]' lease")));
        server.client(&user, &password, "postgres").await.unwrap().batch_execute(statements).await.unwrap();
        node.run("revolve --token-file job.token lease end $(grep -om1 'lease-[0-9]*' lease)");
        let ended = "revolve lease get $(grep -om1 'lease-[0-9]*' lease) -o json >ended; jq -e '.state == \"ended\"' ended";
        node.run_until_success(ended).await;
        node.run(&format!("cat ended; jq -e '(.leftovers | length) == {leftovers} and (.changes | length) == 1 - {leftovers}' ended"));
    }
}

#[expect(clippy::too_many_lines, reason = "a table")]
fn list_incidents() -> Vec<Incident> {
    vec![
        Incident {
            name: "read and repair rows",
            statements: "SELECT * FROM orders; UPDATE orders SET total = 2 WHERE id = 1",
            review: &["it owned nothing"],
            ..Incident::default()
        },
        Incident {
            name: "change the own password",
            statements: "ALTER ROLE CURRENT_USER PASSWORD 'chosen'",
            ..Incident::default()
        },
        Incident {
            name: "copy a table for the application",
            statements: "CREATE TABLE saved AS SELECT * FROM orders; GRANT SELECT ON saved TO app",
            application_runs: "SELECT * FROM saved",
            review: &["table public.saved in database `shop` was created"],
            ..Incident::default()
        },
        Incident {
            name: "create a view",
            statements: "CREATE VIEW recent AS SELECT * FROM orders; GRANT SELECT ON recent TO app",
            application_runs: "SELECT * FROM recent",
            review: &["view public.recent"],
            ..Incident::default()
        },
        Incident {
            name: "add an index",
            statements: "CREATE INDEX by_total ON orders (total)",
            review: &["index public.by_total"],
            ..Incident::default()
        },
        Incident {
            name: "add a column as the application",
            statements: "SET ROLE app; ALTER TABLE orders ADD note text",
            application_runs: "SELECT note FROM orders",
            review: &["table public.orders in database `shop` was created or changed"],
            ..Incident::default()
        },
        Incident {
            name: "add a trigger",
            statements: "CREATE FUNCTION stamp() RETURNS trigger LANGUAGE plpgsql AS 'BEGIN RETURN NEW; END'; CREATE TRIGGER stamped BEFORE INSERT ON orders FOR EACH ROW EXECUTE FUNCTION stamp()",
            review: &["function public.stamp()", "trigger stamped"],
            ..Incident::default()
        },
        Incident {
            name: "use a definer function as a default",
            statements: "CREATE FUNCTION code() RETURNS int LANGUAGE sql SECURITY DEFINER AS 'SELECT 7'; ALTER TABLE orders ADD code int DEFAULT code()",
            leftovers: &["function public.code() in database `shop` runs with the privileges of `repair`"],
            ..Incident::default()
        },
        Incident {
            name: "set default privileges",
            statements: "ALTER DEFAULT PRIVILEGES IN SCHEMA public GRANT SELECT ON TABLES TO app",
            review: &["default privileges"],
            ..Incident::default()
        },
        Incident {
            name: "rely on those default privileges",
            statements: "SET ROLE repair; CREATE TABLE later ()",
            application_runs: "SELECT FROM later",
            review: &["table public.later"],
            ..Incident::default()
        },
        Incident {
            name: "change a setting of the application",
            statements: "SET ROLE app; ALTER ROLE app SET work_mem = '8MB'",
            review: &["the settings of `app` were changed: work_mem"],
            ..Incident::default()
        },
        Incident {
            name: "change a setting of the database",
            statements: "ALTER DATABASE shop SET work_mem = '6MB'",
            review: &["the settings of database `shop` were changed: work_mem"],
            ..Incident::default()
        },
        Incident {
            name: "write a policy for the own user behind a view",
            statements: "CREATE TABLE audit (id int); ALTER TABLE audit ENABLE ROW LEVEL SECURITY, FORCE ROW LEVEL SECURITY; \
                CREATE POLICY own ON audit TO CURRENT_USER USING (true); \
                CREATE VIEW audited AS SELECT * FROM audit; GRANT INSERT ON audited TO app",
            application_runs: "INSERT INTO audited VALUES (1)",
            review: &["policy own on table public.audit now applies to `repair`"],
            ..Incident::default()
        },
        Incident {
            name: "disable row security",
            statements: "ALTER TABLE audit DISABLE ROW LEVEL SECURITY",
            review: &["row security of table public.audit in database `shop` is now disabled"],
            ..Incident::default()
        },
        Incident {
            name: "share a table with row security",
            statements: "CREATE TABLE salaries (id int); ALTER TABLE salaries ENABLE ROW LEVEL SECURITY; \
                GRANT SELECT ON salaries TO clerk",
            leftovers: &["`clerk` has new or changed privileges"],
            ..Incident::default()
        },
        Incident {
            name: "write a policy for another login",
            statements: "CREATE POLICY wide ON salaries TO clerk USING (true)",
            leftovers: &["policy wide on table public.salaries"],
            ..Incident::default()
        },
        Incident {
            name: "disable row security for another login",
            statements: "ALTER TABLE salaries DISABLE ROW LEVEL SECURITY",
            leftovers: &["row security of table public.salaries in database `shop` is now disabled"],
            cleanup: &["DROP TABLE salaries"],
            ..Incident::default()
        },
        Incident {
            name: "write a policy for a table that a report reads",
            statements: "CREATE POLICY mine ON orders TO CURRENT_USER USING (true)",
            ends_during_report: true,
            review: &["policy mine on table public.orders now applies to `repair`"],
            ..Incident::default()
        },
        Incident {
            name: "get a policy from a superuser",
            statements: "SELECT 1",
            by_superuser: "CREATE TABLE private (); CREATE POLICY personal ON private TO {user} USING (true)",
            review: &["policy personal on table public.private was dropped"],
            ..Incident::default()
        },
        Incident {
            name: "map the own user to another server",
            statements: "CREATE USER MAPPING FOR CURRENT_USER SERVER billing",
            by_superuser: "CREATE FOREIGN DATA WRAPPER remote; CREATE SERVER billing FOREIGN DATA WRAPPER remote; \
                GRANT USAGE ON FOREIGN SERVER billing TO repair",
            review: &["its user mapping for server billing was dropped"],
            ..Incident::default()
        },
        Incident {
            name: "use such a mapping behind a view",
            statements: "CREATE USER MAPPING FOR CURRENT_USER SERVER billing; CREATE FOREIGN TABLE bills (id int) SERVER billing; \
                CREATE VIEW invoices AS SELECT * FROM bills",
            leftovers: &["CREATE USER MAPPING FOR repair SERVER billing"],
            cleanup: &["DROP OWNED BY {user}; DROP ROLE {user}"],
            ..Incident::default()
        },
        Incident {
            name: "let a colleague read",
            statements: "GRANT SELECT ON orders TO clerk",
            leftovers: &["`clerk` has new or changed privileges in database `shop` on table public.orders"],
            cleanup: &["REVOKE ALL ON orders FROM clerk; GRANT SELECT ON saved TO clerk"],
            ..Incident::default()
        },
        Incident {
            name: "let a role without members read",
            statements: "GRANT SELECT ON orders TO repair_billing",
            by_superuser: "CREATE ROLE repair_billing",
            leftovers: &["`repair_billing` has new or changed privileges in database `shop`"],
            cleanup: &["REVOKE ALL ON orders FROM repair_billing"],
            ..Incident::default()
        },
        Incident {
            name: "open a copy to everyone",
            statements: "CREATE TABLE dump AS SELECT * FROM orders; GRANT SELECT ON dump TO PUBLIC",
            leftovers: &["`PUBLIC` has new or changed privileges in database `shop` on table public.dump"],
            cleanup: &["DROP TABLE dump"],
            ..Incident::default()
        },
        Incident {
            name: "let a colleague read a second table",
            statements: "GRANT SELECT ON orders TO clerk",
            leftovers: &["`clerk` has new or changed privileges in database `shop` on table public.orders"],
            cleanup: &["REVOKE ALL ON orders FROM clerk"],
            ..Incident::default()
        },
        Incident {
            name: "open the schema and the database",
            statements: "GRANT CREATE ON SCHEMA public TO clerk; GRANT CREATE ON DATABASE shop TO clerk",
            leftovers: &[
                "`clerk` has new or changed privileges in database `shop` on database shop, schema public",
            ],
            ..Incident::default()
        },
        Incident {
            name: "have the application disabled",
            statements: "SELECT 1",
            by_superuser: "ALTER ROLE app NOLOGIN",
            disturbs_application: true,
            review: &["the password of `app`, because that login is disabled"],
            cleanup: &["ALTER ROLE app LOGIN"],
            ..Incident::default()
        },
        Incident {
            name: "pass a role on",
            statements: "GRANT reports TO clerk",
            leftovers: &["REVOKE reports FROM clerk"],
            cleanup: &["REVOKE reports FROM clerk"],
            ..Incident::default()
        },
        Incident {
            name: "get a login of their own",
            statements: "SELECT 1",
            by_superuser: "CREATE ROLE spare LOGIN PASSWORD 'spare'",
            leftovers: &["the login `spare` is new"],
            cleanup: &["DROP ROLE spare"],
            ..Incident::default()
        },
        Incident {
            name: "get a privilege from a superuser",
            statements: "CREATE TABLE kept AS SELECT * FROM salaries; GRANT SELECT ON kept TO app",
            by_superuser: "CREATE TABLE salaries (); GRANT SELECT ON salaries TO {user}",
            application_runs: "SELECT FROM kept",
            leftovers: &["DROP OWNED BY {user}` in the database `shop`, and then `DROP ROLE {user}`"],
            cleanup: &["DROP OWNED BY {user}; DROP ROLE {user}", "SELECT FROM kept"],
            ..Incident::default()
        },
        Incident {
            name: "leave a prepared transaction",
            statements: "BEGIN; UPDATE orders SET total = 3 WHERE id = 1; PREPARE TRANSACTION 'fix'",
            leftovers: &["ROLLBACK PREPARED 'fix'"],
            cleanup: &["ROLLBACK PREPARED 'fix'", "DROP ROLE {user}"],
            ..Incident::default()
        },
        Incident {
            name: "leave one after writing a policy",
            statements: "CREATE POLICY pending ON audit TO CURRENT_USER USING (true)",
            by_superuser: "BEGIN; SET LOCAL ROLE {user}; PREPARE TRANSACTION 'blocker'",
            leftovers: &["ALTER POLICY pending ON public.audit TO "],
            cleanup: &["ROLLBACK PREPARED 'blocker'", "DROP OWNED BY {user}; DROP ROLE {user}"],
            ..Incident::default()
        },
        Incident {
            name: "leave one as the application",
            statements: "SET ROLE app; BEGIN; UPDATE orders SET total = 3 WHERE id = 1; PREPARE TRANSACTION 'other'",
            leftovers: &["ROLLBACK PREPARED 'other'"],
            cleanup: &["ROLLBACK PREPARED 'other'"],
            ..Incident::default()
        },
        Incident {
            name: "prepare a change of the own password",
            statements: "BEGIN; ALTER ROLE CURRENT_USER PASSWORD 'chosen'; PREPARE TRANSACTION 'own'",
            ..Incident::default()
        },
        Incident {
            name: "work in a database that Revolve cannot enter",
            statements: "SELECT 1",
            by_superuser: "REVOKE CONNECT ON DATABASE closed FROM PUBLIC; GRANT CREATE ON DATABASE closed TO repair",
            leftovers: &["GRANT CONNECT ON DATABASE \"closed\" TO \"revolve\""],
            cleanup: &["DROP DATABASE closed"],
            ..Incident::default()
        },
        Incident {
            name: "change the password of the application",
            statements: "SET ROLE app; ALTER ROLE CURRENT_USER PASSWORD 'chosen'",
            disturbs_application: true,
            closed_login: "app",
            leftovers: &["the password of `app` was changed. Revolve has therefore revoked"],
            ..Incident::default()
        },
    ]
}
