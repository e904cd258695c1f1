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

/// The shares of these holders, each through its text.
fn shares(plain: &[Zeroizing<Vec<u8>>], holders: &[usize], purpose: SharePurpose) -> Vec<Share> {
    let text = |at: &usize| Share::from_plain(&plain[*at], purpose).unwrap().to_text();
    holders.iter().map(|at| Share::read(text(at).expose_secret()).unwrap()).collect()
}

fn refusal<T>(result: Result<T, EnvelopeError>) -> String {
    result.err().expect("it is refused").to_string()
}

#[test]
fn any_threshold_of_different_holders_opens_it_and_fewer_do_not() {
    let (printing, plain) = (ParsedEnvelope::read(&page()).unwrap(), split(&header(), &PASSWORD.into()));
    for holders in [&[0, 1, 2][..], &[3, 1, 0], &[1, 2, 3, 3], &[0, 1, 2, 3]] {
        let password = printing.recover_password(&shares(&plain, holders, SharePurpose::Opening)).unwrap();
        assert_eq!(password.expose_secret(), PASSWORD);
    }
    let few = shares(&plain, &[0, 1, 1], SharePurpose::Opening);
    assert_eq!(refusal(printing.recover_password(&few)), "bg-7 needs 3 of ann, bob, carol, dan, and has 2");
    // It is the shares that fall short, whatever the header says.
    let points: Vec<blahaj::Share> = few[..2].iter().map(|it| it.point[..].try_into().unwrap()).collect();
    assert_ne!(Sharks(2).recover(&points).unwrap(), PASSWORD.as_bytes());
}

#[test]
fn the_shares_of_a_drill_give_its_proof_and_open_nothing() {
    let (printing, plain) = (ParsedEnvelope::read(&page()).unwrap(), split(&header(), &PASSWORD.into()));
    let drill = shares(&plain, &[0, 2, 3], SharePurpose::Drill);
    assert_eq!(printing.drill_proof(&drill).unwrap(), drill_proof(&PASSWORD.into()));
    assert!(refusal(printing.recover_password(&drill)).contains("opens nothing"));
    assert!(
        refusal(printing.drill_proof(&shares(&plain, &[0, 2, 3], SharePurpose::Opening))).contains("--drill")
    );
}

#[test]
fn shares_do_not_fit_another_printing_or_another_address() {
    let opening = shares(&split(&header(), &PASSWORD.into()), &[0, 1, 2], SharePurpose::Opening);
    let elsewhere = EnvelopeHeader { address: [("host".into(), "other".into())].into(), ..header() };
    for header in [elsewhere, EnvelopeHeader { serial: [0; 4], ..header() }] {
        let printing = ParsedEnvelope::read(&paper::write(HEADER, &header)).unwrap();
        assert!(refusal(printing.recover_password(&opening)).contains("another envelope or printing"));
    }
}

#[test]
fn a_page_is_read_however_it_was_typed_or_saved() {
    let page = page();
    let reversed = page.lines().rev().collect::<Vec<_>>().join("\n\n");
    let windows = format!("\u{feff}{}", page.replace('\n', "\r\n"));
    let alike = page.replace('0', "O").replace('1', "l").replace(' ', " \t");
    for typed in [page.to_uppercase(), reversed, windows, alike, page.repeat(2)] {
        let read = ParsedEnvelope::read(&typed).unwrap();
        assert_eq!((read.header, read.parts[&2].ciphertext.len()), (header(), 61));
    }
}

#[test]
fn every_wrong_or_dropped_symbol_and_every_missing_line_is_named() {
    let lines: Vec<String> = page().lines().map(String::from).collect();
    for (at, line) in lines.iter().enumerate().skip(1) {
        let with = |typed: String| {
            let mut lines = lines.clone();
            lines[at] = typed;
            ParsedEnvelope::read(&lines.join("\n")).unwrap_err()
        };
        let label = line[..4].to_owned();
        for (place, symbol) in line.char_indices().skip(4).filter(|(_, it)| *it != ' ') {
            for wrong in [if symbol == 'x' { "y" } else { "x" }, "", "ü"] {
                let typed = [&line[..place], wrong, &line[place + 1..]].concat();
                assert_eq!(with(typed), EnvelopeError::Typo { line: at + 1, label: label.clone() });
            }
        }
        assert_eq!(with(String::new()), EnvelopeError::Missing(label));
        assert!(with(line[5..].to_owned()).to_string().starts_with(&format!("line {} of", at + 1)));
    }
    let other = paper::write(HEADER, &EnvelopeHeader { serial: [0; 4], ..header() });
    assert_eq!(ParsedEnvelope::read(&(page() + &other)).unwrap_err(), EnvelopeError::Mixed("0.01".into()));
}

/// Envelopes lie in safes for years.
#[test]
fn the_printed_form_stays() {
    assert_eq!(paper::write(HEADER, &header()), include_str!("header.txt"));
}

#[test]
fn a_key_is_one_public_key() {
    assert_eq!(PublicKey::parse("# ann\r\nage1yubikey1qq\r\n"), Ok(PublicKey::Age("age1yubikey1qq".into())));
    for secret in ["# public key: age1qq\nAGE-SECRET-KEY-1QQ", "-----BEGIN PGP PRIVATE KEY BLOCK-----"] {
        assert!(refusal(PublicKey::parse(secret)).contains("secret key"));
    }
    for other in ["", "age1qq\nage1pp", "age1../bin/x1qq", "--output=x"] {
        assert!(refusal(PublicKey::parse(other)).contains("neither"), "{other}");
    }
}

#[test]
fn texts_of_any_content_are_read_or_refused() {
    let share = shares(&split(&header(), &PASSWORD.into()), &[0], SharePurpose::Drill)[0].to_text();
    fuzzing::survives_text(
        fuzzing::INPUTS,
        &[&page(), share.expose_secret(), "age1qq"],
        crate::fuzz::envelope,
    );
}

#[test]
fn encryption_ends_with_the_primary_key_or_the_last_valid_encryption_subkey() {
    let line = |kind: &str, validity: &str, expires: &str, capabilities: &str| {
        format!("{kind}:{validity}:255:18:0123456789ABCDEF:1:{expires}:::::{capabilities}:::::cv25519::\n")
    };
    for (primary, subkeys, expected) in [
        ("", vec![("-", "", "e")], None),
        ("50", vec![("-", "", "e")], Some(50)),
        ("50", vec![("e", "10", "e"), ("-", "30", "e"), ("-", "40", "s")], Some(30)),
        ("", vec![("-", "30", "e"), ("r", "", "e")], Some(30)),
    ] {
        let mut listed = line("pub", "-", primary, "scESC");
        listed.extend(
            subkeys.into_iter().map(|(validity, expires, usage)| line("sub", validity, expires, usage)),
        );
        assert_eq!(
            key::encryption_expiry(&listed),
            expected.map(|seconds| Time(seconds * 1_000)),
            "{listed}"
        );
    }
}
