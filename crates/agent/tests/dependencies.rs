//! The agent is built on the SDK alone.

use std::{collections::BTreeSet, process::Command};

#[test]
fn the_agent_depends_only_on_the_sdk_and_leaf_crates() {
    let tree = Command::new(env!("CARGO"))
        .args(["tree", "--frozen", "--package=revolve-agent", "--edges=normal", "--prefix=none"])
        .current_dir(env!("CARGO_MANIFEST_DIR"))
        .output()
        .unwrap();
    assert!(tree.status.success(), "{}", String::from_utf8_lossy(&tree.stderr));
    let tree = String::from_utf8(tree.stdout).unwrap();
    // Only the crates of this workspace are listed with a path.
    let local: BTreeSet<&str> =
        tree.lines().filter(|line| line.contains(" (/")).filter_map(|line| line.split(' ').next()).collect();
    assert_eq!(local, ["revolve-agent", "revolve-api", "revolve-client", "revolve-text", "tls"].into());
}
