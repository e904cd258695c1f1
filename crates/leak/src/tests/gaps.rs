//! What cannot be read gives a warning, and ordinary text gives none.

use super::*;

#[track_caller]
fn assert_warns(input: impl AsRef<[u8]>, expected: &str) {
    let printed = warnings(&parse(&input).unwrap());
    assert!(printed.contains(expected), "{printed}\n{}", String::from_utf8_lossy(input.as_ref()));
}

#[test]
fn binary_damaged_and_deeply_nested_parts_are_named() {
    let noise: Vec<u8> = (0..100).flat_map(|number: u32| digest(&number.to_string())).collect();
    assert_warns(["text\n".repeat(60).as_bytes(), &noise].concat(), "is binary");
    assert_warns(format!("a\nb: {}", STANDARD.encode(gzip(&noise))), "`input:2` is binary");
    assert_warns(STANDARD.encode([b"PK\x03\x04", &noise[..]].concat()), "archive");
    let compressed = gzip(hex::encode(&noise));
    assert_warns(&compressed[..compressed.len() / 2], "cut off");
    assert_warns(STANDARD.encode(&compressed[..compressed.len() / 2]), "cut off");
    let nested = |depth| (0..depth).fold(VALUE.to_owned(), |text, _| STANDARD.encode(text));
    find(nested(6), VALUE);
    assert_warns(nested(7), "more than 6 times");
    assert_warns(r"\\\\\\\\n %252525 &amp;amp;amp; $$$$$$$$ '''''''' }}}}}}}}", "nested too deeply");
    assert_warns("00000000: 5041 5353  PASS\n00000010: 574f  WO\n", "hex dump");
    assert_warns("Private-Key: (256 bit)\npriv:\n    0a:1b:2c\n", "private key");
}

#[test]
fn expansion_is_limited() {
    let mut limit = 1_000;
    let (bytes, gap) = archive::gunzip(&mut &gzip([b'a'; 5_000])[..], &mut limit);
    assert_eq!((bytes.len(), gap, limit), (1_001, Some(gap::SearchGap::TooMuchExpansion), 0));
}

#[test]
fn a_crowded_shape_is_a_gap_and_leaves_room_for_the_others() {
    let (common, rare) = ("id00000000", "k8Zq;T7m$w2");
    let log: String = (0..950_000)
        .map(|number| {
            format!(
                "id{number:08}
"
            )
        })
        .collect();
    let report = search(log + rare, &[common, rare]).unwrap();
    assert!(position_of(&report, rare).is_some() && report.digests().len() <= MAX_CANDIDATES);
    assert!(warnings(&report).contains("too many strings"));
}

#[test]
fn reports_without_whole_values_are_never_clean() {
    let pretty = |report: serde_json::Value| format!("{report:#}");
    for (report, expected) in [
        (
            "RuleID,Commit,File,Secret
generic,,a.env,Hq7vN2xL...,1
"
            .to_owned(),
            "gitleaks",
        ),
        (
            "Finding: x=Hq7vN2xL...
Secret: Hq7vN2xL...
RuleID: generic
"
            .into(),
            "gitleaks",
        ),
        (
            "INF scanned 3 commits
WRN leaks found: 1
"
            .into(),
            "gitleaks",
        ),
        (
            "a.env (secrets)
===
Total: 1 (HIGH: 1)
 2 [ TOKEN=**********
"
            .into(),
            "Trivy",
        ),
        (
            pretty(json!({"total_incidents": 1, "incidents": [{"occurrences": [{"match": "a**b"}]}]})),
            "ggshield",
        ),
        (pretty(json!({"results": [{"check_id": "x", "extra": {"lines": "requires login"}}]})), "Semgrep"),
        (pretty(json!({"results": {"a.env": [{"hashed_secret": COMMIT}]}})), "detect-secrets"),
        (
            "::warning file=a.env,line=2,endLine=2::Found unverified URI result
"
            .into(),
            "TruffleHog",
        ),
        (pretty(json!({"findings": [{"file": "a.env", "line": 2}]})), "unknown format"),
        (
            "1 secret
a.env:2 Hq7vN2************Je1GaU
"
            .into(),
            "unknown format",
        ),
    ] {
        assert_warns(report, expected);
    }
}

#[test]
fn the_projects_own_manual_and_lock_file_give_no_warning() {
    let root = std::path::Path::new(env!("CARGO_MANIFEST_DIR")).join("../..");
    let pages = std::fs::read_dir(root.join("docs/concepts")).unwrap().map(|entry| entry.unwrap().path());
    for path in pages.chain(["README.md", "Cargo.lock", "crates/tls/src/lib.rs"].map(|name| root.join(name)))
    {
        let report = search(std::fs::read(&path).unwrap(), &[VALUE, COMMIT, "k8Zq;T7m$w2"]).unwrap();
        assert_eq!(warnings(&report), "", "{}", path.display());
    }
}

#[test]
fn a_log_that_masks_its_values_is_complete() {
    for log in ["start\npassword=[REDACTED]\n", "login with [REDACTED]\n", r#"{"password":"[REDACTED]"}"#] {
        assert_eq!(warnings(&parse(log).unwrap()), "", "{log}");
    }
}
