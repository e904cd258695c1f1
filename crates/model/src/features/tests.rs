//! Checks the rule that the compiler cannot: a method that a feature adds to a type of the core needs no import.

use std::{
    fs,
    path::{Path, PathBuf},
};

/// The files below `directory`, without tests and comments.
fn sources(directory: &Path) -> Vec<(PathBuf, String)> {
    let mut found = Vec::new();
    for path in fs::read_dir(directory).unwrap().map(|entry| entry.unwrap().path()) {
        if path.file_stem().unwrap() == "tests" {
            continue;
        } else if path.is_dir() {
            found.extend(sources(&path));
        } else {
            let text = fs::read_to_string(&path).unwrap();
            let code = text.split("#[cfg(test)]\nmod tests {").next().unwrap().lines();
            found.push((
                path,
                code.filter(|line| !line.trim_start().starts_with("//")).collect::<Vec<_>>().join("\n"),
            ));
        }
    }
    found
}

/// The names of the tables and methods that `code` adds to the core's types.
fn added_methods(code: &str) -> Vec<&str> {
    let heads = ["impl State {", "impl<'a> FindingSearch<'a> {", "impl LeaseTemplate {", "feature_tables! {"];
    let blocks = heads.iter().flat_map(|head| code.split(head).skip(1));
    let lines = blocks.flat_map(|block| block.split("\n}").next().unwrap().lines());
    let declarations = lines.filter_map(|line| line.strip_prefix("    pub")?.split_once(' '));
    let names = declarations.map(|(_, rest)| rest.rsplit("fn ").next().unwrap());
    names.map(|rest| rest.split(['(', '<', ':']).next().unwrap()).collect()
}

#[test]
fn the_core_reaches_features_only_through_the_hooks() {
    let root = Path::new(env!("CARGO_MANIFEST_DIR")).join("src");
    let (features, core): (Vec<_>, Vec<_>) =
        sources(&root).into_iter().partition(|(path, _)| path.starts_with(root.join("features")));
    let methods: Vec<_> = features.iter().flat_map(|(_, code)| added_methods(code)).collect();
    assert!(["advance_leaks", "incidents", "rights_unused"].iter().all(|name| methods.contains(name)));
    for (path, code) in core {
        let code: String = code.split_whitespace().collect();
        for import in code.split("features::").skip(1) {
            assert!(import.starts_with("hooks"), "{} imports a feature", path.display());
        }
        for call in methods.iter().flat_map(|name| [format!("self.{name}("), format!("state.{name}(")]) {
            assert!(!code.contains(&call), "{} calls `{call}`: add a hook instead", path.display());
        }
    }
}
