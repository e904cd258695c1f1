//! Analyzes what a SQL text does: `strip` removes the literals, `outline` parses the rest, and `resolve` looks up its
//! names.
//!
//! The sets of a [`Statement`] may contain too much, but never too little. Where that cannot be guaranteed, the
//! statement is opaque. Implicit work of the database is not analyzed: function bodies, triggers, defaults and foreign
//! key actions.

mod cache;
mod catalog;
#[cfg(any(test, feature = "fuzz"))]
pub mod fuzz;
mod indirect;
mod lasting;
mod lexer;
mod outline;
mod redact;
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
pub use catalog::{Catalog, CatalogQuery};
use gate_policy::{Cause, Refusal, SqlDepth, Statement};
pub use lasting::Lasting;
use lexer::Connection;
use outline::Outline;
use redact::ELLIPSIS;
pub use redact::before_first_value;
use tokio::{
    sync::{Mutex, Semaphore, oneshot},
    time::Instant,
};

pub const MAX_TEXT_BYTES: usize = 16 << 20;
/// Longer texts are stripped outside the runtime's threads. A text that is still longer after stripping is not cached,
/// and is truncated in records.
const SHORT_TEXT_BYTES: usize = 64 << 10;
const CATALOG_TTL: Duration = Duration::from_secs(10);
/// A catalog is used up to this age while a newer one is loading or fails to load.
const CATALOG_MAX_AGE: Duration = Duration::from_secs(60);
const LOAD_RETRY: Duration = Duration::from_secs(1);
/// Enough for the deepest tree that `shorten` allows. Only the pages that are touched use memory.
const STACK_BYTES: usize = 128 << 20;

static THREADS: Semaphore = Semaphore::const_new(4);
static NEXT_ID: AtomicU64 = AtomicU64::new(1);

thread_local!(static STRIPPED: RefCell<String> = const { RefCell::new(String::new()) });

/// Analyzes and caches the SQL of one database. By default it assumes nothing about the connection that runs the SQL.
#[derive(Default)]
pub struct Reader {
    connection: Connection,
    state: RwLock<State>,
    /// Held while the whole catalog is loaded.
    loading: Mutex<()>,
}

#[derive(Default)]
struct State {
    /// The results of [`Reader::read`].
    resolved: Cache,
    /// The results of [`Reader::parse`].
    parsed: Cache,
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
    /// Creates an analyzer for connections with one caller each, where a text that depends on `client_encoding` or
    /// `standard_conforming_strings` only runs while they are `UTF8` and `on`. On such connections, `'\'`, changes to
    /// the two settings, `EXECUTE` and `FETCH` are not opaque. See [`Lasting`].
    #[must_use]
    pub fn watched() -> Self {
        Self { connection: Connection::Watched, ..Self::default() }
    }

    /// Only strips the literals, for records that need no verdict. Sets only `text`, never fails and takes no lock. The
    /// text is not parsed, so record it with `Session::record_sql`, which truncates what the server
    /// could not parse.
    #[must_use]
    pub fn read_without_catalog(&self, text: &str) -> Arc<Statement> {
        let text = STRIPPED.with_borrow_mut(|stripped| {
            stripped.clear();
            // Without a verdict, nothing checks the connection's encoding or `standard_conforming_strings`.
            match strip::strip_up_to(SHORT_TEXT_BYTES, text, Connection::Unseen, stripped) {
                Ok(()) if stripped.len() <= SHORT_TEXT_BYTES => stripped.as_str().into(),
                Ok(()) => truncated(&std::mem::take(stripped)),
                Err(_) => before_first_value(&truncated(stripped)),
            }
        });
        Arc::new(Statement { depth: SqlDepth::Stripped, text, ..Statement::default() })
    }

    /// Returns the cached result of [`Self::read`], or `None` if there is none or the catalog is due for a refresh.
    pub fn known(&self, text: &str) -> Option<Arc<Statement>> {
        self.find_cached(text, |state| &state.resolved)
    }

    /// The cached result of [`Self::parse`].
    pub fn known_parsed(&self, text: &str) -> Option<Arc<Statement>> {
        self.find_cached(text, |state| &state.parsed)
    }

    /// Like [`Self::read`], but without a catalog. The result shows whether the text is opaque, but not which tables it
    /// accesses.
    ///
    /// # Errors
    ///
    /// When the text is too long.
    pub async fn parse(&self, text: &str) -> Result<Arc<Statement>, Refusal> {
        let (stripped, outline) = match self.outline(text).await? {
            Ok(parsed) => parsed,
            Err(opaque) => return Ok(opaque),
        };
        let entry = resolve_entry(&stripped, &outline, None).await?;
        let statement = Arc::clone(&entry.statement);
        if stripped.len() <= SHORT_TEXT_BYTES {
            self.state_mut().parsed.insert(stripped, entry);
        }
        Ok(statement)
    }

    /// Parses the text outside the runtime's threads and resolves its names. If that needs a catalog, `load` is called
    /// for the whole catalog when it is missing or old, and for the text's own names when the catalog lacks one of
    /// them.
    ///
    /// # Errors
    ///
    /// When the text is too long, or a catalog is needed and cannot be loaded.
    pub async fn read<F: Future<Output = Result<Catalog, Refusal>>>(
        &self,
        text: &str,
        load: impl Fn(CatalogQuery) -> F,
    ) -> Result<Arc<Statement>, Refusal> {
        let requested_at = Instant::now();
        let (stripped, outline) = match self.outline(text).await? {
            Ok(parsed) => parsed,
            Err(opaque) => return Ok(opaque),
        };
        if !outline.needs_catalog() {
            return Ok(self.resolve(&stripped, &outline, None).await?.0);
        }
        let loaded = self.recent_catalog(&load).await?;
        let (statement, validity) = self.resolve(&stripped, &outline, Some(&loaded)).await?;
        if validity != Validity::Once || loaded.began >= requested_at {
            return Ok(statement);
        }
        // The result is cached until the full catalog changes, which happens when its next load includes these names.
        let catalog = Arc::new(load(CatalogQuery::for_outline(&outline)).await?);
        Ok(self.resolve(&stripped, &outline, Some(&Loaded { catalog, ..loaded })).await?.0)
    }

    fn find_cached(&self, text: &str, cache: fn(&State) -> &Cache) -> Option<Arc<Statement>> {
        if text.len() > SHORT_TEXT_BYTES {
            return None;
        }
        STRIPPED.with_borrow_mut(|stripped| {
            stripped.clear();
            strip::strip(text, self.connection, stripped).ok()?;
            let state = self.state();
            let entry = cache(&state).get(stripped)?;
            let is_current =
                |it: &Loaded| entry.validity == Validity::Catalog(it.version) && Instant::now() < it.due;
            let is_valid =
                entry.validity == Validity::Always || state.loaded.as_ref().is_some_and(is_current);
            is_valid.then(|| Arc::clone(&entry.statement))
        })
    }

    /// Returns the stripped text and its outline, or an opaque statement if the text cannot be tokenized.
    async fn outline(&self, text: &str) -> Result<Result<(Arc<str>, Arc<Outline>), Arc<Statement>>, Refusal> {
        let connection = self.connection;
        if text.len() > MAX_TEXT_BYTES {
            let message = format!("the SQL text is longer than {} MiB", MAX_TEXT_BYTES >> 20);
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
            Err(opaque) => return Ok(Err(opaque)),
        };
        let cached = self.state().resolved.get(&stripped).map(|it| Arc::clone(&it.outline));
        let outline = match cached {
            Some(outline) => outline,
            None => {
                let stripped = Arc::clone(&stripped);
                aside(move || Arc::new(Outline::read(&stripped, connection))).await?
            }
        };
        Ok(Ok((stripped, outline)))
    }

    async fn recent_catalog<F: Future<Output = Result<Catalog, Refusal>>>(
        &self,
        load: &impl Fn(CatalogQuery) -> F,
    ) -> Result<Loaded, Refusal> {
        let now = Instant::now();
        let old = self.state().loaded.clone().filter(|it| now < it.began + CATALOG_MAX_AGE);
        let Some(old) = old else {
            let _loading = self.loading.lock().await;
            return self.load(now.checked_sub(CATALOG_TTL).unwrap_or(now), load).await;
        };
        if now < old.due {
            return Ok(old);
        }
        let Ok(_loading) = self.loading.try_lock() else { return Ok(old) };
        self.load(now, load).await.or_else(|refusal| {
            tracing::warn!(%refusal, "failed to load the catalog; using the previous one");
            if let Some(loaded) = &mut self.state_mut().loaded {
                loaded.due = (Instant::now() + LOAD_RETRY).min(loaded.began + CATALOG_MAX_AGE);
            }
            Ok(old)
        })
    }

    /// Returns a catalog no older than `since`, reusing one that another caller loaded if possible.
    async fn load<F: Future<Output = Result<Catalog, Refusal>>>(
        &self,
        since: Instant,
        load: &impl Fn(CatalogQuery) -> F,
    ) -> Result<Loaded, Refusal> {
        let old = self.state().loaded.clone();
        if let Some(old) = old.as_ref().filter(|it| it.began >= since) {
            return Ok(old.clone());
        }
        let began = Instant::now();
        let catalog = load(CatalogQuery::whole()).await?;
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
        let validity = validity_with(loaded);
        if let Some(entry) = self.state().resolved.get(stripped).filter(|it| it.validity == validity) {
            return Ok((Arc::clone(&entry.statement), validity));
        }
        let entry = resolve_entry(stripped, outline, loaded).await?;
        let resolved = (Arc::clone(&entry.statement), entry.validity);
        if stripped.len() <= SHORT_TEXT_BYTES {
            self.state_mut().resolved.insert(Arc::clone(stripped), entry);
        }
        Ok(resolved)
    }

    fn state(&self) -> RwLockReadGuard<'_, State> {
        self.state.read().unwrap_or_else(PoisonError::into_inner)
    }

    fn state_mut(&self) -> RwLockWriteGuard<'_, State> {
        self.state.write().unwrap_or_else(PoisonError::into_inner)
    }
}

async fn resolve_entry(
    stripped: &Arc<str>,
    outline: &Arc<Outline>,
    loaded: Option<&Loaded>,
) -> Result<Entry, Refusal> {
    let (catalog, shared) = (loaded.map(|it| Arc::clone(&it.catalog)), Arc::clone(outline));
    // Other encodings case-fold and truncate non-ASCII names differently.
    let database = catalog.as_ref().and_then(|it| it.database.as_ref());
    let has_encoding_mismatch = !stripped.is_ascii() && database.is_some_and(|it| it.encoding != "UTF8");
    let mut resolved = aside(move || resolve::resolve(&shared, catalog.as_deref())).await?;
    if has_encoding_mismatch {
        resolved.statement.opaque = Some("a name is not ASCII, and the database is not in UTF-8".to_owned());
    }
    let text = if outline.is_unparsed {
        before_first_value(&truncated(stripped))
    } else if stripped.len() > SHORT_TEXT_BYTES {
        truncated(stripped)
    } else {
        Arc::clone(stripped)
    };
    let validity = if resolved.lacks_name { Validity::Once } else { validity_with(loaded) };
    Ok(Entry::new(Arc::clone(outline), finish(resolved.statement, text), validity))
}

fn validity_with(loaded: Option<&Loaded>) -> Validity {
    loaded.map_or(Validity::Always, |it| Validity::Catalog(it.version))
}

/// Strips a text, or returns an opaque statement if it cannot be tokenized.
fn stripped(text: &str, connection: Connection) -> Result<Arc<str>, Arc<Statement>> {
    let mut stripped = String::new();
    match strip::strip(text, connection, &mut stripped) {
        Ok(()) => Ok(stripped.into()),
        Err(error) => {
            let opaque = Statement { opaque: Some(error.to_string()), ..Statement::default() };
            Err(finish(opaque, before_first_value(&truncated(&stripped))))
        }
    }
}

fn truncated(stripped: &str) -> Arc<str> {
    format!("{}{ELLIPSIS}", &stripped[..stripped.floor_char_boundary(SHORT_TEXT_BYTES)]).into()
}

fn finish(statement: Statement, text: Arc<str>) -> Arc<Statement> {
    Arc::new(Statement { id: NEXT_ID.fetch_add(1, Ordering::Relaxed), text, ..statement })
}

/// Runs `work` on a thread with a large stack. Only a few such threads run at a time.
async fn aside<T: Send + 'static>(work: impl FnOnce() -> T + Send + 'static) -> Result<T, Refusal> {
    let failed = |reason: String| {
        Refusal::new(
            Cause::Unavailable,
            format!("the gate failed to analyze the SQL: {reason}"),
            "see its log",
        )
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
