//! Lists the recipes in `catalog/` for the library to embed.

use std::{collections::BTreeSet, env, error::Error, fs, path::PathBuf};

fn main() -> Result<(), Box<dyn Error>> {
    println!("cargo::rerun-if-changed=../../../catalog");
    let mut entries = BTreeSet::new();
    for entry in fs::read_dir("../../../catalog")? {
        let file = entry?.file_name().to_string_lossy().into_owned();
        if let Some(name) = file.strip_suffix(".yaml").filter(|name| !name.starts_with('.')) {
            let path = format!(r#"concat!(env!("CARGO_MANIFEST_DIR"), "/../../../catalog/{file}")"#);
            entries.insert(format!("({name:?}, include_str!({path})),"));
        }
    }
    let list = format!("&[{}]", String::from_iter(entries));
    Ok(fs::write(PathBuf::from(env::var("OUT_DIR")?).join("catalog.rs"), list)?)
}
