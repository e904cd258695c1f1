use revolve_client::proto::GetSecretResponse;
use serde_json::json;

use super::*;
use crate::binding::spec::CredentialBindingSpec;

const PASSWORD: &str = "new/password";

/// A Secret whose key `KEY` belongs to `managers`, who wrote it in this order.
fn secret(text: &str, managers: &[&str]) -> Secret {
    let entries = managers.iter().zip(1..).map(|(manager, day)| {
        json!({"manager": manager, "time": format!("2030-01-0{day}T00:00:00Z"), "fieldsV1": {"f:data": {".": {}, "f:KEY": {}}}})
    });
    let secret = json!({"metadata": {"managedFields": Vec::from_iter(entries)}, "data": {"KEY": ByteString(text.into())}});
    serde_json::from_value(secret).unwrap()
}

fn plan(keys: &[(&str, &str)], write_secret: Option<bool>, existing: &Secret) -> String {
    let keys = keys.iter().map(|(key, source)| (key.to_string(), source.to_string())).collect();
    let binding =
        CredentialBinding::new("db", CredentialBindingSpec { keys, write_secret, ..Default::default() });
    let value =
        CredentialValue::new("db", GetSecretResponse { password: PASSWORD.into(), ..Default::default() });
    let outcome = BoundSecret::new(&binding, &value, existing.clone()).and_then(|secret| {
        secret.check_other_writers(|_| false, &["revolve-binding/live".into()])?;
        Ok(match (secret.needs_write(), secret.is_right()) {
            (true, _) => format!("write {:?}", secret.keys()),
            (false, true) => format!("keep since {}", secret.revision_of(&secret.keys())?.updated),
            (false, false) => "wait".into(),
        })
    });
    outcome.unwrap_or_else(|error| error.to_string())
}

#[test]
fn an_unchanged_value_is_not_written_and_dates_from_its_first_writer() {
    let existing = secret(PASSWORD, &["kubectl-create", "revolve-binding/db"]);
    assert_eq!(plan(&[("KEY", "password")], None, &existing), "keep since 2030-01-01T00:00:00Z");
    assert_eq!(plan(&[], None, &Secret::default()), r#"write ["password", "username"]"#);
}

#[test]
fn keys_are_taken_over_from_people_but_not_from_controllers() {
    for (manager, write_secret, expected) in [
        ("kubectl-edit", None, "write ["),
        ("revolve-binding/deleted", None, "write ["),
        ("argocd-controller", None, "is managed by `argocd-controller`"),
        ("argocd-controller", Some(true), "write ["),
        ("revolve-binding/live", Some(true), "different keys"),
    ] {
        let plan = plan(&[("KEY", "password")], write_secret, &secret("old", &[manager]));
        assert!(plan.contains(expected), "{manager}: {plan}");
    }
}

#[test]
fn another_tools_secret_is_current_once_any_key_contains_the_password() {
    assert_eq!(plan(&[], Some(false), &Secret::default()), "wait");
    assert_eq!(plan(&[], Some(false), &secret("db://app:old@host", &["eso"])), "wait");
    assert!(plan(&[], Some(false), &secret("db://app:new%2Fpassword@host", &["eso"])).starts_with("keep"));
}

#[test]
fn a_wrong_template_names_its_key_and_no_value() {
    let error = plan(&[("URL", "{{password}}@{{hots}}")], None, &Secret::default());
    assert!(
        error.starts_with("key `URL`: ") && error.contains("hots") && !error.contains(PASSWORD),
        "{error}"
    );
}
