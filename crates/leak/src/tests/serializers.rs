//! Writes random passwords through other people's serializers, nested up to four deep.

use rand::prelude::*;

use super::*;

const CASES: usize = 2_000;

type Serializer = fn(&str) -> String;

const SERIALIZERS: [(&str, Serializer); 14] = [
    ("docker inspect", |text| format!("{:#}", json!([{"Env": ["A=1", format!("PASSWORD={text}")]}]))),
    ("JSON", |text| json!({"level": "info", "msg": format!("login with {text} failed")}).to_string()),
    ("URL", |text| format!("postgres://app:{}@db/shop", percent_encode(text))),
    ("form", |text| serde_urlencoded::to_string([("user", "app"), ("password", text)]).unwrap()),
    ("XML", |text| format!("<add value=\"{}\"/>", quick_xml::escape::escape(text))),
    ("shell", |text| shlex::try_join(["mysql", &format!("-p{text}"), "shop"]).unwrap()),
    ("TOML", |text| toml::to_string(&std::collections::BTreeMap::from([("password", text)])).unwrap()),
    ("YAML", |text| {
        serde_saphyr::to_string(&std::collections::BTreeMap::from([("password", text)])).unwrap()
    }),
    ("Rust", |text| format!("Config {{ password: {text:?} }}")),
    ("SQL", |text| format!("ALTER ROLE app PASSWORD {};", postgres_protocol::escape::escape_literal(text))),
    ("CSV", |text| format!("app,\"{}\",db", text.replace('"', "\"\""))),
    ("base64", |text| format!("data: {}", STANDARD.encode(text))),
    ("base64 in a log", |text| framed(&wrapped(text, 76), LINE_FRAMES[4])),
    ("gzip", |text| framed(&wrapped(gzip(text), 64), LINE_FRAMES[2])),
];

fn random_password(random: &mut StdRng) -> String {
    let password: String = (0..random.random_range(8..=40))
        .map(|_| match random.random_ratio(1, 100) {
            true => *['ü', 'é', '€', '🔑'].choose(random).unwrap(),
            false => random.random_range(' '..='~'),
        })
        .collect();
    // A stored value is known without the spaces around it.
    password.trim().to_owned()
}

#[test]
fn every_password_is_found_or_the_result_is_incomplete() {
    let (mut random, mut found_count, mut warning_count) = (StdRng::seed_from_u64(82), 0, 0);
    for _ in 0..CASES {
        let (password, other) = (random_password(&mut random), random_password(&mut random));
        let chain: Vec<_> =
            (0..random.random_range(1..=4)).map(|_| SERIALIZERS.choose(&mut random).unwrap()).collect();
        let write =
            |value: &str| chain.iter().fold(value.to_owned(), |text, (_, serialize)| serialize(&text));
        let names: Vec<_> = chain.iter().map(|(name, _)| name).collect();

        let report = search(format!("start\n{}\nend\n", write(&password)), &[&password, &other]).unwrap();
        let (is_found, has_warning) =
            (position_of(&report, &password).is_some(), !warnings(&report).is_empty());
        assert!(is_found || has_warning, "{password} through {names:?}:\n{}", write(&password));
        assert_eq!(position_of(&report, &other), None);
        found_count += usize::from(is_found);
        warning_count += usize::from(has_warning);

        let clean = search(format!("start\n{}\nend\n", write("nothing to see")), &[&password]).unwrap();
        assert_eq!((position_of(&clean, &password), warnings(&clean)), (None, String::new()), "{names:?}");
    }
    assert!(found_count * 100 >= CASES * 99, "{found_count} of {CASES} were found");
    assert!(warning_count * 100 <= CASES, "{warning_count} of {CASES} had a warning");
}
