//! From a text of SQL to what it does: `strip` takes the literals out, `outline` parses the rest, and `resolve` looks its names up.
//! The sets of a [`Statement`] may hold too much, never too little; where that cannot be promised, it is opaque. What the database
//! does by itself is not followed: bodies of functions, triggers, defaults, actions of foreign keys.

mod cache;
mod catalog;
#[cfg(any(test, feature = "fuzz"))]
pub mod fuzz;
mod indirect;
mod lasting;
mod lexer;
mod outline;
mod resolve;
mod shorten;
mod strip;
#[cfg(test)]
mod tests;
mod tree;

use std::{
    cell::RefCell,
    sync::{
        Arc, PoisonError, RwLock, RwLockReadGuard, RwLockWriteGuard,
        atomic::{AtomicU64, Ordering},
    },
    time::Duration,
};

use cache::{Cache, Entry, Validity};
pub use catalog::Catalog;
pub use lasting::Lasting;
use lexer::Connection;
use outline::Outline;
use tokio::{
    sync::{Mutex, Semaphore, oneshot},
    time::Instant,
};

use crate::{Cause, Refusal, Statement};

pub const MAX_TEXT_BYTES: usize = 16 << 20;
/// A longer text is stripped off the runtime's threads. What is longer even then is not cached, and is cut for the records.
const SHORT_TEXT_BYTES: usize = 64 << 10;
const CATALOG_TTL: Duration = Duration::from_secs(10);
/// A catalog serves until this age while a newer one is being loaded, or cannot be.
const CATALOG_MAX_AGE: Duration = Duration::from_secs(60);
const LOAD_RETRY: Duration = Duration::from_secs(1);
/// For the deepest tree that `shorten` lets through. Only what is touched takes memory.
const STACK_BYTES: usize = 128 << 20;

static THREADS: Semaphore = Semaphore::const_new(4);
static NEXT_ID: AtomicU64 = AtomicU64::new(1);

/// For one database. By default it assumes nothing about the connection that runs the texts.
#[derive(Default)]
pub struct Reader {
    connection: Connection,
    state: RwLock<State>,
    /// Held while the catalog is loaded; holds when the next load may begin.
    loading: Mutex<Option<Instant>>,
}

#[derive(Default)]
struct State {
    cache: Cache,
    loaded: Option<Loaded>,
}

#[derive(Clone)]
struct Loaded {
    catalog: Arc<Catalog>,
    /// Changes only when the catalog does.
    version: u64,
    began: Instant,
    due: Instant,
}

impl Reader {
    /// For connections of one caller each, where a text that depends on `client_encoding` or `standard_conforming_strings` runs only
    /// while they are `UTF8` and `on`. There `'\'` and changes of the two are not opaque, nor `EXECUTE` and `FETCH`: see [`Lasting`].
    #[must_use]
    pub fn watched() -> Self {
        Self { connection: Connection::Watched, ..Self::default() }
    }

    /// Only strips the text and looks it up. `None` also when the catalog is due.
    pub fn known(&self, text: &str) -> Option<Arc<Statement>> {
        thread_local!(static STRIPPED: RefCell<String> = const { RefCell::new(String::new()) });
        if text.len() > SHORT_TEXT_BYTES {
            return None;
        }
        STRIPPED.with_borrow_mut(|stripped| {
            stripped.clear();
            strip::strip(text, self.connection, stripped).ok()?;
            let state = self.state();
            let entry = state.cache.get(stripped)?;
            let is_current =
                |it: &Loaded| entry.validity == Validity::Catalog(it.version) && Instant::now() < it.due;
            let is_valid =
                entry.validity == Validity::Always || state.loaded.as_ref().is_some_and(is_current);
            is_valid.then(|| Arc::clone(&entry.statement))
        })
    }

    /// Parses off the runtime's threads. Runs `load`, once at a time, if the text needs a catalog and there is none, an old one,
    /// or one that lacks a name.
    ///
    /// # Errors
    ///
    /// When the text is too long, or a catalog is needed and cannot be loaded.
    pub async fn read<F: Future<Output = Result<Catalog, Refusal>>>(
        &self,
        text: &str,
        load: impl FnOnce() -> F,
    ) -> Result<Arc<Statement>, Refusal> {
        let (asked, connection) = (Instant::now(), self.connection);
        if text.len() > MAX_TEXT_BYTES {
            let message = format!("the text of SQL is longer than {} MiB", MAX_TEXT_BYTES >> 20);
            return Err(Refusal::new(
                Cause::Malformed,
                message,
                "send it in parts, or use parameters or `COPY`",
            ));
        }
        let stripped = if text.len() > SHORT_TEXT_BYTES {
            let text = text.to_owned();
            aside(move || stripped(&text, connection)).await?
        } else {
            stripped(text, connection)
        };
        let stripped = match stripped {
            Ok(stripped) => stripped,
            Err(opaque) => return Ok(opaque),
        };
        let cached = self.state().cache.get(&stripped).map(|it| Arc::clone(&it.outline));
        let outline = match cached {
            Some(outline) => outline,
            None => {
                let stripped = Arc::clone(&stripped);
                aside(move || Arc::new(Outline::read(&stripped, connection))).await?
            }
        };
        if !outline.needs_catalog() {
            return Ok(self.resolve(&stripped, &outline, None).await?.0);
        }
        let mut load = Some(load);
        let loaded = self.recent_catalog(&mut load).await?;
        let (statement, validity) = self.resolve(&stripped, &outline, Some(&loaded)).await?;
        if validity != Validity::Once || loaded.began >= asked {
            return Ok(statement);
        }
        let loaded = self.load(&mut *self.loading.lock().await, asked, &mut load).await?;
        Ok(self.resolve(&stripped, &outline, Some(&loaded)).await?.0)
    }

    async fn recent_catalog<F: Future<Output = Result<Catalog, Refusal>>>(
        &self,
        load: &mut Option<impl FnOnce() -> F>,
    ) -> Result<Loaded, Refusal> {
        let now = Instant::now();
        let old = self.state().loaded.clone().filter(|it| now < it.began + CATALOG_MAX_AGE);
        let Some(old) = old else {
            let since = now.checked_sub(CATALOG_TTL).unwrap_or(now);
            return self.load(&mut *self.loading.lock().await, since, load).await;
        };
        if now < old.due {
            return Ok(old);
        }
        let Ok(mut next) = self.loading.try_lock() else { return Ok(old) };
        self.load(&mut next, now, load).await.or_else(|refusal| {
            tracing::warn!(%refusal, "cannot load the catalog; going on with the last one");
            if let Some(loaded) = &mut self.state_mut().loaded {
                loaded.due = (Instant::now() + LOAD_RETRY).min(loaded.began + CATALOG_MAX_AGE);
            }
            Ok(old)
        })
    }

    /// A catalog that is no older than `since`, perhaps by the load of another caller.
    async fn load<F: Future<Output = Result<Catalog, Refusal>>>(
        &self,
        next: &mut Option<Instant>,
        since: Instant,
        load: &mut Option<impl FnOnce() -> F>,
    ) -> Result<Loaded, Refusal> {
        let old = self.state().loaded.clone();
        if let Some(old) = old.as_ref().filter(|it| it.began >= since) {
            return Ok(old.clone());
        }
        let Some(load) = load.take() else {
            return Err(Refusal::new(
                Cause::Unavailable,
                "the catalog of the database cannot be loaded",
                "try again",
            ));
        };
        if let Some(next) = *next {
            tokio::time::sleep_until(next).await;
        }
        let began = Instant::now();
        let catalog = load().await;
        // Names that nobody has must not keep the database busy.
        *next = Some(Instant::now() + (2 * began.elapsed()).min(LOAD_RETRY));
        let catalog = catalog?;
        let (catalog, version) = match old {
            Some(old) if *old.catalog == catalog => (old.catalog, old.version),
            Some(old) => (Arc::new(catalog), old.version + 1),
            None => (Arc::new(catalog), 0),
        };
        let loaded = Loaded { catalog, version, began, due: began + CATALOG_TTL };
        self.state_mut().loaded = Some(loaded.clone());
        Ok(loaded)
    }

    async fn resolve(
        &self,
        stripped: &Arc<str>,
        outline: &Arc<Outline>,
        loaded: Option<&Loaded>,
    ) -> Result<(Arc<Statement>, Validity), Refusal> {
        let validity = loaded.map_or(Validity::Always, |it| Validity::Catalog(it.version));
        if let Some(entry) = self.state().cache.get(stripped).filter(|it| it.validity == validity) {
            return Ok((Arc::clone(&entry.statement), validity));
        }
        let (catalog, shared) =
            (loaded.map(|it| Arc::clone(&it.catalog)).unwrap_or_default(), Arc::clone(outline));
        // Other encodings fold and cut such names differently.
        let is_foreign =
            !stripped.is_ascii() && catalog.database.as_ref().is_some_and(|it| it.encoding != "UTF8");
        let mut resolved = aside(move || resolve::resolve(&shared, &catalog)).await?;
        if is_foreign {
            resolved.statement.opaque =
                Some("a name is not ASCII, and the database is not in UTF-8".to_owned());
        }
        let statement = finish(resolved.statement, stripped);
        let validity = if resolved.lacks_name { Validity::Once } else { validity };
        if stripped.len() <= SHORT_TEXT_BYTES {
            self.state_mut().cache.insert(Entry::new(Arc::clone(outline), Arc::clone(&statement), validity));
        }
        Ok((statement, validity))
    }

    fn state(&self) -> RwLockReadGuard<'_, State> {
        self.state.read().unwrap_or_else(PoisonError::into_inner)
    }

    fn state_mut(&self) -> RwLockWriteGuard<'_, State> {
        self.state.write().unwrap_or_else(PoisonError::into_inner)
    }
}

/// A text that cannot be split is an opaque statement, which shows what came before the fault.
fn stripped(text: &str, connection: Connection) -> Result<Arc<str>, Arc<Statement>> {
    let mut stripped = String::new();
    match strip::strip(text, connection, &mut stripped) {
        Ok(()) => Ok(stripped.into()),
        Err(error) => {
            let opaque = Statement { opaque: Some(error.to_string()), ..Statement::default() };
            Err(finish(opaque, &format!("{stripped}…").into()))
        }
    }
}

fn finish(statement: Statement, stripped: &Arc<str>) -> Arc<Statement> {
    let text = if stripped.len() > SHORT_TEXT_BYTES {
        let end = (0..SHORT_TEXT_BYTES).rfind(|it| stripped.is_char_boundary(*it)).unwrap_or(0);
        format!("{}…", &stripped[..end]).into()
    } else {
        Arc::clone(stripped)
    };
    Arc::new(Statement { id: NEXT_ID.fetch_add(1, Ordering::Relaxed), text, ..statement })
}

/// Runs it on a thread with a large stack, a few at a time.
async fn aside<T: Send + 'static>(work: impl FnOnce() -> T + Send + 'static) -> Result<T, Refusal> {
    let failed = |why: String| {
        Refusal::new(Cause::Unavailable, format!("the gate cannot read the SQL: {why}"), "see its log")
    };
    let permit = THREADS.acquire().await.map_err(|error| failed(error.to_string()))?;
    let (sender, receiver) = oneshot::channel();
    let thread =
        std::thread::Builder::new().name("sql".to_owned()).stack_size(STACK_BYTES).spawn(move || {
            // The caller may have gone.
            drop(sender.send(work()));
            drop(permit);
        });
    thread.map_err(|error| failed(error.to_string()))?;
    receiver.await.map_err(|_| failed("the parser has panicked".to_owned()))
}
