//! The mdBook preprocessor that makes links out of docs/ work on the site.
//!
//! Pages link to examples and other files by their paths in the repository. Each such file or directory becomes a page
//! below `repository/`, so the site is complete wherever it is hosted.

use std::collections::{BTreeMap, BTreeSet, btree_map::Entry};

use anyhow::{Context, Result, ensure};
use serde_json::{Value, json};

use super::repository_files;
use crate::cargo::workspace_root;

/// The page of one of these directories links to its files. The page of any other directory only names them.
const BROWSABLE_DIRECTORIES: [&str; 3] = ["deploy", "examples", "proto"];

const INDEX_TITLE: &str = "Files from the repository";

/// Reads mdBook's context and book from standard input, and prints the changed book.
pub fn run() -> Result<()> {
    let (_context, mut book): (Value, Value) = serde_json::from_reader(std::io::stdin().lock())?;
    let items = book["items"].as_array_mut().context("mdBook sent a book without `items`")?;
    let mut linked = BTreeSet::new();
    rewrite_chapters(items, &mut linked);

    let (files, mut pages) = (repository_files()?, BTreeMap::new());
    while let Some(path) = linked.pop_first() {
        if let Entry::Vacant(page) = pages.entry(path.clone()) {
            page.insert(rewrite_links(&render(&path, &files)?, &path, &mut linked));
        }
    }
    let links = pages.keys().map(|path| format!("- [`{path}`](../{})\n", site_path(path)));
    let index =
        format!("# {INDEX_TITLE}\n\nThe manual links to these files.\n\n{}", String::from_iter(links));
    let children = pages.iter().map(|(path, content)| chapter(path, &site_path(path), content, &[]));
    items.push(json!("Separator"));
    items.push(chapter(INDEX_TITLE, "repository/index.md", &index, &Vec::from_iter(children)));
    println!("{book}");
    Ok(())
}

fn chapter(name: &str, path: &str, content: &str, children: &[Value]) -> Value {
    json!({"Chapter": {"name": name, "path": path, "content": content, "sub_items": children, "parent_names": []}})
}

fn rewrite_chapters(items: &mut [Value], linked: &mut BTreeSet<String>) {
    for chapter in items.iter_mut().filter_map(|item| item.get_mut("Chapter")) {
        if let (Some(path), Some(content)) = (chapter["path"].as_str(), chapter["content"].as_str()) {
            chapter["content"] = rewrite_links(content, &format!("docs/{path}"), linked).into();
        }
        if let Some(children) = chapter["sub_items"].as_array_mut() {
            rewrite_chapters(children, linked);
        }
    }
}

/// Returns the Markdown that shows a file or directory.
fn render(path: &str, files: &[String]) -> Result<String> {
    let name = path.rsplit('/').next().unwrap_or(path);
    if files.iter().any(|file| file == path) {
        let text = std::fs::read_to_string(workspace_root().join(path))
            .with_context(|| format!("failed to read `{path}` as text; pictures belong in docs/"))?;
        return Ok(match name.rsplit_once('.').map_or("text", |(_, extension)| extension) {
            "md" => text,
            language => format!("# `{path}`\n\n``````{language}\n{}\n``````\n", text.trim_end()),
        });
    }
    let is_browsable = BROWSABLE_DIRECTORIES.iter().any(|it| path.split('/').next() == Some(it));
    let below = files.iter().filter_map(|file| file.strip_prefix(path)?.strip_prefix('/'));
    let entries: BTreeSet<_> = below.filter_map(|file| file.split_inclusive('/').next()).collect();
    ensure!(!entries.is_empty(), "the manual links to `{path}`, which is not in the repository");
    let lines = entries.iter().map(|entry| {
        if is_browsable { format!("- [`{entry}`]({name}/{entry})\n") } else { format!("- `{entry}`\n") }
    });
    Ok(format!("# `{path}/`\n\nThis directory of the repository contains:\n\n{}", String::from_iter(lines)))
}

/// Points the relative links in the file `source` at the site's pages, and adds their targets outside docs/ to `linked`.
fn rewrite_links(markdown: &str, source: &str, linked: &mut BTreeSet<String>) -> String {
    let to_root = "../".repeat(site_path(source).matches('/').count());
    let mut rewrite = |link: &str| {
        let (path, anchor) = link.split_at(link.find('#').unwrap_or(link.len()));
        if path.is_empty() || path.contains(':') {
            return link.to_owned();
        }
        let target = resolve(source, path);
        if !format!("{target}/").starts_with("docs/") {
            linked.insert(target.clone());
        }
        format!("{to_root}{}{anchor}", site_path(&target))
    };
    let (mut rewritten, mut open_fence) = (String::new(), None);
    for line in markdown.split_inclusive('\n') {
        let backticks = line.trim_start().chars().take_while(|it| *it == '`').count();
        open_fence = match open_fence {
            Some(length) => (backticks < length).then_some(length),
            None => (backticks >= 3).then_some(backticks),
        };
        let mut line = line.to_owned();
        if open_fence.is_none() {
            for (start, end) in [("](", ')'), (" src=\"", '"'), (" srcset=\"", '"'), (" href=\"", '"')] {
                let parts = line.split(start).enumerate().map(|(index, part)| match part.split_once(end) {
                    Some((link, rest)) if index > 0 => format!("{}{end}{rest}", rewrite(link)),
                    _ => part.to_owned(),
                });
                line = Vec::from_iter(parts).join(start);
            }
        }
        rewritten.push_str(&line);
    }
    rewritten
}

/// Returns the path in the repository that a relative link in the file `source` refers to.
fn resolve(source: &str, link: &str) -> String {
    let mut segments: Vec<_> = source.split('/').collect();
    segments.pop();
    for segment in link.split('/') {
        match segment {
            "" | "." => {}
            ".." => drop(segments.pop()),
            name => segments.push(name),
        }
    }
    segments.join("/")
}

/// Maps a path in the repository to its path in the book.
fn site_path(path: &str) -> String {
    match path.strip_prefix("docs/") {
        _ if matches!(path, "docs" | "docs/SUMMARY.md") => "index.md".to_owned(),
        Some(directory) if !directory.contains('.') => "index.md".to_owned(),
        Some(file) => file.to_owned(),
        // Hosts of static sites leave out names that begin with a dot.
        None => format!("repository/{}.md", path.trim_end_matches(".md")).replace("/.", "/dot-"),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn rewrite(markdown: &str, source: &str) -> (String, Vec<String>) {
        let mut linked = BTreeSet::new();
        (rewrite_links(markdown, source, &mut linked), Vec::from_iter(linked))
    }

    #[test]
    fn a_link_out_of_the_manual_leads_to_a_page_for_that_file() {
        let (text, linked) = rewrite("[a](../../README.md#b) [c](../../.ci/run)", "docs/guides/http.md");
        assert_eq!(text, "[a](../repository/README.md#b) [c](../repository/dot-ci/run.md)");
        assert_eq!(linked, [".ci/run", "README.md"]);
    }

    #[test]
    fn a_file_of_the_repository_links_back_to_the_manual() {
        let (text, linked) = rewrite("[a](docs/testing.md) <img src=\"docs/b.png\">", "README.md");
        assert_eq!(text, "[a](../testing.md) <img src=\"../b.png\">");
        assert!(linked.is_empty());
    }

    #[test]
    fn code_anchors_and_urls_stay_as_they_are() {
        let markdown = "[a](#b) [c](https://example.com/d)\n````\n```\ncalls[0](../e)\n````\n";
        assert_eq!(rewrite(markdown, "docs/index.md"), (markdown.to_owned(), Vec::new()));
    }
}
