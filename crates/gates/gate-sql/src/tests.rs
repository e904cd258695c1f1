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
    let analyzer = SqlAnalyzer::for_tracked_connections();
    for (text, expected) in CASES {
        let statement = analyze(&analyzer, text).await;
        assert_eq!((summary(&statement).as_str(), &statement.opaque), (expected, &None), "{text}");
    }
}

#[tokio::test]
async fn an_opaque_statement_is_not_confused_with_a_similar_cached_one() {
    let analyzer = SqlAnalyzer::default();
    let harmless = "SET client_encoding TO 'UTF8'; SET standard_conforming_strings = on; SET NAMES 'utf8'";
    for text in harmless.split("; ").chain(["SELECT set_config('app.user', $1, true)"]) {
        assert_eq!(analyze(&analyzer, text).await.opaque, None, "{text}");
    }
    for (text, reason) in OPAQUE {
        assert_eq!(analyzer.cached_analysis(text), None, "{text}");
        let statement = analyze(&analyzer, text).await;
        assert!(
            statement.opaque.as_ref().is_some_and(|message| message.contains(reason)),
            "{text}: {statement:?}"
        );
        assert!(!statement.text.contains("secret"));
    }
}

#[tokio::test]
async fn statements_that_depend_on_the_connection_are_opaque_unless_it_is_tracked() {
    for text in
        [r"SELECT a LIKE b ESCAPE '\' FROM t", "EXECUTE q", "FETCH c", "SELECT set_config($1, $2, true)"]
    {
        assert!(analyze(&SqlAnalyzer::default(), text).await.opaque.is_some(), "{text}");
        assert_eq!(analyze(&SqlAnalyzer::for_tracked_connections(), text).await.opaque, None, "{text}");
    }
}

#[tokio::test]
async fn execute_and_fetch_are_refused_if_a_statement_they_may_run_is_refused() {
    let analyzer = SqlAnalyzer::for_tracked_connections();
    let forbid_table_t = |statement: &Arc<AnalyzedStatement>| {
        if statement.tables.contains("s.t") {
            Err(Refusal::new(RefusalCause::Forbidden, "no `t`", ""))
        } else {
            Ok(())
        }
    };
    let (execute, other) = (analyze(&analyzer, "execute q").await, analyze(&analyzer, "SET a = 1").await);
    let (plain, fetch) = (analyze(&analyzer, "TABLE t").await, analyze(&analyzer, "FETCH c").await);
    for text in ["SELECT 1; prepare q AS TABLE t", "DECLARE c CURSOR FOR TABLE t"] {
        let mut resumable = ResumableStatements::default();
        resumable.track(&plain).unwrap();
        resumable.track(&analyze(&analyzer, "PREPARE r AS TABLE u").await).unwrap();
        assert_eq!(resumable.authorize(&execute, [].iter(), forbid_table_t), Ok(()));
        assert!(resumable.authorize(&execute, [&plain].into_iter(), forbid_table_t).is_err());
        let statement = analyze(&analyzer, text).await;
        (0..2_000).try_for_each(|_| resumable.track(&statement)).unwrap();
        assert!(
            resumable.authorize(&fetch, [].iter(), forbid_table_t).unwrap_err().message.ends_with("no `t`")
        );
        assert_eq!(resumable.authorize(&other, [].iter(), forbid_table_t), Ok(()));
    }
}

#[tokio::test]
async fn a_catalog_that_cannot_be_trusted_makes_tables_opaque() {
    let latin =
        fuzz::rows().into_iter().map(|row| row.iter().map(|value| value.replace("UTF8", "LATIN1")).collect());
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
    let (analyzer, loads, lookups) = (SqlAnalyzer::default(), Cell::new(0), RefCell::new(Vec::new()));
    let load = |query: CatalogQuery| {
        loads.set(loads.get() + usize::from(query.parameters.is_empty()));
        lookups.borrow_mut().extend(query.parameters.first().cloned());
        ready(Ok(fuzz::catalog()))
    };
    analyzer.analyze("SELECT 1", load).await.unwrap();
    assert_eq!(loads.get(), 0);
    let first = analyzer.analyze("SELECT a FROM t WHERE b = 1", load).await.unwrap();
    assert_eq!(&*first.text, "SELECT a FROM t WHERE b = $?");
    assert_eq!(
        analyzer.cached_analysis("SELECT a FROM t /* again */ WHERE b = 2.5"),
        Some(Arc::clone(&first))
    );
    analyzer.analyze("TABLE u", load).await.unwrap();
    assert_eq!(loads.get(), 1);
    for text in ["TABLE n", "TABLE n", "SELECT t.n FROM t", "UPDATE t SET n = 1"] {
        assert_eq!(analyzer.cached_analysis(text), None);
        analyzer.analyze(text, load).await.unwrap();
    }
    assert_eq!(lookups.take(), [r#"["n"]"#, r#"["n"]"#, r#"["n","t"]"#, r#"["t"]"#]);
    assert_eq!(loads.get(), 1);

    age_catalog(&analyzer, CATALOG_TTL);
    assert_eq!(analyzer.cached_analysis("SELECT a FROM t WHERE b = 1"), None);
    assert_eq!(analyzer.analyze("SELECT a FROM t WHERE b = 1", load).await.unwrap().id, first.id);
    assert_eq!(loads.get(), 2);

    age_catalog(&analyzer, CATALOG_TTL);
    let mut rows = fuzz::rows();
    rows.push(vec!["table".into(), r#"{"oid": 9, "schema": "z", "name": "t"}"#.into()]);
    analyzer.analyze("TABLE u", |_| ready(Ok(SqlCatalog::from_rows(rows.clone())))).await.unwrap();
    assert_eq!(analyzer.cached_analysis("SELECT a FROM t WHERE b = 1"), None);
    assert!(analyzer.analyze("SELECT a FROM t WHERE b = 1", load).await.unwrap().tables.contains("z.t"));
}

#[tokio::test]
async fn a_stale_catalog_is_used_up_to_its_max_age_if_loading_fails() {
    let (analyzer, unavailable) =
        (SqlAnalyzer::default(), Refusal::new(RefusalCause::Unavailable, "away", ""));
    let fail = |_: CatalogQuery| ready(Err(unavailable.clone()));
    assert_eq!(analyzer.analyze("TABLE t", fail).await, Err(unavailable.clone()));
    analyze(&analyzer, "TABLE t").await;
    assert_eq!(analyzer.analyze("TABLE n", fail).await, Err(unavailable.clone()));
    age_catalog(&analyzer, CATALOG_TTL);
    assert!(analyzer.analyze("TABLE t", fail).await.is_ok());
    age_catalog(&analyzer, CATALOG_MAX_AGE - CATALOG_TTL);
    assert_eq!(analyzer.cached_analysis("TABLE t"), None);
    assert_eq!(analyzer.analyze("TABLE t", fail).await, Err(unavailable.clone()));
}

#[tokio::test]
async fn long_lists_are_analyzed_completely() {
    let rows: String =
        (0..MAX_TOKENS).map(|number| format!("({number}, ${number}, -1, 'a'::text, NULL, now()),")).collect();
    let text = format!(
        "INSERT INTO u (a) VALUES {rows} ((SELECT b FROM t WHERE c IN ({}1))), (1)",
        "1,".repeat(MAX_TOKENS)
    );
    let statement = analyze(&SqlAnalyzer::default(), &text).await;
    assert_eq!(
        (summary(&statement).as_str(), &statement.opaque),
        ("insert select|t u!|t.b t.c u.a|now", &None)
    );
    assert!(statement.text.len() <= SHORT_TEXT_BYTES + '…'.len_utf8());
    let statement =
        analyze(&SqlAnalyzer::default(), &format!("{}DELETE FROM t", "SELECT 1;".repeat(MAX_TOKENS))).await;
    assert_eq!((summary(&statement).as_str(), &statement.opaque), ("delete select|t!||", &None));
}

#[tokio::test]
async fn statements_beyond_the_depth_or_token_limit_are_opaque() {
    let analyzer = SqlAnalyzer::default();
    let nested = |depth, inside: &str| format!("{}{inside}{}", "SELECT (".repeat(depth), ")".repeat(depth));
    let signs = "- ".repeat(MAX_TOKENS - 3 * MAX_DEPTH - 3);
    let statement = analyze(&analyzer, &nested(MAX_DEPTH, &format!("{signs}f"))).await;
    assert_eq!(statement.opaque, None);
    for (text, reason) in [(nested(MAX_DEPTH + 1, "1"), "nested"), ("- ".repeat(MAX_TOKENS + 1), "tokens")] {
        assert!(
            analyze(&analyzer, &text).await.opaque.as_ref().is_some_and(|message| message.contains(reason)),
            "{reason}"
        );
    }
    let refusal =
        analyzer.analyze(&" ".repeat(MAX_TEXT_BYTES + 1), |_| ready(Ok(fuzz::catalog()))).await.unwrap_err();
    assert_eq!(refusal.message, "the SQL text is longer than 16 MiB");
}

#[tokio::test]
async fn without_a_catalog_the_same_texts_are_opaque() {
    let analyzer = SqlAnalyzer::for_tracked_connections();
    for (text, _) in CASES {
        assert_eq!(analyzer.parse(text).await.unwrap().opaque, None, "{text}");
    }
    let analyzer = SqlAnalyzer::default();
    for (text, reason) in OPAQUE
        .into_iter()
        .chain([("TABLE pg_stats", "other tables"), ("UPDATE pg_authid SET a = 1", "changes")])
    {
        let statement = analyzer.parse(text).await.unwrap();
        assert!(
            statement.opaque.as_ref().is_some_and(|message| message.contains(reason)),
            "{text}: {statement:?}"
        );
    }
    let shallow = analyzer.parse("TABLE v").await.unwrap();
    assert_eq!((shallow.depth, analyzer.cached_analysis("TABLE v")), (SqlDepth::Parsed, None));
    assert_eq!(analyzer.cached_parse("TABLE v"), Some(shallow));
}

#[tokio::test]
async fn unparsable_sql_is_truncated_before_its_first_value() {
    let analyzer = SqlAnalyzer::for_tracked_connections();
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
        for statement in [analyze(&analyzer, text).await, analyzer.parse(text).await.unwrap()] {
            assert_eq!(&*statement.text, expected);
            assert!(
                statement.opaque.as_ref().is_some_and(|message| !message.contains("secret")),
                "{statement:?}"
            );
        }
        // This is what is recorded when the server reports the syntax error.
        assert_eq!(&*truncate_before_first_value(&analyzer.strip_only(text).text), expected);
    }
}

#[test]
fn strip_only_removes_values_under_any_connection_settings() {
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

async fn analyze(analyzer: &SqlAnalyzer, text: &str) -> Arc<AnalyzedStatement> {
    analyzer.analyze(text, |_| ready(Ok(fuzz::catalog()))).await.unwrap()
}

fn age_catalog(analyzer: &SqlAnalyzer, by: Duration) {
    let mut state = analyzer.state_mut();
    let loaded = state.loaded.as_mut().unwrap();
    (loaded.requested_at, loaded.refresh_at) = (loaded.requested_at - by, loaded.refresh_at - by);
}

fn summary(statement: &AnalyzedStatement) -> String {
    let list = |names: &mut dyn Iterator<Item = String>| {
        let names: BTreeSet<_> =
            names.map(|name| name.strip_prefix("s.").unwrap_or(&name).to_owned()).collect();
        Vec::from_iter(names).join(" ")
    };
    let mark = |table: &String| format!("{table}{}", if statement.writes.contains(table) { "!" } else { "" });
    [
        list(&mut statement.kinds.iter().map(|kind| (*kind).to_owned())),
        list(&mut statement.tables.iter().map(mark)),
        list(&mut statement.columns.iter().cloned()),
        list(&mut statement.functions.iter().cloned()),
    ]
    .join("|")
}
