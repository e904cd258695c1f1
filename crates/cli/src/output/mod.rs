//! Where data goes: stdout for data, stderr for the rest. The only place that writes to either.

mod table;
pub mod when;

use std::{
    fs::{self, File},
    io::{self, IsTerminal, Write},
    path::{Path, PathBuf},
};

use clap::ValueEnum;
use model::time::Time;
use serde::Serialize;
use tracing_subscriber::{
    EnvFilter, Layer as _,
    filter::{LevelFilter, filter_fn},
    fmt,
    fmt::format::FmtSpan,
    layer::SubscriberExt as _,
    util::SubscriberInitExt as _,
};

pub use table::{Cell, Tone, in_line};

#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, ValueEnum)]
pub enum Format {
    /// Columns for people.
    #[default]
    Table,
    /// More columns.
    Wide,
    /// JSON: one value; one line per value where it streams.
    Json,
    /// YAML.
    Yaml,
    /// Names alone, one a line.
    Name,
}

/// Something that can be shown in every format.
pub trait Show: Serialize {
    /// Column heads of the table.
    const HEADS: &'static [&'static str];
    /// Further column heads of the wide table.
    const WIDE: &'static [&'static str] = &[];
    /// Whether a list in YAML is several documents rather than one sequence.
    const DOCUMENTS: bool = false;

    fn name(&self) -> String;

    /// The cells under [`Self::HEADS`].
    fn cells(&self, now: Time) -> Vec<Cell>;

    /// The cells under [`Self::WIDE`].
    fn wide(&self, _now: Time) -> Vec<Cell> {
        Vec::new()
    }
}

/// Something that is laid out for people as a whole.
pub trait Screen: Serialize {
    fn screen(&self, output: &Output) -> String;
}

#[derive(Debug, Clone)]
pub struct Output {
    format: Format,
    colour: bool,
    live: bool,
    now: Time,
}

impl Output {
    pub fn new(format: Format, now: Time) -> Self {
        let plain = crate::settings::variable("NO_COLOR").is_some()
            || crate::settings::variable("TERM").is_some_and(|term| term == "dumb");
        Self {
            format,
            colour: !plain && io::stdout().is_terminal(),
            live: !plain && io::stderr().is_terminal(),
            now,
        }
    }

    /// The same, with "ago" counted from `now`.
    #[must_use]
    pub const fn counting_from(mut self, now: Time) -> Self {
        self.now = now;
        self
    }

    /// The instant that "ago" is counted from.
    pub const fn now(&self) -> Time {
        self.now
    }

    /// Whether the output is read by a program.
    pub const fn is_for_machines(&self) -> bool {
        matches!(self.format, Format::Json | Format::Yaml)
    }

    pub const fn is_wide(&self) -> bool {
        matches!(self.format, Format::Wide)
    }

    /// Whether stderr can show something that moves.
    pub const fn is_live(&self) -> bool {
        self.live
    }

    pub fn list<T: Show>(&self, items: &[T]) -> io::Result<()> {
        write(&self.render_list(items)?)
    }

    /// Writes one thing in full; for people, the document with times explained.
    pub fn item<T: Show>(&self, item: &T) -> io::Result<()> {
        write(&self.render_item(item)?)
    }

    /// Writes one thing in a line for people, in full for machines.
    pub fn brief<T: Show>(&self, item: &T) -> io::Result<()> {
        match self.format {
            Format::Table | Format::Wide => write(&table::line(&item.cells(self.now))),
            Format::Json | Format::Yaml | Format::Name => self.item(item),
        }
    }

    /// Writes one of a stream of things, on a line of its own.
    pub fn next<T: Show>(&self, item: &T) -> io::Result<()> {
        write(&match self.format {
            Format::Json => json_line(item)?,
            Format::Yaml => format!("---\n{}", yaml(item)?),
            Format::Name => item.name() + "\n",
            Format::Table => table::line(&item.cells(self.now)),
            Format::Wide => table::line(&[item.cells(self.now), item.wide(self.now)].concat()),
        })
    }

    /// Writes a screen for people, or the value behind it for machines.
    pub fn screen<T: Screen>(&self, value: &T) -> io::Result<()> {
        self.text(value, &value.screen(self))
    }

    /// Writes `text` for people, or the value behind it for machines.
    pub fn text<T: Serialize + ?Sized>(&self, value: &T, text: &str) -> io::Result<()> {
        write(&match self.format {
            Format::Json => json(value)?,
            Format::Yaml => yaml(value)?,
            Format::Table | Format::Wide | Format::Name => text.to_owned(),
        })
    }

    /// Like [`Self::text`], for a list whose items have names.
    pub fn text_or_names<T: Serialize>(
        &self,
        items: &[T],
        name: fn(&T) -> &str,
        text: &str,
    ) -> io::Result<()> {
        if self.format == Format::Name {
            return write(&items.iter().flat_map(|item| [name(item), "\n"]).collect::<String>());
        }
        self.text(items, text)
    }

    /// A table as text, for use inside a screen.
    pub fn table<T: Show>(&self, items: &[T]) -> String {
        let wide = self.format == Format::Wide;
        let heads: Vec<_> = T::HEADS.iter().chain(T::WIDE.iter().filter(|_| wide)).copied().collect();
        let rows = items.iter().map(|item| {
            let mut cells = item.cells(self.now);
            if wide {
                cells.extend(item.wide(self.now));
            }
            cells
        });
        table::render(&heads, rows, self.colour)
    }

    /// Says something that is not data.
    pub fn note(&self, text: &str) {
        complain(text);
    }

    /// Asks something, leaving the cursor behind it.
    pub fn prompt(&self, text: &str) {
        let mut stderr = io::stderr().lock();
        // A failure to write to stderr cannot be reported.
        let _ = write!(stderr, "{text}").and_then(|()| stderr.flush());
    }

    fn render_list<T: Show>(&self, items: &[T]) -> io::Result<String> {
        Ok(match self.format {
            Format::Json => json(&items)?,
            Format::Yaml if T::DOCUMENTS => items
                .iter()
                .map(|item| Ok(format!("---\n{}", yaml(item)?)))
                .collect::<io::Result<String>>()?,
            Format::Yaml => yaml(&items)?,
            Format::Name => items.iter().map(|item| item.name() + "\n").collect(),
            Format::Table | Format::Wide => self.table(items),
        })
    }

    fn render_item<T: Show>(&self, item: &T) -> io::Result<String> {
        Ok(match self.format {
            Format::Json => json(item)?,
            Format::Yaml => yaml(item)?,
            Format::Name => item.name() + "\n",
            Format::Table | Format::Wide => when::explain(&yaml(item)?, self.now),
        })
    }
}

pub fn write(text: &str) -> io::Result<()> {
    let mut stdout = io::stdout().lock();
    stdout.write_all(text.as_bytes())?;
    stdout.flush()
}

pub fn complain(text: &str) {
    // A failure to write to stderr cannot be reported.
    let _ = writeln!(io::stderr().lock(), "{text}");
}

#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, ValueEnum)]
pub enum LogFormat {
    /// A line for people.
    #[default]
    Text,
    /// A JSON object on a line, with the spans that it stands in.
    Json,
}

/// Sends the log to stderr, if a filter is given, and to the ring from which `revolve debug bundle` takes it.
pub fn install_log(filter: Option<&str>, format: LogFormat) {
    let Some(filter) = filter else { return };
    let stderr = || fmt::layer().with_writer(io::stderr).with_ansi(io::stderr().is_terminal());
    // Request spans are logged with their duration when they close, if the filter enables them.
    let traced = || filter_fn(|metadata| metadata.is_span() && metadata.target() == server::TRACE_TARGET);
    let spans = || stderr().with_span_events(FmtSpan::CLOSE);
    // Keep verbose lines out of the ring: it is small and scans every line.
    let kept = fmt::layer().with_ansi(false).with_writer(server::logs::ring);
    let kept = kept.with_filter(LevelFilter::INFO).boxed();
    let layers = match format {
        LogFormat::Text => vec![kept, stderr().boxed(), spans().with_filter(traced()).boxed()],
        LogFormat::Json => vec![kept, stderr().json().boxed(), spans().json().with_filter(traced()).boxed()],
    };
    tracing_subscriber::registry().with(EnvFilter::new(filter)).with(layers).init();
}

pub fn yaml<T: Serialize + ?Sized>(value: &T) -> io::Result<String> {
    serde_saphyr::to_string(&value).map_err(io::Error::other)
}

pub fn json<T: Serialize + ?Sized>(value: &T) -> io::Result<String> {
    Ok(serde_json::to_string_pretty(value)? + "\n")
}

/// A file of lines to which more are added.
pub struct Lines {
    path: PathBuf,
    /// How long its whole lines are.
    pub whole: u64,
    /// What stands behind them: a line that was cut short by a crash, or a file of another kind.
    rest: Vec<u8>,
}

impl Lines {
    pub fn of(path: &Path) -> io::Result<Self> {
        let mut rest = fs::read(path)?;
        let whole = rest.iter().rposition(|byte| *byte == b'\n').map_or(0, |place| place + 1);
        rest.drain(..whole);
        Ok(Self { path: path.to_owned(), whole: whole as u64, rest })
    }

    /// Truncates a torn last line, but only if it starts with `begins`: anything else is not our file.
    pub fn cut_torn(&self, begins: &str) -> io::Result<()> {
        let begins = begins.as_bytes();
        if !self.rest.starts_with(begins) && !begins.starts_with(&self.rest) {
            return Err(io::Error::new(io::ErrorKind::InvalidData, "its last line is of another kind"));
        }
        if self.rest.is_empty() {
            return Ok(());
        }
        File::options().write(true).open(&self.path)?.set_len(self.whole)
    }
}

pub fn json_line<T: Serialize>(value: &T) -> io::Result<String> {
    Ok(serde_json::to_string(value)? + "\n")
}

#[cfg(test)]
mod tests;
