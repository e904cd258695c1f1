use std::fs;

use provider_sdk::KindSource as _;

use super::*;
use crate::{
    CATALOG, KeyFormat, MAX_RECIPE_BYTES, Recipes, check_recipe, declares_key_pattern, parse_recipe,
    read_directory, schema::Role,
};

#[test]
fn catalog_recipes_are_valid_and_documented() {
    let errors = Vec::from_iter(CATALOG.iter().filter_map(|(name, text)| check_recipe(name, text).err()));
    assert!(errors.is_empty(), "{errors:#?}");
    for (name, text) in CATALOG {
        let recipe = parse_recipe(name, text).unwrap();
        assert_eq!(*recipe.name, *name);
        assert_eq!(
            declares_key_pattern(text),
            recipe.keys.pattern.is_some(),
            "{name}: write `keys` on one line"
        );
        let describes_setup = !recipe.rights.is_empty() && !recipe.account.is_empty();
        assert!(recipe.tested.is_some() && (describes_setup || recipe.kind == Role::Key), "{name}");
    }
}

#[test]
fn each_key_has_exactly_one_format_in_the_catalog() {
    let x = |count| "a".repeat(count);
    for (expected, key) in [
        ("cloudflare-api-token", format!("cfut_{}", x(48))),
        ("confluent-api-key", format!("cflt{}", x(60))),
        ("entra-client-secret", format!("abc8Q~{}", x(34))),
        ("github-token", format!("github_pat_{}_{}", x(22), x(59))),
        ("gitlab-token", format!("glpat-{}.01.{}", x(38), x(9))),
        ("google-api-key", format!("AIza{}", x(35))),
        ("grafana-token", format!("glsa_{}_{}", x(32), x(8))),
        ("mongodb-atlas-client-secret", format!("mdb_sa_sk_{}", x(40))),
        ("openai-api-key", format!("sk-svcacct-{0}T3BlbkFJ{0}", x(74))),
        ("sendgrid-api-key", format!("SG.{}.{}", x(22), x(43))),
        ("slack-token", format!("xoxp-1-2-3-{}", x(32))),
        ("", x(40)),
    ] {
        let formats = KeyFormat::all().into_iter().filter(|format| format.matches(&key));
        assert_eq!(String::from_iter(formats.map(KeyFormat::recipe_name)), expected);
    }
}

#[test]
fn a_key_recipe_uses_only_the_key_and_a_url() {
    let (name, text) = CATALOG.iter().find(|(name, _)| *name == "gitlab-token").unwrap();
    assert!(Recipes.find_target(name).is_none() && Recipes.find_store(name).is_none());
    for (old, new, message) in [
        ("keys:", "#", "needs `keys.pattern`"),
        ("hosts:", "access: {token: {help: A token.}}\nhosts:", "has no `access`"),
        ("hosts:", "  owner: {help: An owner.}\nhosts:", "exactly one parameter"),
        ("{{ password }}", "{{ id }}", "unknown variable `id`"),
        ("retire:", "sever:", "`retire` is missing"),
    ] {
        let error = check_recipe(name, &text.replace(old, new)).unwrap_err().to_string();
        assert!(error.contains(message), "{error}");
    }
}

#[test]
fn mistakes_are_reported_with_file_and_line() {
    for (old, new, line, message) in [
        ("acme-mail", "Acme Mail", 1, "lower-case"),
        ("kind: target", "kind: tagret", 2, "tagret"),
        ("  url: {help", "\turl: {help", 8, "tab"),
        ("[\"{{ params.url }}\"]", "[\"{{ access.token }}\"]", 11, "unknown variable `access`"),
        ("access.token", "access.key", 12, "unknown secret `key`"),
        ("{bearer:", "{baerer:", 12, "unknown field `baerer`"),
        ("\"{{ access.token }}\"", "{{ access.token }}", 12, "put quotes"),
        ("- method", "  method", 43, "expected a list"),
        ("365d", "soon", 13, "a duration"),
        ("max: 5", "origin: generated", 20, "`issue` would never run"),
        (
            "params.url }}/projects",
            "params.ulr }}/projects",
            21,
            "unknown parameter `ulr`; available here: url",
        ),
        ("{{ account }}", "{{ account }", 21, "syntax error"),
        ("{{ account }}", "{{ access.token[:99] }}", 21, "servers log URLs"),
        ("{{ account }}", "{ random }", 21, "double braces: `{{ random }}`"),
        ("of the API}", "of the API, right: params.url}", 8, "`describe` must return `url`"),
        ("API token}", "API token, idParam: id}", 1, "`idParam` names `id`"),
        ("issue:", "install:", 20, "origin: generated"),
        ("rfc3339", "rfc3999", 22, "unknown filter `rfc3999`"),
        ("      json:", "      jsno:", 22, "unknown field `jsno`"),
        ("id: body.id", "id: \"{{ body.id }}\"", 23, "is an expression"),
        ("id: body.id", "id: created.body.id", 23, "unknown variable `created`"),
        ("{password: body", "{key: body", 24, "must include `password`"),
        ("expires: body", "lastUsed: body", 25, "has no result `lastUsed`"),
        ("  items: items\n", "", 28, "needs the result `items`"),
        ("retire:", "sever:", 1, "`retire` is missing"),
        ("method: DELETE", "text: |\n        one\n        {{ 1 + }}", 45, "syntax error"),
    ] {
        let error = check_recipe("r.yaml", &guide_recipe(MAIL, &[(old, new)])).unwrap_err();
        assert_contains(&error, &format!("r.yaml:{line}: "));
        assert_contains(&error, message);
    }
}

#[test]
fn a_directory_is_read_as_editors_save_it() {
    let directory = tempfile::tempdir().unwrap();
    let save = |file, bytes: &[u8]| fs::write(directory.path().join(file), bytes).unwrap();
    let from_windows = |name| format!("\u{feff}{}", guide_recipe(name, &[]).replace('\n', "\r\n"));
    save("a.yaml", from_windows(MAIL).as_bytes());
    save("b.YML", &Vec::from_iter(from_windows(CONFIG).encode_utf16().flat_map(u16::to_le_bytes)));
    save("._a.yaml", b"\xff");
    save("a.yaml~", b"\xff");
    Recipes.load_directory(directory.path()).unwrap();
    assert!(Recipes.find_target(MAIL).is_some() && Recipes.find_store(CONFIG).is_some());
    assert!(Recipes.find_store(MAIL).is_none());

    for (content, message) in [
        (from_windows(MAIL), "c.yaml:1: the name `acme-mail` is already used by"),
        ("#".repeat(MAX_RECIPE_BYTES + 1), "at most 256 KiB"),
        (String::new(), "c.yaml:1: "),
    ] {
        save("c.yaml", content.as_bytes());
        assert_contains(read_directory(directory.path()).err().unwrap(), message);
    }
}

#[test]
fn a_users_recipe_replaces_the_catalogs() {
    let (directory, (name, _)) = (tempfile::tempdir().unwrap(), CATALOG[0]);
    fs::write(directory.path().join("own.yaml"), guide_recipe(MAIL, &[(MAIL, name)])).unwrap();
    Recipes.load_directory(directory.path()).unwrap();
    assert_eq!(Recipes.find_target(name).unwrap().description().about, "API keys of Acme Mail");
}

#[test]
fn parameters_are_validated_and_fill_later_defaults() {
    let params =
        "region: {help: r, pattern: '[a-z]+'}\n  url: {default: 'https://{{ params.region }}.test', help";
    let kind = load(&guide_recipe(MAIL, &[("url: {help", params)]));
    let host = |given: Edits<'_>| {
        let settings =
            kind.settings(&given.iter().map(|&(name, value)| (name.into(), value.into())).collect());
        settings.map(|settings| settings.hosts[0].to_string())
    };
    assert_eq!(host(&[("region", "eu")]).unwrap(), "https://eu.test/");
    assert_contains(host(&[]).unwrap_err(), "`region` is missing");
    assert_contains(host(&[("region", "eu/x")]).unwrap_err(), "must match");
    assert_contains(host(&[("region", "eu"), ("url", "http://eu.test")]).unwrap_err(), "`url` is invalid");
}

#[test]
fn mutated_and_deeply_nested_recipes_cause_no_panic() {
    for part in ["(", "[", "-", "not ", "id~", "id.", "id|"] {
        for count in [10, 120, 250, 2_000] {
            let nested = format!("id: '{}id'", part.repeat(count));
            check_recipe("r.yaml", &guide_recipe(MAIL, &[("id: body.id", &nested)])).unwrap_err();
        }
    }
    let seeds = [MAIL, DATABASE, CONFIG].map(|name| guide_recipe(name, &[]));
    fuzzing::survives_text(500, &seeds.each_ref().map(String::as_str), |text| {
        drop(check_recipe("r.yaml", text))
    });
}
