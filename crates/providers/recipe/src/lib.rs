//! Recipes: kinds of targets and stores that are described in YAML by their HTTP requests. Those in `catalog/` are
//! embedded, and users can load their own. `docs/reference/recipe-language.md` defines the language.

mod auth;
mod connection;
mod filters;
mod key_format;
mod key_pair;
mod kind;
mod provider;
mod request;
mod rights;
mod run;
mod schema;
mod scope;
mod store;
mod target;
mod template;
mod validate;
mod via;
mod yaml;

use std::{
    collections::{BTreeMap, BTreeSet},
    fs::{self, File},
    io::{self, Read as _},
    path::{Path, PathBuf},
    sync::{Mutex, MutexGuard, PoisonError},
};

use provider_sdk::{KindSource, RecipeLoadError, store::StoreKind, target::TargetKind};

pub use crate::key_format::{KeyFormat, SelfRevocation, SelfRevoker, SelfRevokerError};
use crate::{
    kind::RecipeKind,
    schema::{Recipe, Role},
};

const MAX_RECIPE_BYTES: usize = 256 << 10;

/// The name and text of each embedded recipe.
static CATALOG: &[(&str, &str)] = include!(concat!(env!("OUT_DIR"), "/catalog.rs"));
/// The users' recipes, and those of the catalog that have been needed so far.
static LOADED: Mutex<BTreeMap<&str, &RecipeKind>> = Mutex::new(BTreeMap::new());

/// The source of all kinds that are recipes.
pub struct Recipes;

#[derive(Debug, thiserror::Error)]
pub enum RecipeError {
    #[error("failed to read `{}`: {error}", path.display())]
    Unreadable { path: PathBuf, error: io::Error },
    #[error("{file}:{line}: {message}")]
    Invalid { file: String, line: u64, message: String },
}

/// Parses and validates a recipe without registering it.
pub fn check_recipe(file: &str, text: &str) -> Result<(), RecipeError> {
    parse_recipe(file, text).map(drop)
}

impl KindSource for Recipes {
    fn find_target(&self, name: &str) -> Option<&'static dyn TargetKind> {
        Some(find_kind(name).filter(|kind| kind.recipe.kind == Role::Target)?)
    }

    fn find_store(&self, name: &str) -> Option<&'static dyn StoreKind> {
        Some(find_kind(name).filter(|kind| kind.recipe.kind == Role::Store)?)
    }

    fn targets(&self) -> Vec<&'static dyn TargetKind> {
        all_names().into_iter().filter_map(|name| self.find_target(name)).collect()
    }

    fn stores(&self) -> Vec<&'static dyn StoreKind> {
        all_names().into_iter().filter_map(|name| self.find_store(name)).collect()
    }

    fn load_directory(&self, directory: &Path) -> Result<(), RecipeLoadError> {
        let kinds = read_directory(directory)?.into_iter().map(RecipeKind::leak);
        lock(&LOADED).extend(kinds.map(|kind| (kind.description.name, kind)));
        Ok(())
    }
}

fn all_names() -> BTreeSet<&'static str> {
    lock(&LOADED).keys().copied().chain(CATALOG.iter().map(|(name, _)| *name)).collect()
}

/// Leaves out the embedded recipes that have no key format, because parsing them would delay the revocation of a leak.
fn names_with_key_formats() -> BTreeSet<&'static str> {
    let embedded = CATALOG.iter().filter(|(_, text)| declares_key_pattern(text)).map(|(name, _)| *name);
    lock(&LOADED).keys().copied().chain(embedded).collect()
}

/// A test ensures that the catalog writes `keys.pattern` in this form.
fn declares_key_pattern(text: &str) -> bool {
    text.lines().any(|line| line.starts_with("keys:") && line.contains("pattern:"))
}

fn find_kind(name: &str) -> Option<&'static RecipeKind> {
    let mut loaded = lock(&LOADED);
    if !loaded.contains_key(name) {
        let (name, text) = CATALOG.iter().find(|(embedded, _)| *embedded == name)?;
        let mut recipe = yaml::parse(text).expect("a test validates the catalog");
        recipe.file = format!("catalog/{name}.yaml");
        loaded.insert(name, RecipeKind::leak(recipe));
    }
    loaded.get(name).copied()
}

fn parse_recipe(file: &str, text: &str) -> Result<Recipe, RecipeError> {
    let recipe = yaml::parse(text).and_then(|recipe| validate::check(&recipe).map(|()| recipe));
    let mut recipe = recipe.map_err(|mistake| mistake.in_file(file))?;
    recipe.file = file.to_owned();
    Ok(recipe)
}

fn read_directory(directory: &Path) -> Result<Vec<Recipe>, RecipeError> {
    let unreadable = |path: &Path, error| RecipeError::Unreadable { path: path.to_owned(), error };
    let paths: io::Result<BTreeSet<PathBuf>> =
        fs::read_dir(directory).and_then(|entries| entries.map(|entry| Ok(entry?.path())).collect());
    let mut recipes: Vec<Recipe> = Vec::new();
    for path in paths.map_err(|error| unreadable(directory, error))? {
        let file_name = path.file_name().unwrap_or_default().to_string_lossy().to_lowercase();
        // Notepad appends `.txt`.
        let is_yaml = [".yaml", ".yml", ".yaml.txt"].iter().any(|ending| file_name.ends_with(ending));
        // Editors and macOS leave hidden files with the same extension.
        if file_name.starts_with('.') || !is_yaml {
            continue;
        }
        let text = read_file(&path).map_err(|error| unreadable(&path, error))?;
        let recipe = parse_recipe(&path.to_string_lossy(), &text)?;
        let name = recipe.name.as_str();
        let same_name = recipes.iter().find(|other| *other.name == name).map(|other| other.file.as_str());
        if let Some(owner) =
            same_name.or(provider_sdk::is_builtin_kind(name).then_some("a built-in provider"))
        {
            let message = format!("the name `{name}` is already used by {owner}: choose another");
            return Err(yaml::Mistake::new(recipe.name.line, message).in_file(&recipe.file));
        }
        recipes.push(recipe);
    }
    Ok(recipes)
}

fn read_file(path: &Path) -> io::Result<String> {
    let mut bytes = Vec::new();
    File::open(path)?.take(MAX_RECIPE_BYTES as u64 + 1).read_to_end(&mut bytes)?;
    if bytes.len() > MAX_RECIPE_BYTES {
        return Err(io::Error::other(format!("a recipe can have at most {} KiB", MAX_RECIPE_BYTES >> 10)));
    }
    text::decode(bytes)
}

fn lock<T>(mutex: &Mutex<T>) -> MutexGuard<'_, T> {
    mutex.lock().unwrap_or_else(PoisonError::into_inner)
}

#[cfg(test)]
mod tests;
