use base64::prelude::{BASE64_STANDARD, Engine as _};
use provider_sdk::Fault;

use super::assert_contains;
use crate::{
    scope::Scope,
    template::{PLAIN, TEXT, Template},
    yaml::Located,
};

fn scope() -> Scope {
    let mut scope = Scope::new("r.yaml", "test");
    scope.set("x", "a/b &'\"\\<");
    scope
}

fn template(source: &str) -> Template {
    Located { inner: source.to_owned(), line: 7 }.into()
}

fn evaluate(expression: &str) -> String {
    scope().render(&PLAIN, &template(&format!("{{{{ {expression} }}}}"))).map_err(Fault::from).unwrap()
}

#[test]
fn a_value_cannot_change_the_structure_of_a_url() {
    let url = |source: &str| scope().render_url(&template(source)).map_err(Fault::from);
    let escaped = url("{{ 'https://h/v1/' }}/{{ x | safe }}/{{ 'a/b?' | path }}").unwrap();
    assert_eq!(escaped, "https://h/v1/a%2Fb%20%26%27%22%5C%3C/a/b%3F");
    for value in ["''", "'..'", "none", "x.missing", "'a/../b' | path"] {
        assert_contains(url(&format!("https://h/{{{{ {value} }}}}")).unwrap_err(), "r.yaml:7");
    }
}

#[test]
fn json_keeps_types_and_forms_repeat_names() {
    let json = |yaml| scope().render_json(&serde_saphyr::from_str(yaml).unwrap()).map_err(Fault::from);
    let yaml = r#"{a: "{{ 1 + 1 }}", b: "{{ none }}", c: null, d: ["-{{ x }}", "1"], e: "{{ 1 if false }}", "{{ 'f' }}": "{{ {'g': {'h': true}} }}"}"#;
    let expected =
        serde_json::json!({"a": 2, "c": null, "d": ["-a/b &'\"\\<", "1"], "f": {"g": {"h": true}}});
    assert_eq!(json(yaml).unwrap(), expected);
    assert_contains(json("a: '{{ x.missing }}'").unwrap_err(), "x.missing");
    let form = serde_saphyr::from_str(r#"{a: "{{ ['&', 2] }}", b: "{{ none }}", c: true}"#).unwrap();
    assert_eq!(scope().render_form(&form).ok().unwrap(), "a=%26&a=2&c=true");
}

#[test]
fn text_needs_an_escaping_filter() {
    let text = |source| scope().render(&TEXT, &template(source)).map_err(Fault::from);
    assert_contains(text("{{ x }}").unwrap_err(), "needs a filter");
    assert_eq!(text("{{ x | sql_string }} {{ x | sql_name }}").unwrap(), r#"'a/b &''"\<' "a/b &'""\<""#);
    assert_eq!(text("{{ x | quote(\"'\") }} {{ '<&' | xml }}").unwrap(), r#"'a/b &\'"\\<' &lt;&amp;"#);
    assert_contains(
        text("{% for a in range(999) %}{% for b in range(999) %}{% endfor %}{% endfor %}").unwrap_err(),
        "fuel",
    );
}

#[test]
fn filters_give_known_results() {
    for (expression, expected) in [
        ("{'a': [{'x': 1, 'y': 2}], 'b': 3} | without(['a.*.x', 'b']) | tojson", r#"{"a":[{"y":2}]}"#),
        ("'-_8' | b64decode | b64encode", "+/8="),
        ("('abc' | sha256)[:8]", "ba7816bf"),
        // RFC 4231, test case 2.
        (
            "'what do ya want for nothing?' | hmac_sha256('Jefe')",
            "W9zBRr9gdU5qBCQmCJV1x1oAPwidJzmDnexYuWTsOEM=",
        ),
        ("'<C>7</C>' | capture('<C>(.*?)</C>')", "7"),
        ("1700000000 | http_date", "Tue, 14 Nov 2023 22:13:20 GMT"),
        ("('2030-01-31' | timestamp + '1d' | seconds) | rfc3339", "2030-02-01T00:00:00Z"),
        ("'Tue, 14 Nov 2023 22:13:20 GMT' | timestamp", "1700000000"),
        ("none | date is none", "true"),
        (
            "(jwt({'a': 1}, 'k' * 32, {'alg': 'HS256', 'kid': 'z'}) | split('.') | first | b64decode | fromjson).kid",
            "z",
        ),
    ] {
        assert_eq!(evaluate(expression), expected);
    }
    let key = crypto_box::SecretKey::from([7; 32]);
    let sealed = evaluate(&format!("'hello' | sealed_box('{}')", BASE64_STANDARD.encode(key.public_key())));
    assert_eq!(key.unseal(&BASE64_STANDARD.decode(sealed).unwrap()).unwrap(), b"hello");
}
