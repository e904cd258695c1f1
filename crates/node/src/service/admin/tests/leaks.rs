//! Leak checks during an upgrade. `tests/e2e/quick/leak_api.rs` covers the rest.

use super::*;

#[tokio::test]
async fn a_leak_check_below_level_4_is_an_error_and_not_an_all_clear() {
    let node = TestNode::start();
    let request = v1::CheckLeaksRequest { digests: vec![vec![7; 32]] };
    assert_eq!(format!("{request:?}"), r#"CheckLeaksRequest { digests: "[redacted]" }"#);
    let status = node.admin().check_leaks(node.request("operator", request)).await.unwrap_err();
    assert_eq!(reason(&status), "unsupported");
    assert!(status.message().contains("feature level 4"), "{status}");
}
