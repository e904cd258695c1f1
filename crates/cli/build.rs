//! Builds the commit and the manual into the program.

use std::{
    env,
    error::Error,
    fmt::Write as _,
    fs,
    path::{Path, PathBuf},
    process::Command,
};

fn main() -> Result<(), Box<dyn Error>> {
    let root = PathBuf::from(env::var("CARGO_MANIFEST_DIR")?).join("../..");
    println!("cargo::rerun-if-env-changed=REVOLVE_COMMIT");
    let from_env = env::var("REVOLVE_COMMIT").ok().filter(|commit| !commit.is_empty());
    let commit = from_env.or_else(|| commit(&root)).unwrap_or_else(|| "unknown".to_owned());
    println!("cargo::rustc-env=REVOLVE_VERSION={}+{commit}", env::var("CARGO_PKG_VERSION")?);

    println!("cargo::rerun-if-changed=../../docs/SUMMARY.md");
    let mut pages = String::new();
    for line in fs::read_to_string(root.join("docs/SUMMARY.md"))?.lines() {
        let link = line.strip_prefix("- [").and_then(|rest| rest.strip_suffix(".md)")?.split_once("]("));
        if let Some((title, path)) = link {
            let text =
                format!(r#"include_str!(concat!(env!("CARGO_MANIFEST_DIR"), "/../../docs/{path}.md"))"#);
            writeln!(pages, "ManualPage {{ path: {path:?}, title: {title:?}, text: {text} }},")?;
        }
    }
    Ok(fs::write(PathBuf::from(env::var("OUT_DIR")?).join("manual.rs"), format!("&[{pages}]"))?)
}

fn commit(root: &Path) -> Option<String> {
    let git = |arguments: &[&str]| {
        let output = Command::new("git").arg("rev-parse").args(arguments).current_dir(root).output().ok()?;
        output.status.success().then(|| String::from_utf8_lossy(&output.stdout).trim().to_owned())
    };
    // The reflog grows whenever HEAD moves.
    let reflog = root.join(git(&["--git-path", "logs/HEAD"])?);
    if reflog.exists() {
        println!("cargo::rerun-if-changed={}", reflog.display());
    }
    git(&["--short=7", "HEAD"])
}
