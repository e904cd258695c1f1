//! The `exec` target, tested with the example program from the guide.

use std::{
    fs,
    os::unix::fs::{PermissionsExt as _, symlink},
};

use model::resource::credential::Strategy;
use provider_sdk::NodeSettings;

use crate::exam::{TestTarget, assert_covered};

const GUIDE: &str = include_str!("../../../docs/guides/programs.md");

#[tokio::test]
async fn example_program_from_the_guide_passes_the_conformance_suite() {
    let directory = tempfile::tempdir().unwrap();
    let programs = directory.path().join("erp");
    fs::create_dir(&programs).unwrap();
    fs::set_permissions(&programs, fs::Permissions::from_mode(0o755)).unwrap();
    let (_, code) = GUIDE.split_once("```python\n").unwrap();
    let (code, _) = code.split_once("```").unwrap();
    fs::write(programs.join("probe"), code).unwrap();
    fs::set_permissions(programs.join("probe"), fs::Permissions::from_mode(0o755)).unwrap();
    for verb in ["install", "retire"] {
        symlink("probe", programs.join(verb)).unwrap();
    }
    let subject = TestTarget {
        kind: "exec",
        params: [("programs", "erp".to_owned())].into(),
        password: None,
        strategy: Strategy::AlternatingUsers { usernames: ["orders_a".into(), "orders_b".into()] },
        role: None,
        application: None,
        node: NodeSettings { exec_folder: Some(directory.path().to_owned()), ..NodeSettings::default() },
        outage: None,
    };
    let reports = subject.run_suite().await;
    assert_covered("exec", "the program of its guide", &reports);
}
