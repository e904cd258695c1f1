use std::{cell::Cell, collections::BTreeSet, future::ready};

use super::*;
use crate::shorten::{MAX_DEPTH, MAX_TOKENS};

/// Expected results for the tables of [`fuzz::rows`], as `kinds|tables|columns|functions`. `!` marks a written table,
/// and the schema `s` is omitted.
const CASES: [(&str, &str); 50] = [
    ("", "|||"),
    ("BEGIN; SET search_path = z; COMMIT", "session transaction|||"),
    ("SELECT a, count(*) FROM t WHERE b = 1 ORDER BY count", "select|t|t.a t.b|count"),
    ("SELECT count(*) FROM db.s.T", "select|t||count"),
    ("TABLE u", "select|u|u.* u.a u.d|"),
    ("SELECT x.a, y.d FROM t x, u y", "select|t u|t.a u.d|"),
    ("SELECT x.upper FROM (SELECT b FROM t) x", "select|t|t.b|upper"),
    ("SELECT u.to_json FROM u", "select|u|u.* u.a u.d|to_json"),
    ("SELECT to_json(u), (1).upper FROM u", "select|u|u.* u.a u.d|to_json upper"),
    ("SELECT y FROM t o(x, y)", "select|t|t.a t.b|"),
    ("SELECT 1 FROM t JOIN u USING (a)", "select|t u|t.a u.a|"),
    ("SELECT 1 FROM t, (SELECT a FROM u) x", "select|t u|u.a|"),
    ("SELECT a, b FROM twin", "select|twin z.twin|twin.a z.twin.b|"),
    ("SELECT a FROM s.twin", "select|twin|twin.a|"),
    ("SELECT a FROM nowhere, s.none", "select|?.nowhere none|?.nowhere.a none.a|"),
    ("SELECT new FROM t", "select|t|t.new|"),
    (r#"SELECT "*" FROM "a.b"."?""#, r#"select|"a.b"."?"|"a.b"."?"."*"|"#),
    ("WITH t AS (SELECT d FROM u) SELECT * FROM t", "select|u|u.d|"),
    ("WITH t AS (SELECT a FROM t) SELECT * FROM t", "select|t|t.a|"),
    ("WITH RECURSIVE t AS (SELECT a FROM t) SELECT * FROM t", "select|||"),
    ("WITH t AS (SELECT 1) DELETE FROM t", "delete select|t!||"),
    ("SELECT 1 FROM p1", "select|p p1||"),
    ("UPDATE p SET a = 1", "update|p! p1! p2!|p.a p1.a p2.a|"),
    ("DELETE FROM v", "delete|u! v!|u.d|lower"),
    ("SELECT 1 FROM t, u FOR SHARE", "select|t! u!||"),
    ("SELECT 1 FROM t x, u FOR UPDATE OF x", "select|t! u||"),
    ("INSERT INTO u VALUES (1, 2)", "insert|u!|u.* u.a u.d|"),
    ("INSERT INTO t (a) SELECT d FROM u RETURNING b", "insert select|t! u|t.a t.b u.d|"),
    ("INSERT INTO t (a) VALUES (1) ON CONFLICT (a) DO UPDATE SET b = 1", "insert update|t!|t.a t.b|"),
    ("MERGE INTO t USING u ON b = d WHEN MATCHED THEN DELETE", "delete merge|t! u|t.b u.d|"),
    ("COPY t (a) FROM STDIN WHERE b > 1", "copy insert|t!|t.a t.b|"),
    ("COPY u TO STDOUT", "copy select|u|u.* u.a u.d|"),
    ("EXPLAIN ANALYZE DELETE FROM t", "delete explain|t!||"),
    ("PREPARE q AS DELETE FROM t", "delete session|t!||"),
    ("DECLARE c CURSOR FOR SELECT a FROM t; FETCH c; EXECUTE q(f())", "select session|t|t.a|f"),
    ("SELECT d INTO TEMP n FROM u", "ddl select|pg_temp.n! u|pg_temp.n.* u.d|"),
    ("CREATE TABLE n (LIKE u)", "ddl|?.n! u|?.n.* u.* u.a u.d|"),
    ("CREATE TABLE s.n PARTITION OF p DEFAULT", "ddl|n! p! p1! p2!|n.* p.* p.a p1.* p1.a p2.* p2.a|"),
    ("CREATE VIEW s.n AS SELECT a FROM t", "ddl select|n! t!|n.* t.a|"),
    ("ALTER TABLE s.twin RENAME TO n", "ddl|n! twin!|n.* twin.* twin.a|"),
    ("ALTER TABLE u SET SCHEMA z", "ddl|u! z.u!|u.* u.a u.d z.u.*|"),
    ("DROP INDEX t_key", "ddl|t!|t.* t.a t.b t.c|"),
    ("DROP POLICY x ON u; COMMENT ON COLUMN s.twin.a IS ''", "ddl|twin! u!|twin.* twin.a u.* u.a u.d|"),
    ("CREATE TYPE e AS ENUM ('a'); DROP TYPE e; CREATE SCHEMA x", "ddl|||"),
    ("TRUNCATE t CASCADE", "truncate|t! u! v!|t.* t.a t.b t.c u.* u.a u.d v.* v.x|lower"),
    ("GRANT SELECT ON u TO PUBLIC", "grant|u!|u.* u.a u.d|"),
    ("LOCK t; LOCK u IN ACCESS SHARE MODE", "maintenance|t! u||"),
    (
        "SELECT 1, (SELECT a), (SELECT a), 2 FROM t UNION SELECT 1, (SELECT a), 2 FROM u",
        "select|t u|t.a u.a|",
    ),
    ("SELECT set_config('app.user', $1, true)", "select session|||set_config"),
    ("SET client_encoding TO 'UTF8'; SET standard_conforming_strings = on; SET NAMES 'utf8'", "session|||"),
];

/// Opaque statements, each with a part of the expected reason.
const OPAQUE: [(&str, &str); 34] = [
    ("DO $$ $$", "runs code"),
    ("SELECT 1; CALL p()", "runs code"),
    ("CREATE FUNCTION f() RETURNS int RETURN 1", "defines code"),
    ("CREATE RULE r AS ON INSERT TO t DO (DELETE FROM u; DELETE FROM t)", "defines code"),
    ("CREATE OPERATOR + (function = f)", "defines code"),
    ("CREATE EXTENSION dblink", "defines code"),
    ("CREATE SCHEMA x CREATE VIEW v AS TABLE t", "does not know"),
    ("ALTER SCHEMA s RENAME TO x", "does not know"),
    ("ALTER SYSTEM SET a = 1", "does not know"),
    ("DROP SCHEMA s CASCADE", "does not name"),
    ("VACUUM", "does not name"),
    ("GRANT ALL ON ALL TABLES IN SCHEMA s TO PUBLIC", "does not name"),
    ("ALTER ROLE CURRENT_USER PASSWORD 'a'", "roles"),
    ("ALTER FOREIGN TABLE t OPTIONS (SET filename 'a')", "foreign table"),
    ("COPY t TO '/a'", "file"),
    ("COPY (TABLE t) TO PROGRAM 'a'", "program"),
    ("SELECT pg_catalog.query_to_xml('', true, true, '')", "query_to_xml"),
    ("SELECT ('a'::text).pg_read_file", "pg_read_file"),
    ("SELECT x.ts_stat FROM lower('a') x", "ts_stat"),
    ("SELECT lower.ts_stat FROM lower('a')", "ts_stat"),
    ("CREATE TABLE n (a xml DEFAULT table_to_xml('t', true, true, ''))", "table_to_xml"),
    ("TABLE pg_catalog.pg_stats", "other tables"),
    ("TABLE pg_toast.pg_toast_1", "other tables"),
    ("UPDATE pg_catalog.pg_settings SET setting = ''", "settings"),
    ("SET client_encoding TO 'SJIS'", "client_encoding"),
    ("SET NAMES 'SJIS'", "client_encoding"),
    ("SET LOCAL \"Standard_Conforming_Strings\" = off", "standard_conforming_strings"),
    ("SET standard_conforming_strings = 0", "standard_conforming_strings"),
    ("SELECT set_config('Client_Encoding', $1, true)", "client_encoding"),
    ("SELECT set_config('client_' || 'encoding', $1, true)", "plain string"),
    ("SELECT set_config('app.'\n'user', $1, true)", "plain string"),
    ("SELECT set_config($2, $1, true)", "plain string"),
    ("SELECT FROM WHERE", "grammar"),
    ("SELECT 'secret", "does not end"),
];

#[tokio::test]
async fn a_statement_lists_its_kinds_tables_columns_and_functions() {
    let reader = SqlAnalyzer::for_tracked_connections();
    for (text, expected) in CASES {
        let statement = read(&reader, text).await;
        assert_eq!((summary(&statement).as_str(), &statement.opaque), (expected, &None), "{text}");
    }
}

#[tokio::test]
async fn an_opaque_statement_is_not_confused_with_a_similar_cached_one() {
    let reader = SqlAnalyzer::default();
    let harmless = "SET client_encoding TO 'UTF8'; SET standard_conforming_strings = on; SET NAMES 'utf8'";
    for text in harmless.split("; ").chain(["SELECT set_config('app.user', $1, true)"]) {
        assert_eq!(read(&reader, text).await.opaque, None, "{text}");
    }
    for (text, reason) in OPAQUE {
        assert_eq!(reader.cached_analysis(text), None, "{text}");
        let statement = read(&reader, text).await;
        assert!(statement.opaque.as_ref().is_some_and(|it| it.contains(reason)), "{text}: {statement:?}");
        assert!(!statement.text.contains("secret"));
    }
}

#[tokio::test]
async fn statements_that_depend_on_the_connection_are_opaque_unless_it_is_tracked() {
    for text in
        [r"SELECT a LIKE b ESCAPE '\' FROM t", "EXECUTE q", "FETCH c", "SELECT set_config($1, $2, true)"]
    {
        assert!(read(&SqlAnalyzer::default(), text).await.opaque.is_some(), "{text}");
        assert_eq!(read(&SqlAnalyzer::for_tracked_connections(), text).await.opaque, None, "{text}");
    }
}

#[tokio::test]
async fn execute_and_fetch_are_refused_if_a_statement_they_may_run_is_refused() {
    let reader = SqlAnalyzer::for_tracked_connections();
    let no_t = |it: &Arc<AnalyzedStatement>| {
        if it.tables.contains("s.t") {
            Err(Refusal::new(RefusalCause::Forbidden, "no `t`", ""))
        } else {
            Ok(())
        }
    };
    let (execute, other) = (read(&reader, "execute q").await, read(&reader, "SET a = 1").await);
    let (plain, fetch) = (read(&reader, "TABLE t").await, read(&reader, "FETCH c").await);
    for text in ["SELECT 1; prepare q AS TABLE t", "DECLARE c CURSOR FOR TABLE t"] {
        let mut lasting = ResumableStatements::default();
        lasting.track(&plain).unwrap();
        lasting.track(&read(&reader, "PREPARE r AS TABLE u").await).unwrap();
        assert_eq!(lasting.authorize(&execute, [].iter(), no_t), Ok(()));
        assert!(lasting.authorize(&execute, [&plain].into_iter(), no_t).is_err());
        let statement = read(&reader, text).await;
        (0..2_000).try_for_each(|_| lasting.track(&statement)).unwrap();
        assert!(lasting.authorize(&fetch, [].iter(), no_t).unwrap_err().message.ends_with("no `t`"));
        assert_eq!(lasting.authorize(&other, [].iter(), no_t), Ok(()));
    }
}

#[tokio::test]
async fn a_catalog_that_cannot_be_trusted_makes_tables_opaque() {
    let latin =
        fuzz::rows().into_iter().map(|row| row.iter().map(|it| it.replace("UTF8", "LATIN1")).collect());
    for (rows, text) in [(vec![vec!["what".to_owned()]], "TABLE t"), (latin.collect(), "SELECT É FROM t")] {
        let statement = SqlAnalyzer::default()
            .analyze(text, |_| ready(Ok(SqlCatalog::from_rows(rows.clone()))))
            .await
            .unwrap();
        assert!(statement.opaque.is_some(), "{text}");
    }
}

#[tokio::test]
async fn the_whole_catalog_is_loaded_when_it_is_missing_or_old_and_single_names_are_looked_up() {
    let (reader, loads, lookups) = (SqlAnalyzer::default(), Cell::new(0), RefCell::new(Vec::new()));
    let load = |query: CatalogQuery| {
        loads.set(loads.get() + usize::from(query.parameters.is_empty()));
        lookups.borrow_mut().extend(query.parameters.first().cloned());
        ready(Ok(fuzz::catalog()))
    };
    reader.analyze("SELECT 1", load).await.unwrap();
    assert_eq!(loads.get(), 0);
    let first = reader.analyze("SELECT a FROM t WHERE b = 1", load).await.unwrap();
    assert_eq!(&*first.text, "SELECT a FROM t WHERE b = $?");
    assert_eq!(reader.cached_analysis("SELECT a FROM t /* again */ WHERE b = 2.5"), Some(Arc::clone(&first)));
    reader.analyze("TABLE u", load).await.unwrap();
    assert_eq!(loads.get(), 1);
    for text in ["TABLE n", "TABLE n", "SELECT t.n FROM t", "UPDATE t SET n = 1"] {
        assert_eq!(reader.cached_analysis(text), None);
        reader.analyze(text, load).await.unwrap();
    }
    assert_eq!(lookups.take(), [r#"["n"]"#, r#"["n"]"#, r#"["n","t"]"#, r#"["t"]"#]);
    assert_eq!(loads.get(), 1);

    age(&reader, CATALOG_TTL);
    assert_eq!(reader.cached_analysis("SELECT a FROM t WHERE b = 1"), None);
    assert_eq!(reader.analyze("SELECT a FROM t WHERE b = 1", load).await.unwrap().id, first.id);
    assert_eq!(loads.get(), 2);

    age(&reader, CATALOG_TTL);
    let mut rows = fuzz::rows();
    rows.push(vec!["table".into(), r#"{"oid": 9, "schema": "z", "name": "t"}"#.into()]);
    reader.analyze("TABLE u", |_| ready(Ok(SqlCatalog::from_rows(rows.clone())))).await.unwrap();
    assert_eq!(reader.cached_analysis("SELECT a FROM t WHERE b = 1"), None);
    assert!(reader.analyze("SELECT a FROM t WHERE b = 1", load).await.unwrap().tables.contains("z.t"));
}

#[tokio::test]
async fn an_old_catalog_serves_for_a_while_when_no_new_one_can_be_loaded() {
    let (reader, unavailable) = (SqlAnalyzer::default(), Refusal::new(RefusalCause::Unavailable, "away", ""));
    let fail = |_: CatalogQuery| ready(Err(unavailable.clone()));
    assert_eq!(reader.analyze("TABLE t", fail).await, Err(unavailable.clone()));
    read(&reader, "TABLE t").await;
    assert_eq!(reader.analyze("TABLE n", fail).await, Err(unavailable.clone()));
    age(&reader, CATALOG_TTL);
    assert!(reader.analyze("TABLE t", fail).await.is_ok());
    age(&reader, CATALOG_MAX_AGE - CATALOG_TTL);
    assert_eq!(reader.cached_analysis("TABLE t"), None);
    assert_eq!(reader.analyze("TABLE t", fail).await, Err(unavailable.clone()));
}

#[tokio::test]
async fn long_lists_are_read_to_their_end() {
    let rows: String =
        (0..MAX_TOKENS).map(|at| format!("({at}, ${at}, -1, 'a'::text, NULL, now()),")).collect();
    let text = format!(
        "INSERT INTO u (a) VALUES {rows} ((SELECT b FROM t WHERE c IN ({}1))), (1)",
        "1,".repeat(MAX_TOKENS)
    );
    let statement = read(&SqlAnalyzer::default(), &text).await;
    assert_eq!(
        (summary(&statement).as_str(), &statement.opaque),
        ("insert select|t u!|t.b t.c u.a|now", &None)
    );
    assert!(statement.text.len() <= SHORT_TEXT_BYTES + '…'.len_utf8());
    let statement =
        read(&SqlAnalyzer::default(), &format!("{}DELETE FROM t", "SELECT 1;".repeat(MAX_TOKENS))).await;
    assert_eq!((summary(&statement).as_str(), &statement.opaque), ("delete select|t!||", &None));
}

#[tokio::test]
async fn the_deepest_trees_are_read_and_deeper_ones_are_not() {
    let reader = SqlAnalyzer::default();
    let nested = |depth, inside: &str| format!("{}{inside}{}", "SELECT (".repeat(depth), ")".repeat(depth));
    let signs = "- ".repeat(MAX_TOKENS - 3 * MAX_DEPTH - 3);
    let statement = read(&reader, &nested(MAX_DEPTH, &format!("{signs}f"))).await;
    assert_eq!(statement.opaque, None);
    for (text, reason) in [(nested(MAX_DEPTH + 1, "1"), "nested"), ("- ".repeat(MAX_TOKENS + 1), "tokens")] {
        assert!(read(&reader, &text).await.opaque.as_ref().is_some_and(|it| it.contains(reason)), "{reason}");
    }
    let refusal =
        reader.analyze(&" ".repeat(MAX_TEXT_BYTES + 1), |_| ready(Ok(fuzz::catalog()))).await.unwrap_err();
    assert_eq!(refusal.message, "the SQL text is longer than 16 MiB");
}

#[tokio::test]
async fn without_a_catalog_the_same_texts_are_opaque() {
    let reader = SqlAnalyzer::for_tracked_connections();
    for (text, _) in CASES {
        assert_eq!(reader.parse(text).await.unwrap().opaque, None, "{text}");
    }
    let reader = SqlAnalyzer::default();
    for (text, reason) in OPAQUE
        .into_iter()
        .chain([("TABLE pg_stats", "other tables"), ("UPDATE pg_authid SET a = 1", "changes")])
    {
        let statement = reader.parse(text).await.unwrap();
        assert!(statement.opaque.as_ref().is_some_and(|it| it.contains(reason)), "{text}: {statement:?}");
    }
    let shallow = reader.parse("TABLE v").await.unwrap();
    assert_eq!((shallow.depth, reader.cached_analysis("TABLE v")), (SqlDepth::Parsed, None));
    assert_eq!(reader.cached_parse("TABLE v"), Some(shallow));
}

#[tokio::test]
async fn a_text_that_does_not_parse_keeps_no_value() {
    let reader = SqlAnalyzer::for_tracked_connections();
    let long = format!("SELECT 'O'secret {}'s'", "- ".repeat(2 * SHORT_TEXT_BYTES));
    for (text, expected) in [
        ("INSERT INTO t (a, b) VALUES ('O'Brien', 'secret')", "INSERT INTO t (…"),
        ("SELECT 'O'Brien', 'secret', 'D'Arcy' FROM t", "SELECT…"),
        ("SELECT a FROM t WHERE b = 'the dogs' secret', 'cats' toy'", "SELECT a FROM t WHERE b =…"),
        ("UPDATE t SET a = secret' WHERE b = 1", "UPDATE t SET a =…"),
        ("SELECT $$ costs $$ secret secret $$", "SELECT…"),
        ("SELECT $a$ secret", "SELECT…"),
        ("SELECT a /* secret", "SELECT a…"),
        ("SELECT \"secret", "SELECT…"),
        ("SELECT 4111secret", "SELECT…"),
        ("ALTER ROLE r PASSWORD secret", "ALTER ROLE r PASSWORD…"),
        ("COPY t FROM stdin;\nsecret\tsecret\n", "COPY t FROM stdin…"),
        (&long, "SELECT…"),
    ] {
        for statement in [read(&reader, text).await, reader.parse(text).await.unwrap()] {
            assert_eq!(&*statement.text, expected);
            assert!(statement.opaque.as_ref().is_some_and(|it| !it.contains("secret")), "{statement:?}");
        }
        // This is what is recorded when the server reports the syntax error.
        assert_eq!(&*truncate_before_first_value(&reader.strip_only(text).text), expected);
    }
}

#[test]
fn a_text_that_is_only_stripped_keeps_no_value_whatever_the_connections_settings() {
    let text = |text: &str| Arc::clone(&SqlAnalyzer::for_tracked_connections().strip_only(text).text);
    assert_eq!(&*text("SELECT a FROM t WHERE b IN (1, 'x') -- c"), "SELECT a FROM t WHERE b IN ($?, '?')");
    assert_eq!(&*text(r"SELECT 'O\'Brien', 'secret', 'D\'Arcy'"), "SELECT…");
    assert_eq!(text(&"SELECT 1;".repeat(SHORT_TEXT_BYTES)).len(), SHORT_TEXT_BYTES + ELLIPSIS.len_utf8());
}

#[test]
fn arbitrary_text_does_not_panic() {
    let seeds =
        CASES.iter().chain(&OPAQUE).chain(&strip::tests::CASES).map(|(text, _)| text.as_bytes().to_vec());
    fuzzing::survives(fuzzing::INPUTS, seeds.collect(), fuzz::sql);
}

async fn read(reader: &SqlAnalyzer, text: &str) -> Arc<AnalyzedStatement> {
    reader.analyze(text, |_| ready(Ok(fuzz::catalog()))).await.unwrap()
}

fn age(reader: &SqlAnalyzer, by: Duration) {
    let mut state = reader.state_mut();
    let loaded = state.loaded.as_mut().unwrap();
    (loaded.requested_at, loaded.refresh_at) = (loaded.requested_at - by, loaded.refresh_at - by);
}

fn summary(statement: &AnalyzedStatement) -> String {
    let list = |names: &mut dyn Iterator<Item = String>| {
        let names: BTreeSet<_> = names.map(|it| it.strip_prefix("s.").unwrap_or(&it).to_owned()).collect();
        Vec::from_iter(names).join(" ")
    };
    let mark = |table: &String| format!("{table}{}", if statement.writes.contains(table) { "!" } else { "" });
    [
        list(&mut statement.kinds.iter().map(|it| (*it).to_owned())),
        list(&mut statement.tables.iter().map(mark)),
        list(&mut statement.columns.iter().cloned()),
        list(&mut statement.functions.iter().cloned()),
    ]
    .join("|")
}
