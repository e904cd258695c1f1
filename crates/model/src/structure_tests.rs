//! Checks the rules of the crate's documentation that the compiler cannot: a method of the state needs no import.

use std::{
    collections::{BTreeMap, BTreeSet},
    fs,
    path::Path,
};

/// The folders of each part, from the lowest to the highest. A file belongs to the longest entry that begins its path.
const PARTS: &[&[&str]] = &[
    &["index", "finding"],
    &["audit", "history"],
    &["resource"],
    &["access"],
    &["feed"],
    &["process/grant"],
    &["process", "evidence"],
    &["revocation"],
    &["cluster"],
    &["restore", "ledger", "retention"],
    &["features"],
    &["engine"],
];
/// The modules that name every part: the first holds their tables, and the second lists the calls between them.
const CONNECTING_MODULES: [&str; 2] = ["state", "hooks"];
const MAX_CYCLE_MODULES: usize = 10;

/// A source file, without its tests and comments.
struct Source {
    /// Below `src`, without the extension.
    path: String,
    code: String,
}

impl Source {
    fn all() -> Vec<Self> {
        let mut found = Vec::new();
        Self::collect(&Path::new(env!("CARGO_MANIFEST_DIR")).join("src"), "", &mut found);
        found
    }

    fn collect(directory: &Path, prefix: &str, found: &mut Vec<Self>) {
        for file in fs::read_dir(directory).unwrap().map(|entry| entry.unwrap().path()) {
            let path = format!("{prefix}{}", file.file_stem().unwrap().to_str().unwrap());
            if path.ends_with("tests") || path == "fuzz" {
                continue;
            } else if file.is_dir() {
                Self::collect(&file, &format!("{path}/"), found);
            } else {
                let text = fs::read_to_string(&file).unwrap();
                let lines = text.split("#[cfg(test)]\nmod tests {").next().unwrap().lines();
                let code =
                    Vec::from_iter(lines.filter(|line| !line.trim_start().starts_with("//"))).join("\n");
                found.push(Self { path, code });
            }
        }
    }

    fn module(&self) -> &str {
        self.path.split('/').next().unwrap()
    }

    /// The position of its part in [`PARTS`].
    fn height(&self) -> Option<usize> {
        let folders =
            PARTS.iter().enumerate().flat_map(|(height, part)| part.iter().map(move |it| (height, it)));
        let matching = folders.filter(|(_, folder)| self.path.starts_with(**folder));
        matching.max_by_key(|(_, folder)| folder.len()).map(|(height, _)| height)
    }

    /// The tables and methods that it adds to the core's types, each with whether it can change the state.
    fn added_methods(&self) -> Vec<(&str, bool)> {
        let heads =
            ["impl State {", "impl<'a> FindingSearch<'a> {", "impl LeaseTemplate {", "owned_tables! {"];
        let blocks = heads.iter().flat_map(|head| self.code.split(head).skip(1));
        let items = blocks.flat_map(|block| block.split("\n}").next().unwrap().split("\n    pub").skip(1));
        let signatures = items.map(|item| item.split(['{', ';']).next().unwrap().split_once(' ').unwrap().1);
        let name_of = |it| {
            str::trim_start_matches(it, "const ")
                .trim_start_matches("fn ")
                .split(['(', '<', ':'])
                .next()
                .unwrap()
        };
        signatures.map(|signature| (name_of(signature), signature.contains("&mut self"))).collect()
    }

    /// The methods that it calls on the state.
    fn called_methods(&self) -> BTreeSet<String> {
        let code: String = self.code.split_whitespace().collect();
        let calls = ["self.", "state."].into_iter().flat_map(|receiver| code.split(receiver).skip(1));
        calls.filter_map(|call| Some(call.split_once('(')?.0.to_owned())).collect()
    }

    /// The first segment of every path that begins with `crate::`.
    fn imported_modules(&self) -> BTreeSet<&str> {
        let mut imported = BTreeSet::new();
        for path in self.code.split("crate::").skip(1) {
            imported.insert(first_word(path));
            let mut depth = 0;
            for (index, character) in path.char_indices() {
                depth += i32::from(character == '{') - i32::from(character == '}');
                if depth == 0 {
                    break;
                } else if depth == 1 && (index == 0 || character == ',') {
                    imported.insert(first_word(path[index + 1..].trim_start()));
                }
            }
        }
        imported
    }
}

fn first_word(code: &str) -> &str {
    code.split(|character: char| !character.is_alphanumeric() && character != '_').next().unwrap()
}

#[test]
fn a_part_changes_a_higher_one_only_through_the_hooks() {
    let sources = Source::all();
    let mut owners = BTreeMap::new();
    for source in &sources {
        let changing = source.added_methods().into_iter().filter(|(_, can_change)| *can_change);
        owners.extend(changing.map(|(name, _)| (name, source)));
    }
    assert_eq!(owners["check_drains"].path, "process/rotation/overlap");
    for (name, owner) in &owners {
        assert!(owner.height().is_some() || owner.module() == "state", "`{name}` belongs to no part");
    }
    for caller in sources.iter().filter(|source| source.height().is_some()) {
        for name in caller.called_methods() {
            let is_higher = owners.get(name.as_str()).is_some_and(|owner| owner.height() > caller.height());
            assert!(!is_higher, "{} calls `{name}` of a higher part: add a hook instead", caller.path);
        }
    }
}

#[test]
fn the_core_reads_features_only_through_the_hooks() {
    let (features, core): (Vec<_>, Vec<_>) =
        Source::all().into_iter().partition(|it| it.module() == "features");
    let methods: Vec<_> = features.iter().flat_map(Source::added_methods).map(|(name, _)| name).collect();
    assert!(["advance_leaks", "incidents", "rights_unused"].iter().all(|name| methods.contains(name)));
    for source in core.iter().filter(|source| source.module() != "hooks") {
        assert!(!source.imported_modules().contains("features"), "{} imports a feature", source.path);
        for name in source.called_methods() {
            assert!(!methods.contains(&name.as_str()), "{} calls `{name}`: add a hook instead", source.path);
        }
    }
}

#[test]
fn no_import_cycle_has_more_than_ten_modules() {
    let sources = Source::all();
    let mut imports = BTreeMap::<&str, BTreeSet<&str>>::new();
    for source in sources.iter().filter(|source| !CONNECTING_MODULES.contains(&source.module())) {
        imports.entry(source.module()).or_default().extend(source.imported_modules());
    }
    // A macro imports the commands.
    let list = &sources.iter().find(|source| source.path == "command").unwrap().code;
    imports
        .get_mut("command")
        .unwrap()
        .extend(list.split(" in ").skip(1).map(first_word).chain(["features"]));
    let reachable_from = |start: &str| {
        let (mut reached, mut open) = (BTreeSet::new(), Vec::from_iter(&imports[start]));
        while let Some(module) = open.pop() {
            if imports.contains_key(module) && reached.insert(*module) {
                open.extend(&imports[module]);
            }
        }
        reached
    };
    assert!(reachable_from("engine").contains("table"));
    for module in imports.keys() {
        let is_in_cycle = |other: &&str| reachable_from(other).contains(module);
        let cycle: Vec<&str> = reachable_from(module).into_iter().filter(is_in_cycle).collect();
        assert!(cycle.len() <= MAX_CYCLE_MODULES, "these modules import each other: {cycle:?}");
    }
}
