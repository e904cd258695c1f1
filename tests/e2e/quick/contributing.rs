//! The checklists of CONTRIBUTING.md name every file that their examples touch, and only files that exist.

use std::{path::Path, process::Command};

const GUIDE: &str = include_str!("../../../CONTRIBUTING.md");

#[test]
fn the_checklists_are_complete() {
    let root = Path::new(env!("CARGO_MANIFEST_DIR")).join("..");
    let examples = [
        (
            "**A kind of resource**",
            "(Put|Remove|Unknown|Kind::|Wire::|message )SignIn|SignInName|pub mod sign_in|SignIn = [0-9]",
        ),
        ("**A command**", "CloseFinding|Close = \"close\""),
    ];
    for (title, pattern) in examples {
        let checklist = GUIDE.split_once(title).unwrap().1.split("\n**").next().unwrap();
        let is_product =
            |path: &&str| !["tests", "fuzz", "released", "sign_in.rs"].iter().any(|part| path.contains(part));
        let mut listed: Vec<_> =
            checklist.split('`').filter(|it| root.join(it).is_file()).filter(is_product).collect();
        let found =
            Command::new("grep").args(["-rlE", pattern, "crates", "proto"]).current_dir(&root).output();
        let found = String::from_utf8(found.unwrap().stdout).unwrap();
        let mut touched: Vec<_> = found.lines().filter(is_product).collect();
        listed.sort_unstable();
        touched.sort_unstable();
        assert_eq!(listed, touched, "{title}");
    }
}
