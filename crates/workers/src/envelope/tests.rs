use super::*;

const PASSWORD: &str = "Zq7-a password of some length";

fn header() -> EnvelopeHeader {
    EnvelopeHeader {
        format: FORMAT,
        serial: [1, 2, 3, 4],
        id: GrantId(7),
        username: "revolve_bg_7_abcdef".into(),
        expires: Time(1_900_000_000_000),
        threshold: 3,
        holders: ["ann", "bob", "carol", "dan"].map(String::from).into(),
        provider: "postgres".into(),
        address: [("host".into(), "db".into())].into(),
    }
}

fn page() -> String {
    let part = EncryptedPart { is_pgp: false, ciphertext: (0..=60).collect() };
    [paper::comment("an\nenvelope"), paper::write(HEADER, &header()), paper::write(2, &part)].concat()
}

/// Returns the shares of these holders, after a round trip through their text form.
fn shares(plain: &[Zeroizing<Vec<u8>>], holders: &[usize], purpose: SharePurpose) -> Vec<Share> {
    let text = |index: &usize| Share::from_plain(&plain[*index], purpose).unwrap().to_text();
    holders.iter().map(|index| Share::read(text(index).expose_secret()).unwrap()).collect()
}

fn error_message<T>(result: Result<T, EnvelopeError>) -> String {
    result.err().expect("expected an error").to_string()
}

#[test]
fn an_envelope_opens_only_with_a_threshold_of_distinct_holders() {
    let (envelope, plain) = (ParsedEnvelope::read(&page()).unwrap(), split(&header(), &PASSWORD.into()));
    for holders in [&[0, 1, 2][..], &[3, 1, 0], &[1, 2, 3, 3], &[0, 1, 2, 3]] {
        let password = envelope.recover_password(&shares(&plain, holders, SharePurpose::Opening)).unwrap();
        assert_eq!(password.expose_secret(), PASSWORD);
    }
    let few = shares(&plain, &[0, 1, 1], SharePurpose::Opening);
    assert_eq!(
        error_message(envelope.recover_password(&few)),
        "bg-7 needs 3 of ann, bob, carol, dan, and has 2"
    );
    // Two shares are not enough even if the threshold in the header is ignored.
    let points: Vec<blahaj::Share> =
        few[..2].iter().map(|share| share.point[..].try_into().unwrap()).collect();
    assert_ne!(Sharks(2).recover(&points).unwrap(), PASSWORD.as_bytes());
}

#[test]
fn drill_shares_yield_the_proof_but_not_the_password() {
    let (envelope, plain) = (ParsedEnvelope::read(&page()).unwrap(), split(&header(), &PASSWORD.into()));
    let drill = shares(&plain, &[0, 2, 3], SharePurpose::Drill);
    assert_eq!(envelope.drill_proof(&drill).unwrap(), drill_proof(&PASSWORD.into()));
    assert!(error_message(envelope.recover_password(&drill)).contains("opens nothing"));
    assert!(
        error_message(envelope.drill_proof(&shares(&plain, &[0, 2, 3], SharePurpose::Opening)))
            .contains("--drill")
    );
}

#[test]
fn shares_are_rejected_for_another_printing_or_address() {
    let opening = shares(&split(&header(), &PASSWORD.into()), &[0, 1, 2], SharePurpose::Opening);
    let elsewhere = EnvelopeHeader { address: [("host".into(), "other".into())].into(), ..header() };
    for header in [elsewhere, EnvelopeHeader { serial: [0; 4], ..header() }] {
        let envelope = ParsedEnvelope::read(&paper::write(HEADER, &header)).unwrap();
        assert!(error_message(envelope.recover_password(&opening)).contains("another envelope or printing"));
    }
}

#[test]
fn parsing_ignores_case_spacing_line_order_and_lookalike_symbols() {
    let page = page();
    let reversed = page.lines().rev().collect::<Vec<_>>().join("\n\n");
    let windows = format!("\u{feff}{}", page.replace('\n', "\r\n"));
    let lookalikes = page.replace('0', "O").replace('1', "l").replace(' ', " \t");
    for typed in [page.to_uppercase(), reversed, windows, lookalikes, page.repeat(2)] {
        let read = ParsedEnvelope::read(&typed).unwrap();
        assert_eq!((read.header, read.parts[&2].ciphertext.len()), (header(), 61));
    }
}

#[test]
fn typos_and_missing_lines_are_reported_with_their_line() {
    let lines: Vec<String> = page().lines().map(String::from).collect();
    for (index, line) in lines.iter().enumerate().skip(1) {
        let error_with_line = |typed: String| {
            let mut lines = lines.clone();
            lines[index] = typed;
            ParsedEnvelope::read(&lines.join("\n")).unwrap_err()
        };
        let label = line[..4].to_owned();
        for (column, symbol) in line.char_indices().skip(4).filter(|(_, symbol)| *symbol != ' ') {
            for wrong in [if symbol == 'x' { "y" } else { "x" }, "", "ü"] {
                let typed = [&line[..column], wrong, &line[column + 1..]].concat();
                assert_eq!(
                    error_with_line(typed),
                    EnvelopeError::Typo { line: index + 1, label: label.clone() }
                );
            }
        }
        assert_eq!(error_with_line(String::new()), EnvelopeError::Missing(label));
        assert!(
            error_with_line(line[5..].to_owned()).to_string().starts_with(&format!("line {} of", index + 1))
        );
    }
    let other = paper::write(HEADER, &EnvelopeHeader { serial: [0; 4], ..header() });
    assert_eq!(ParsedEnvelope::read(&(page() + &other)).unwrap_err(), EnvelopeError::Mixed("0.01".into()));
}

/// Printed envelopes are kept for years, so their format must not change.
#[test]
fn the_printed_format_is_stable() {
    assert_eq!(paper::write(HEADER, &header()), include_str!("header.txt"));
}

#[test]
fn a_key_file_must_contain_exactly_one_public_key() {
    assert_eq!(PublicKey::parse("# ann\r\nage1yubikey1qq\r\n"), Ok(PublicKey::Age("age1yubikey1qq".into())));
    for secret in ["# public key: age1qq\nAGE-SECRET-KEY-1QQ", "-----BEGIN PGP PRIVATE KEY BLOCK-----"] {
        assert!(error_message(PublicKey::parse(secret)).contains("secret key"));
    }
    for other in ["", "age1qq\nage1pp", "age1../bin/x1qq", "--output=x"] {
        assert!(error_message(PublicKey::parse(other)).contains("neither"), "{other}");
    }
}

#[test]
fn arbitrary_texts_are_parsed_or_rejected() {
    let share = shares(&split(&header(), &PASSWORD.into()), &[0], SharePurpose::Drill)[0].to_text();
    fuzzing::survives_text(
        fuzzing::INPUTS,
        &[&page(), share.expose_secret(), "age1qq"],
        crate::fuzz::envelope,
    );
}

#[test]
fn encryption_expires_with_the_primary_key_or_the_last_valid_encryption_subkey() {
    let line = |kind: &str, validity: &str, expires: &str, capabilities: &str| {
        format!("{kind}:{validity}:255:18:0123456789ABCDEF:1:{expires}:::::{capabilities}:::::cv25519::\n")
    };
    for (primary, subkeys, expected) in [
        ("", vec![("-", "", "e")], None),
        ("50", vec![("-", "", "e")], Some(50)),
        ("50", vec![("e", "10", "e"), ("-", "30", "e"), ("-", "40", "s")], Some(30)),
        ("", vec![("-", "30", "e"), ("r", "", "e")], Some(30)),
    ] {
        let mut listing = line("pub", "-", primary, "scESC");
        listing.extend(
            subkeys.into_iter().map(|(validity, expires, usage)| line("sub", validity, expires, usage)),
        );
        assert_eq!(
            key::encryption_expiry(&listing),
            expected.map(|seconds| Time(seconds * 1_000)),
            "{listing}"
        );
    }
}
