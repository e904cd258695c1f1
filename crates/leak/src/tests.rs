use base64::{Engine as _, engine::general_purpose::STANDARD};
use percent_encoding::{NON_ALPHANUMERIC, utf8_percent_encode};
use serde_json::json;

use super::*;

mod archives;
mod gaps;
mod keys;
mod line_breaks;
mod serializers;

const VALUE: &str = "example0Value1For2Tests3";
const COMMIT: &str = "0123456789abcdef0123456789abcdef01234567";

/// Searches for values with the same shapes as `known`.
fn search(input: impl AsRef<[u8]>, known: &[&str]) -> Result<Report, ReportError> {
    let shapes = known.iter().copied().map(ValueShape::of).collect();
    let mut report = Report::new(&KnownValues { shapes, ..KnownValues::default() });
    report.add_input("input", input.as_ref()).map(|()| report)
}

fn parse(input: impl AsRef<[u8]>) -> Result<Report, ReportError> {
    search(input, &[])
}

fn position_of(report: &Report, value: &str) -> Option<usize> {
    report.digests().iter().position(|found| *found == digest(value))
}

/// Finds a value whose shape is unknown.
#[track_caller]
fn find(input: impl AsRef<[u8]>, value: &str) -> (Report, usize) {
    let report = parse(&input).unwrap();
    let index = position_of(&report, value);
    (report, index.unwrap_or_else(|| panic!("{value} not in {}", String::from_utf8_lossy(input.as_ref()))))
}

fn warnings(report: &Report) -> String {
    report.scrubber([]).warnings().join("\n")
}

fn gzip(bytes: impl AsRef<[u8]>) -> Vec<u8> {
    let mut encoder = flate2::write::GzEncoder::new(Vec::new(), flate2::Compression::fast());
    std::io::Write::write_all(&mut encoder, bytes.as_ref()).unwrap();
    encoder.finish().unwrap()
}

/// Base64 in lines of `columns` characters.
fn wrapped(bytes: impl AsRef<[u8]>, columns: usize) -> String {
    let encoded = STANDARD.encode(bytes);
    encoded.as_bytes().chunks(columns).map(|line| str::from_utf8(line).unwrap().to_owned() + "\n").collect()
}

/// What logs, diffs and source code put around each line.
const LINE_FRAMES: [fn(usize, &str) -> String; 9] = [
    |_, line| format!("{line}\r\n"),
    |_, line| format!("{line} "),
    |_, line| format!("+{line}\n"),
    |_, line| format!("\x1b[32m+\x1b[m\x1b[32m{line}\x1b[m\n"),
    |number, line| format!("2026-12-01T10:00:0{number}.1234567Z {line}\n"),
    |number, line| format!("web-7d9f8c6b54-x2x4z | I1201 {number} main.go:17] {line} caller=main\n"),
    |_, line| json!({"log": format!("{line}\n"), "stream": "stdout"}).to_string().replace('/', r"\/") + "\n",
    |_, line| format!("    \"{line}\\n\" +\n"),
    |_, line| format!("> {line}<br>\n\n"),
];

fn framed(text: &str, frame: fn(usize, &str) -> String) -> String {
    text.lines().enumerate().map(|(number, line)| frame(number, line)).collect()
}

fn percent_encode(text: &str) -> String {
    utf8_percent_encode(text, NON_ALPHANUMERIC).to_string()
}

/// One finding in each format, with the name of the format.
fn reports(value: &str) -> [(&'static str, String); 5] {
    let date = "2026-01-02T00:00:00Z";
    let kingfisher = json!({"rule": {"id": "x"}, "finding": {"snippet": value, "path": "a.env", "line": 3,
        "git_metadata": {"commit": {"id": COMMIT, "date": "2026-01-02"}}}});
    [
        (
            "gitleaks",
            json!([{"RuleID": "x", "Secret": value, "File": "a.env", "StartLine": 3, "Commit": COMMIT,
            "Date": date, "Entropy": 4.5}]),
        ),
        (
            "trufflehog",
            json!({"DetectorName": "x", "Raw": value, "ExtraData": null, "SourceMetadata": {"Data": {"Git":
            {"file": "a.env", "line": 3, "commit": COMMIT, "timestamp": "2026-01-02 01:00:00 +0100"}}}}),
        ),
        ("kingfisher", json!({"findings": [kingfisher]})),
        ("kingfisher", kingfisher),
        (
            "sarif",
            json!({"runs": [{"results": [{"partialFingerprints": {"commitSha": COMMIT, "date": date},
            "locations": [{"physicalLocation": {"artifactLocation": {"uri": "a.env"},
                "region": {"startLine": 3, "snippet": {"text": value}}}}]}]}]}),
        ),
    ]
    .map(|(format, report)| (format, report.to_string()))
}

#[test]
fn the_commit_messages_of_a_report_are_searched_apart_from_its_findings() {
    let message = format!("Set the password to {VALUE}");
    let gitleaks = json!([{"RuleID": "x", "Secret": "another0Secret1", "Message": message}]);
    let sarif = json!({"runs": [{"results": [{"partialFingerprints": {"commitMessage": message},
        "locations": [{"physicalLocation": {"region": {"snippet": {"text": "another0Secret1"}}}}]}]}]});
    for input in [gitleaks, sarif] {
        let (report, index) = find(input.to_string(), VALUE);
        assert!(report.findings_of(index).is_empty());
    }
}

#[test]
fn generated_values_are_found_unquoted_in_any_surroundings() {
    let surroundings = [
        "§",
        "A=1\nexport PASSWORD=§ # production\n",
        "12:00:01 login failed with §.",
        "level=info password=§ user=app",
        "Config{user=app,password=§,host=db}",
        "Server=db;Password=§;Pooling=true",
        "GET /v1/orders?token=§&page=2 HTTP/1.1",
        "dial postgres://app:§@db:5432/shop?sslmode=require: refused",
        "git clone https://§@git.example.com/a.git",
        "mysql -uapp -p§ shop",
        "db:5432:shop:app:§",
        "\x1b[1;32m§\x1b[0m",
        "A=1\0B=§\0C=2",
        "@@ -1 +1 @@\n+§\n",
        "it's “§” (§)",
    ];
    for value in [VALUE, "-url_safe-Example0_", "=a,B%41!c*+.=?^_-example,", "ex/ample+Base64Value0w=="] {
        for text in surroundings {
            find(text.replace('§', value), value);
        }
    }
}

#[test]
fn any_password_is_found_where_it_is_quoted_or_encoded() {
    for value in [VALUE, r#"p@ss "wo\rd':/#&<é🔑%41"#] {
        let url = format!("postgres://app:{}@db/shop", percent_encode(value));
        let object = json!({"password": value}).to_string();
        for text in [
            format!("{value}\r\n"),
            format!("A=1\nPASSWORD={value}\n"),
            format!("ALTER ROLE app PASSWORD '{}';", value.replace('\'', "''")),
            format!("<password>{}</password>", value.replace('&', "&amp;").replace('<', "&lt;")),
            format!("Authorization: Basic {}", STANDARD.encode(format!("app:{value}"))),
            format!("kind: Secret\ndata:\n  password: {}\n", STANDARD.encode(format!("{value}\n"))),
            json!({"data": {"config": STANDARD.encode(json!({"url": url}).to_string())}}).to_string(),
            format!("12:00 {}", json!({"body": object})),
            object.replace('é', r"\u00e9").replace('🔑', r"\ud83d\udd11").replace('/', r"\/"),
            format!("GET /?next={}", percent_encode(&url)),
            url,
        ] {
            find(text, value);
        }
    }
    find("abc\n", "abc");
    let encoded = STANDARD.encode(format!("{} {VALUE}", "x".repeat(50)));
    find(format!("$ base64 .env\n{}\n{}\n$ exit", &encoded[..76], &encoded[76..]), VALUE);
}

#[test]
fn generated_values_and_tokens_need_no_delimiters() {
    let generated = "rv1sEn82fHYOxhMeDP717amUtbicuLMGfqAiSUd0";
    let (report, index) = find(format!("app{generated}db"), generated);
    assert_eq!(report.scrubber([index]).warnings(), [""; 0]);
    assert!(
        warnings(&parse(format!("{}\n{}\n", &generated[..25], &generated[26..])).unwrap())
            .contains("cut off")
    );
    find(format!("login with {}\n{}\n", &generated[..9], &generated[9..]), generated);
    let secret = URL_SAFE_NO_PAD.encode([0xfb; 32]);
    let report = parse(format!("xrvlt_ci.deploy-1.{secret}x")).unwrap();
    assert!(report.digests().contains(&token_digest(&secret).unwrap()));
}

#[test]
fn a_value_with_a_known_shape_is_found_wherever_it_is() {
    for value in ["k8Zq;T7m$w2", "correct horse battery staple", "Grüße-aus-Köln1", "hunter2", "a\nb c\n\"d"]
    {
        for text in ["x§x", "sqlcmd -P§ -S db", "{User:app Password:§ Host:db}", "<![CDATA[§]]>", "app/§@db"]
        {
            let text = format!("first line\n{}\n", text.replace('§', value));
            let report = search(&text, &[value]).unwrap();
            let index = position_of(&report, value).unwrap_or_else(|| panic!("{text}"));
            assert_eq!(report.scrubber([index]).locations(&[index]).listed, ["input:2"]);
        }
    }
    let report = search("x1 \"a;b c\" 9", &["a"]).unwrap();
    assert!(report.limits()[0].contains("found only alone"));
    let report = search(hex::encode("hunter2"), &["hunter2"]).unwrap();
    assert!(report.limits()[0].contains("may be missed in hexadecimal digits"));
}

#[test]
fn the_search_for_shapes_equals_trying_every_piece() {
    use rand::prelude::*;
    let mut random = StdRng::seed_from_u64(1);
    for longest in [8, 40].repeat(200) {
        let text: String =
            (0..60).map(|_| *b"00000aagAG -=(\"!\n".choose(&mut random).unwrap() as char).collect();
        let shapes = [0; 4].map(|_| {
            ValueShape::of(&text[random.random_range(0..=60 - longest)..][..random.random_range(6..=longest)])
        });
        let mut found = std::collections::BTreeSet::new();
        let flow = shape::ShapeIndex::new(&shapes).search(text.as_bytes(), true, |piece| {
            found.insert((piece.range.start, piece.range.end));
            ControlFlow::Continue(())
        });
        let pieces = (0..60).flat_map(|start| (start..=60).map(move |end| (start, end)));
        let expected = pieces.filter(|(start, end)| shapes.contains(&ValueShape::of(&text[*start..*end])));
        assert!(flow.is_continue() && found == expected.collect(), "{text}");
    }
}

#[test]
fn wrapped_base64_is_joined_whatever_surrounds_its_lines() {
    let value = "k8Zq;T7m $w2&for-tests";
    for (frame, columns) in
        LINE_FRAMES.into_iter().flat_map(|frame| [64, 70, 76].map(|columns| (frame, columns)))
    {
        for offset in (0..120).step_by(7) {
            let plain = format!("{}\nPASSWORD={value}", "HOME=/home/runner ".repeat(8).split_at(offset).0);
            for bytes in [plain.clone().into_bytes(), gzip(&plain)] {
                let text = framed(&format!("env | base64\n{}done", wrapped(bytes, columns)), frame);
                let report = search(&text, &[value]).unwrap();
                assert!(position_of(&report, value).is_some() && warnings(&report).is_empty(), "{text}");
            }
        }
    }
}

#[test]
fn a_value_that_is_wrapped_in_a_column_or_typed_in_a_recording_is_joined() {
    let frames: [fn(usize, &str) -> String; 5] = [
        |_, line| format!("{:29}{line:51}\n", ""),
        |number, line| {
            if number == 0 { format!("WARNING  {line} job.py:41\n") } else { format!("{:9}{line}\n", "") }
        },
        |number, line| format!("10:00:0{number}Z     \x1b[4;94m{line}\x1b[0m  \r\n"),
        |number, line| format!("│ {number} │ {line:40} │ db │\n"),
        |number, line| format!("{}\n", json!([number, "o", line])),
    ];
    let url = format!("postgresql://shop_app:{VALUE}@db.example.com/shop");
    for width in 12..=40 {
        let lines: Vec<_> = url.as_bytes().chunks(width).map(|line| str::from_utf8(line).unwrap()).collect();
        for frame in frames {
            find(framed(&lines.join("\n"), frame), VALUE);
        }
    }
}

#[test]
fn hex_dumps_are_read() {
    for dump in [
        "00000000: 5041 5353 574f 5244 3d6b 385a 7154 376d  PASSWORD=k8ZqT7m\n00000010: 7732 78  w2x\n",
        "0000  50 41 53 53 57 4f 52 44  3d 6b 38 5a 71 54 37 6d  |PASSWORD=k8ZqT7m|\n0010  77 32 78  |w2x|",
        "sent 6B 38 5A 71 54 37 6D 77 32 78",
    ] {
        find(dump, "k8ZqT7mw2x");
    }
}

#[test]
fn mail_hexadecimal_and_base64_of_other_character_sets_are_read() {
    let value = "Grüße=aus-Köln1";
    let mut zlib = flate2::write::ZlibEncoder::new(Vec::new(), flate2::Compression::best());
    std::io::Write::write_all(&mut zlib, value.repeat(3).as_bytes()).unwrap();
    let latin1: Vec<_> = format!("password: {value}").chars().map(|c| u8::try_from(c).unwrap()).collect();
    let utf16: Vec<_> = format!("-Password '{value}'").encode_utf16().flat_map(u16::to_le_bytes).collect();
    for input in [
        b"Content-Transfer-Encoding: quoted-printable\r\n\r\nit is Gr=C3=BC=C3=9Fe=3Daus=\r\n-K=C3=B6ln1."
            .into(),
        STANDARD.encode(latin1).into_bytes(),
        STANDARD.encode(utf16).into(),
        STANDARD.encode([b"\x01\x02\xff", value.as_bytes(), b"\x03"].concat()).into(),
        format!("https://example.com/a/{}", STANDARD.encode(value)).into(),
        format!("\\x{}", hex::encode(value)).into(),
        br"$'Gr\303\274\303\237e=aus-K\303\266ln1'".into(),
        br#""Gr\xFC\xDFe=aus-K\xF6ln1""#.into(),
        [gzip("first member\n"), gzip(value)].concat(),
        [&gzip("appended: "), value.as_bytes()].concat(),
        format!("{}\n{}\n$ exit", hex::encode(format!("{:>30}", &value[..2])), hex::encode(&value[2..]))
            .into(),
        format!("{:>80}\n{}", &value[..2], &value[2..]).into(),
        format!("12:01 web | {:>80}\r\n12:02 web | {}", &value[..2], &value[2..]).into(),
        STANDARD.encode(zlib.finish().unwrap()).into(),
    ] {
        let report = search(&input, &[value]).unwrap();
        assert!(position_of(&report, value).is_some(), "{}", String::from_utf8_lossy(&input));
    }
}

#[test]
fn a_pem_block_is_found_however_its_lines_were_changed() {
    let pem = "-----BEGIN EXAMPLE KEY-----\nZmlyc3QgbGluZQ\n+c2Vjb25k==\n-----END EXAMPLE KEY-----\n";
    let prefixed = |prefix: fn(usize) -> String| {
        pem.lines().enumerate().map(|(index, line)| prefix(index) + line + "\n").collect::<String>()
    };
    for text in [
        pem.replace('\n', "\r\n"),
        pem.replace('\n', " "),
        prefixed(|_| "    ".into()),
        prefixed(|_| "+".into()),
        prefixed(|index| format!("12:00:0{index} ")),
        json!({"key": pem}).to_string(),
        STANDARD.encode(pem),
    ] {
        find(&text, pem);
        find(&text, pem.trim_end());
    }
}

#[test]
fn every_file_encoding_gives_the_same_result() {
    for (text, location) in
        [(format!("A=1\r\nB={VALUE}\r\n"), "input:2"), (reports(VALUE)[0].1.clone(), "a.env:3")]
    {
        for text in [format!("\u{feff}{text}"), text] {
            let utf16 = |unit: fn(u16) -> [u8; 2]| text.encode_utf16().flat_map(unit).collect();
            for bytes in [text.clone().into_bytes(), utf16(u16::to_le_bytes), utf16(u16::to_be_bytes)] {
                let (report, index) = find(bytes, VALUE);
                assert!(report.scrubber([index]).location(index).starts_with(location));
            }
        }
    }
    find([b"\xc3\xff", VALUE.as_bytes(), b"\xe9"].concat(), VALUE);
    find([b"\xff\xfea\0b\0\n\0", VALUE.as_bytes()].concat(), VALUE);
    find(b"PASSWORD=caf\xe9-au-lait", "café-au-lait");
}

#[test]
fn each_scanners_report_gives_the_value_its_place_and_its_time() {
    for (format, text) in reports(VALUE) {
        let (report, index) = find(format!("{text}\n{{\"level\": \"info\"}}\n{text}\n"), VALUE);
        assert_eq!((report.source(), report.finding_count(), warnings(&report)), (format, 2, String::new()));
        assert_eq!(report.findings_of(index), [0, 1]);
        assert_eq!(report.scrubber([]).location(index), "a.env:3 in commit 0123456789");
        assert_eq!(report.scrubber([]).locations(&[index]).listed, ["a.env:3 in commit 0123456789"]);
        assert_eq!(report.leaked_at_ms(index), Some(1_767_312_000_000));
    }
    let joined =
        json!({"SourceMetadata": {}, "DetectorName": "AWS", "Raw": "ID", "RawV2": format!("ID{VALUE}")});
    find(joined.to_string(), VALUE);
    assert!(parse("[]\n").unwrap().digests().is_empty());
}

#[test]
fn each_line_with_a_value_is_listed_or_counted_once() {
    let value = VALUE.repeat(3);
    let lines = |text: String| {
        let (report, index) = find(text, &value);
        report.scrubber([index]).locations(&[index]).lines().collect::<Vec<_>>()
    };
    assert_eq!(lines(format!("\n{value}\n\n")), ["input:2"]);
    assert_eq!(lines(format!("{:#}", json!({"a": "x".repeat(60), "b": value, "c": 1}))), ["input:3"]);
    for form in [value.clone(), STANDARD.encode(&value)] {
        let line = format!("password=\"{form}\"\n");
        assert_eq!(lines(format!("{line}other\n{line}")), ["input:1", "input:3"]);
        assert_eq!(lines(line.repeat(25))[19..], ["input:20", "and 5 more"]);
    }
}

#[test]
fn redacted_truncated_and_empty_input_is_never_clean() {
    for placeholder in ["REDACTED", "[REDACTED:1f2e3d4c]", "****", ""] {
        for ((_, redacted), (_, complete)) in reports(placeholder).into_iter().zip(reports(VALUE)) {
            assert_eq!(parse(&redacted).unwrap_err(), ReportError::Redacted);
            assert!(warnings(&find(redacted + &complete, VALUE).0).contains("redacted"));
        }
    }
    for text in ["exam...", "exam****ple", "Finding: x\nSecret: REDACTED\n", &reports("exam...")[0].1] {
        assert!(warnings(&parse(text).unwrap()).contains("redacted"), "{text}");
    }
    for (_, text) in reports(VALUE) {
        for prefix in (0..text.len()).map(|length| &text[..length]) {
            assert!(!parse(prefix).is_ok_and(|report| warnings(&report).is_empty()), "{prefix}");
        }
    }
    assert_eq!(parse("\u{feff} \r\n").unwrap_err(), ReportError::Empty);
    assert_eq!(parse(b"\x1f\x8b\x08").unwrap_err(), ReportError::Compressed);
}

#[test]
fn locations_and_reasons_lose_the_value_in_every_encoding() {
    let value = "example/pass word!";
    for form in [value.to_owned(), format!("x{value}x"), percent_encode(value), STANDARD.encode(value)] {
        let location = format!("see https://example.com/?q={form} today");
        let mut report = Report::new(&KnownValues::default());
        report.add_values([(value, location.as_str())]).unwrap();
        let scrubbed = report.scrubber([]).location(0);
        assert!(scrubbed.contains("[secret]") && scrubbed.ends_with(" today") && !scrubbed.contains(&form));
    }
    let (report, index) = find(format!("deployment {VALUE}"), VALUE);
    assert_eq!(
        report.scrubber([index]).scrub(&format!("deployment logs {VALUE}")),
        "deployment logs [secret]"
    );
}

#[test]
fn input_above_a_limit_is_refused() {
    assert_eq!(parse(vec![0; MAX_INPUT_BYTES + 1]).unwrap_err(), ReportError::TooManyBytes);
    let findings = r#"{"RuleID":"","Secret":"x"}"#.repeat(MAX_FINDINGS + 1);
    assert_eq!(parse(findings).unwrap_err(), ReportError::TooManyFindings);
}

#[test]
fn mutated_input_is_survived() {
    let mut seeds = reports(VALUE).map(|(_, text)| text.into_bytes()).to_vec();
    seeds.push(r#"u="a://b:c%41é\ud83d\udd11@d" -----BEGIN A----- YTpiY2RlZmdo -----END A-----"#.into());
    seeds.push(framed(&wrapped(gzip(wrapped(VALUE, 20)), 24), LINE_FRAMES[6]).into());
    seeds.extend([archives::ZIP64.to_vec(), archives::STREAMED.to_vec(), archives::tar_of("a", b"b")]);
    fuzzing::survives(fuzzing::INPUTS / 5, seeds, fuzz::report);
}
