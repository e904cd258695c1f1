//! What people do in an incident at MariaDB and MySQL.

use harness::MySql;

use crate::{
    adoption::{Adopter, OLD_PASSWORD},
    incidents::{self, Database, Incident},
};

#[tokio::test(flavor = "multi_thread")]
async fn a_grant_leaves_no_way_in_and_no_outage_or_else_a_finding() {
    let incidents = mariadb_incidents().into_iter().chain(mariadb_incidents_with_obstacles());
    go_through(MySql::mariadb(&[]).await, incidents.collect()).await;
}

mod suite_mysql {
    #[tokio::test(flavor = "multi_thread")]
    async fn a_grant_leaves_no_way_in_and_no_outage_or_else_a_finding() {
        super::go_through(harness::MySql::start_mysql(&["--skip-log-bin"]).await, super::mysql_incidents())
            .await;
    }
}

async fn go_through(server: MySql, own_incidents: Vec<Incident>) {
    let setup = format!(
        "CREATE DATABASE shop; CREATE TABLE shop.orders (id INT AUTO_INCREMENT PRIMARY KEY, total INT); \
         CREATE TABLE shop.expects_ten (total INT CHECK (total = 10)); \
         CREATE USER app IDENTIFIED BY '{OLD_PASSWORD}'; GRANT SELECT, INSERT, EXECUTE ON shop.* TO app; CREATE USER clerk; \
         CREATE ROLE repair, reports; GRANT ALL ON shop.* TO repair WITH GRANT OPTION; GRANT reports TO repair WITH ADMIN OPTION; \
         CREATE DATABASE other; CREATE TABLE other.log (id INT); GRANT INSERT ON other.* TO repair; \
         CREATE TRIGGER other.hidden BEFORE INSERT ON other.log FOR EACH ROW SET NEW.id = 1; \
         CREATE USER root@'%' IDENTIFIED BY 'administrator'; GRANT ALL ON *.* TO root@'%' WITH GRANT OPTION"
    );
    server.run(&setup).await;
    let (adopter, url) =
        (Adopter::start("administrator").await, format!("mysql://app@127.0.0.1:{}/shop", server.port()));
    let incidents = [shared_incidents(), own_incidents].concat();
    let allow_granting = "GRANT repair TO revolve WITH ADMIN OPTION";
    incidents::go_through(Database::MySql(server), &adopter, &url, allow_granting, &incidents).await;
}

#[expect(clippy::too_many_lines, reason = "a table")]
fn shared_incidents() -> Vec<Incident> {
    vec![
        Incident {
            name: "read and repair rows",
            statements: "SELECT * FROM orders; UPDATE orders SET total = 2 WHERE id = 1",
            review: &["no objects defined by it were found"],
            ..Incident::default()
        },
        Incident {
            name: "copy a table",
            statements: "CREATE TABLE saved AS SELECT * FROM orders",
            application_runs: "SELECT * FROM saved",
            review: &["table shop.saved was created"],
            ..Incident::default()
        },
        Incident {
            name: "rename a table",
            statements: "RENAME TABLE saved TO archived",
            application_runs: "SELECT * FROM archived",
            ..Incident::default()
        },
        Incident {
            name: "add a column",
            statements: "ALTER TABLE archived ADD note TEXT, ALGORITHM = COPY",
            application_runs: "SELECT note FROM archived",
            review: &["table shop.archived was created or changed"],
            ..Incident::default()
        },
        Incident { name: "drop a table", statements: "DROP TABLE archived", ..Incident::default() },
        Incident {
            name: "let a colleague read",
            statements: "GRANT SELECT ON shop.orders TO clerk",
            leftovers: &["SHOW GRANTS FOR `clerk`@`%`"],
            cleanup: &["REVOKE SELECT ON shop.orders FROM clerk; GRANT SELECT (id) ON shop.orders TO clerk"],
            ..Incident::default()
        },
        Incident {
            name: "let the application delete",
            statements: "GRANT DELETE ON shop.orders TO app",
            review: &["`app`@`%` has new privileges on shop.orders"],
            ..Incident::default()
        },
        Incident {
            name: "let a colleague read a second column",
            statements: "GRANT SELECT (total) ON shop.orders TO clerk",
            leftovers: &["`clerk`@`%` has new privileges on shop.orders"],
            ..Incident::default()
        },
        Incident {
            name: "get a colleague a global privilege",
            statements: "REVOKE SELECT (total) ON shop.orders FROM clerk",
            by_superuser: "GRANT PROCESS ON *.* TO clerk",
            leftovers: &["`clerk`@`%` has new privileges on *.*"],
            ..Incident::default()
        },
        Incident {
            name: "pass a role on",
            statements: "GRANT reports TO clerk",
            leftovers: &["REVOKE `reports` FROM `clerk`@`%`"],
            cleanup: &["REVOKE reports FROM clerk"],
            ..Incident::default()
        },
        Incident {
            name: "get a login of their own",
            statements: "SELECT 1",
            by_superuser: "CREATE USER spare IDENTIFIED BY 'spare'",
            leftovers: &["DROP USER `spare`@`%`"],
            cleanup: &["DROP USER spare"],
            ..Incident::default()
        },
        Incident {
            name: "get a privilege from a superuser",
            statements: "SELECT count(*) FROM mysql.db",
            by_superuser: "GRANT SELECT ON mysql.db TO {user}",
            review: &["is removed"],
            ..Incident::default()
        },
        Incident {
            name: "get another role",
            statements: "SELECT 1",
            by_superuser: "GRANT reports TO {user}",
            leftovers: &["was also made a member of `reports`"],
            ..Incident::default()
        },
        Incident {
            name: "leave a prepared transaction",
            statements: "XA START 'fix'; UPDATE orders SET total = 3 WHERE id = 1; XA END 'fix'; XA PREPARE 'fix'",
            leftovers: &["a prepared transaction keeps its locks"],
            cleanup: &["XA ROLLBACK 'fix'"],
            ..Incident::default()
        },
    ]
}

fn mariadb_incidents() -> Vec<Incident> {
    vec![
        Incident {
            name: "change the own password",
            statements: "SET PASSWORD = PASSWORD('chosen')",
            ..Incident::default()
        },
        Incident {
            name: "create a view",
            statements: "CREATE VIEW recent AS SELECT * FROM orders",
            application_runs: "SELECT * FROM recent",
            review: &["`repair` is now the definer of view shop.recent"],
            ..Incident::default()
        },
        Incident {
            name: "create a view as the role",
            statements: "CREATE DEFINER = CURRENT_ROLE VIEW totals AS SELECT total FROM orders",
            application_runs: "SELECT * FROM totals",
            review: &["view shop.totals was created"],
            ..Incident::default()
        },
        Incident {
            name: "add a trigger as the role",
            statements: "CREATE DEFINER = CURRENT_ROLE TRIGGER doubled BEFORE INSERT ON orders FOR EACH ROW SET NEW.total = NEW.total * 2",
            review: &["trigger shop.doubled"],
            ..Incident::default()
        },
        Incident {
            name: "add a trigger before it",
            statements: "CREATE TRIGGER raised BEFORE INSERT ON orders FOR EACH ROW PRECEDES doubled SET NEW.total = NEW.total + 4",
            disturbs_application: true,
            application_runs: "INSERT INTO expects_ten SELECT total FROM orders WHERE id = LAST_INSERT_ID()",
            review: &["`repair` is now the definer of trigger shop.raised"],
            ..Incident::default()
        },
        Incident {
            name: "add a trigger with an emoji, and another after it",
            statements: "SET NAMES utf8mb4; CREATE TABLE notes (note VARCHAR(9) CHECK (HEX(note) = 'F09F988021')) CHARSET utf8mb4; \
                CREATE TRIGGER smiled BEFORE INSERT ON notes for each  row SET NEW.note = '😀'; \
                CREATE TRIGGER stressed BEFORE INSERT ON notes FOR EACH ROW SET NEW.note = CONCAT(NEW.note, '!')",
            application_runs: "INSERT INTO notes VALUES ('')",
            review: &["trigger shop.smiled"],
            ..Incident::default()
        },
    ]
}

/// Incidents that leave something behind, or that end while the objects are in use.
fn mariadb_incidents_with_obstacles() -> Vec<Incident> {
    vec![
        Incident {
            name: "create a function in another mode",
            statements: "SET sql_mode = 'ANSI_QUOTES'; CREATE FUNCTION counted() RETURNS INT READS SQL DATA RETURN (SELECT count(*) FROM \"orders\")",
            application_runs: "SELECT counted()",
            leftovers: &["DROP FUNCTION `shop`.`counted`"],
            ..Incident::default()
        },
        Incident {
            name: "schedule an event",
            statements: "CREATE EVENT tidy ON SCHEDULE EVERY 1 DAY DO DELETE FROM orders WHERE total < 0",
            review: &["`repair` is now the definer of event shop.tidy"],
            leftovers: &["DROP EVENT `shop`.`tidy`"],
            ..Incident::default()
        },
        Incident {
            name: "add a trigger to a table that a report reads",
            statements: "CREATE TRIGGER if not exists noted BEFORE DELETE ON orders FOR EACH ROW SET @deleted = OLD.id",
            ends_during_report: true,
            review: &["`repair` is now the definer of trigger shop.noted"],
            ..Incident::default()
        },
        Incident {
            name: "leave stale views beside a trigger",
            statements: "CREATE TABLE tmp (id INT); CREATE VIEW draft AS SELECT * FROM tmp; CREATE VIEW scratch AS SELECT * FROM tmp; \
                DROP TABLE tmp; CREATE TRIGGER kept BEFORE INSERT ON orders FOR EACH ROW SET NEW.total = NEW.total",
            disturbs_application: true,
            leftovers: &["view shop.draft, view shop.scratch"],
            cleanup: &["DROP VIEW draft, scratch; DROP USER {user}"],
            ..Incident::default()
        },
    ]
}

fn mysql_incidents() -> Vec<Incident> {
    vec![
        Incident {
            name: "change the own password",
            statements: "SET PASSWORD = 'chosen'",
            ..Incident::default()
        },
        Incident {
            name: "create a view",
            statements: "CREATE VIEW recent AS SELECT * FROM orders",
            application_runs: "SELECT * FROM recent",
            leftovers: &[
                "view shop.recent would stop working without it. Recreate or drop them, and then run: DROP USER `{user}`",
            ],
            cleanup: &["DROP VIEW recent; DROP USER {user}"],
            ..Incident::default()
        },
        Incident {
            name: "add a trigger",
            statements: "CREATE TRIGGER doubled BEFORE INSERT ON orders FOR EACH ROW SET NEW.total = NEW.total * 2",
            leftovers: &[
                "trigger shop.doubled would stop working without it. Recreate or drop them, and then run: DROP USER `{user}`",
            ],
            ..Incident::default()
        },
        Incident {
            name: "create a function",
            statements: "CREATE FUNCTION counted() RETURNS INT READS SQL DATA RETURN (SELECT count(*) FROM orders)",
            application_runs: "SELECT counted()",
            leftovers: &[
                "function shop.counted would stop working without it. Recreate or drop them, and then run: DROP USER `{user}`",
            ],
            ..Incident::default()
        },
        Incident {
            name: "schedule an event",
            statements: "CREATE EVENT tidy ON SCHEDULE EVERY 1 DAY DO DELETE FROM orders WHERE total < 0",
            leftovers: &[
                "event shop.tidy would stop working without it. Recreate or drop them, and then run: DROP USER `{user}`",
            ],
            ..Incident::default()
        },
    ]
}
