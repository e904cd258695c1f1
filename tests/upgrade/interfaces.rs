//! The public interfaces keep everything that a release had.
//!
//! An interface is a set of items of the form `subject: member`, such as a field of a message. Its file in `baselines/`
//! has a section for each release with the items that the release added, grouped as `subject: member; member`.

mod macro_rules;
mod openapi;
mod proto;
mod rust;
mod scripts;

use std::collections::{BTreeMap, BTreeSet};
use std::fmt::Write as _;
use std::fs;
use std::path::{Path, PathBuf};
use std::process::Command;

use harness::surroundings;
use tempfile::TempDir;

use crate::cli::run_tool;
use crate::cluster::temporary_directory;
use crate::release::{Release, repository_root, suite_directory};

type Items = BTreeSet<String>;

const INTERFACES: [&str; 5] = ["proto", "openapi", "rust", "python", "typescript"];

#[test]
fn protos_keep_released_items() {
    assert_nothing_lost("proto", &proto::items(repository_root()));
}

#[tokio::test]
async fn openapi_document_keeps_released_items() {
    assert_nothing_lost("openapi", &openapi::served_items(&surroundings::revolve_bin()).await);
}

#[test]
fn rust_sdk_keeps_released_items() {
    assert_nothing_lost("rust", &rust::items(repository_root()));
}

#[test]
fn python_client_keeps_released_items() {
    assert_nothing_lost("python", &scripts::python_items(repository_root()));
}

#[test]
fn typescript_client_keeps_released_items() {
    assert_nothing_lost("typescript", &scripts::typescript_items(repository_root()));
}

pub fn has_baselines(release: &Release) -> bool {
    let heading = section_heading(release);
    INTERFACES
        .iter()
        .all(|interface| fs::read_to_string(baseline_path(interface)).unwrap().contains(&heading))
}

/// Writes the section of `release` in each baseline, from its sources in git and from its binary.
pub async fn record_baselines(release: &Release) {
    let sources = temporary_directory();
    let (root, archive) = (sources.path(), sources.path().join("sources.tar"));
    run_tool(
        Command::new("git")
            .current_dir(repository_root())
            .args(["archive", &release.commit, "-o"])
            .arg(&archive),
    );
    run_tool(Command::new("tar").current_dir(root).arg("-xf").arg(&archive));

    record_section(release, "proto", &proto::items(root));
    record_section(release, "rust", &rust::items(root));
    // 0.1.0 had no HTTP API, and so no clients for it.
    if release.is_at_least("0.2.0") {
        record_section(release, "openapi", &openapi::served_items(&release.binary()).await);
        record_section(release, "python", &scripts::python_items(root));
        record_section(release, "typescript", &scripts::typescript_items(root));
    } else {
        for interface in ["openapi", "python", "typescript"] {
            record_section(release, interface, &Items::new());
        }
    }
}

fn assert_nothing_lost(interface: &str, current: &Items) {
    let read = |name| parse_baseline(&fs::read_to_string(baseline_path(name)).unwrap());
    let required = &read(interface) - &read("accepted-removals");
    assert!(!required.is_empty(), "the baseline of `{interface}` is empty");
    let lost = lost_items(&required, current);
    assert!(lost.is_empty(), "released items were removed or changed:\n{}", format_baseline(&lost));
}

fn lost_items<'a>(released: &'a Items, current: &'a Items) -> Vec<&'a str> {
    released.difference(current).map(String::as_str).collect()
}

/// Replaces the section of `release`, or appends it.
fn record_section(release: &Release, interface: &str, items: &Items) {
    let (path, heading) = (baseline_path(interface), section_heading(release));
    let text = fs::read_to_string(&path).unwrap();
    let (earlier, rest) = text.split_once(&heading).unwrap_or((&text, ""));
    let later = rest.find("\n## ").map_or("", |start| &rest[start..]);
    let added = format_baseline(&lost_items(items, &parse_baseline(earlier)));
    fs::write(path, format!("{earlier}{heading}{added}{later}")).unwrap();
}

fn parse_baseline(text: &str) -> Items {
    let mut items = Items::new();
    for line in text.lines().filter(|line| !line.is_empty() && !line.starts_with('#')) {
        let (subject, members) = split_item(line);
        items.extend(members.split("; ").map(|member| format!("{subject}: {member}")));
    }
    items
}

fn format_baseline(items: &[&str]) -> String {
    let mut subjects = BTreeMap::<&str, Vec<&str>>::new();
    for (subject, member) in items.iter().map(|item| split_item(item)) {
        subjects.entry(subject).or_default().push(member);
    }
    let mut text = String::new();
    for (subject, members) in subjects {
        writeln!(text, "{subject}: {}", members.join("; ")).unwrap();
    }
    text
}

fn split_item(item: &str) -> (&str, &str) {
    item.split_once(": ").unwrap_or_else(|| panic!("expected `subject: member`, found `{item}`"))
}

fn section_heading(release: &Release) -> String {
    format!("\n## {}\n", release.version)
}

fn baseline_path(name: &str) -> PathBuf {
    suite_directory().join(format!("baselines/{name}.txt"))
}

/// Writes `files` to a source tree, and returns the items that are lost when `removed` is deleted from them.
fn lost_by_removing(removed: &[&str], files: &[(&str, &str)], extract: fn(&Path) -> Items) -> Vec<String> {
    let source_tree = |removed: &[&str]| -> TempDir {
        let root = temporary_directory();
        for (name, text) in files {
            let path = root.path().join(name);
            fs::create_dir_all(path.parent().unwrap()).unwrap();
            fs::write(path, removed.iter().fold((*text).to_owned(), |text, part| text.replace(part, "")))
                .unwrap();
        }
        root
    };
    let released = extract(source_tree(&[]).path());
    let baseline = parse_baseline(&format_baseline(&lost_items(&released, &Items::new())));
    lost_items(&baseline, &extract(source_tree(removed).path())).into_iter().map(Into::into).collect()
}
