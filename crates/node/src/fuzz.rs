//! Entry points for the fuzz targets in `fuzz/`. Each must return for any input.

/// Panics if the text verifies as a receipt against a key that never signed one.
pub fn task_receipt(text: &str) {
    let mut keys = crate::features::leases::receipt::TrustedKeys::default();
    let set =
        r#"{"keys": [{"kty": "OKP", "crv": "Ed25519", "x": "11qYAYKxCrfVS_7TyWQHOg7hcvPapiMlrwIaaPcHURo"}]}"#;
    assert_eq!(keys.add_jwk_set(set), Ok(()));
    assert!(crate::features::leases::receipt::verify_receipts(text, &keys).is_err());
    let _ = keys.add_jwk_set(text);
}
