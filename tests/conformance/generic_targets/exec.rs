//! Programs of one's own: those that the guide shows.

use std::{
    fs,
    os::unix::fs::{PermissionsExt as _, symlink},
};

use model::resource::credential::Strategy;
use provider_sdk::NodeSettings;

use crate::exam::{Examined, assert_covered};

const GUIDE: &str = include_str!("../../../docs/guides/programs.md");

#[tokio::test]
async fn the_program_of_the_guide_keeps_every_promise_of_a_target() {
    let folder = tempfile::tempdir().unwrap();
    let programs = folder.path().join("erp");
    fs::create_dir(&programs).unwrap();
    fs::set_permissions(&programs, fs::Permissions::from_mode(0o755)).unwrap();
    let (_, code) = GUIDE.split_once("```python\n").unwrap();
    let (code, _) = code.split_once("```").unwrap();
    fs::write(programs.join("probe"), code).unwrap();
    fs::set_permissions(programs.join("probe"), fs::Permissions::from_mode(0o755)).unwrap();
    for verb in ["install", "retire"] {
        symlink("probe", programs.join(verb)).unwrap();
    }
    let examined = Examined {
        kind: "exec",
        params: [("programs", "erp".to_owned())].into(),
        password: None,
        strategy: Strategy::AlternatingUsers { usernames: ["orders_a".into(), "orders_b".into()] },
        role: None,
        application: None,
        node: NodeSettings { exec_folder: Some(folder.path().to_owned()), ..NodeSettings::default() },
        outage: None,
    };
    let found = examined.pass().await;
    assert_covered("exec", "the program of its guide", &found);
}
