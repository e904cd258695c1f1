//! Writes data to stdout and everything else to stderr. No other module writes to either.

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
    /// A table.
    #[default]
    Table,
    /// A table with extra columns.
    Wide,
    /// JSON: a single value, or one value per line for streams.
    Json,
    /// YAML.
    Yaml,
    /// Only names, one per line.
    Name,
}

/// A value that can be printed in every [`Format`], including as a table row.
pub trait Show: Serialize {
    /// Column headers of the table.
    const HEADS: &'static [&'static str];
    /// Extra column headers of the wide table.
    const WIDE: &'static [&'static str] = &[];
    /// Whether a YAML list is written as separate documents rather than one sequence.
    const DOCUMENTS: bool = false;

    fn name(&self) -> String;

    /// The cells under [`Self::HEADS`].
    fn cells(&self, now: Time) -> Vec<Cell>;

    /// The cells under [`Self::WIDE`].
    fn wide(&self, _now: Time) -> Vec<Cell> {
        Vec::new()
    }
}

/// A value with a custom human-readable layout instead of a table row.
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
        let plain = crate::environment::variable("NO_COLOR").is_some()
            || crate::environment::variable("TERM").is_some_and(|term| term == "dumb");
        Self {
            format,
            colour: !plain && io::stdout().is_terminal(),
            live: !plain && io::stderr().is_terminal(),
            now,
        }
    }

    /// Sets the time that relative times, such as "2h ago", are measured from.
    #[must_use]
    pub const fn counting_from(mut self, now: Time) -> Self {
        self.now = now;
        self
    }

    /// The time that relative times are measured from.
    pub const fn now(&self) -> Time {
        self.now
    }

    /// Whether the format is JSON or YAML.
    pub const fn is_for_machines(&self) -> bool {
        matches!(self.format, Format::Json | Format::Yaml)
    }

    pub const fn is_wide(&self) -> bool {
        matches!(self.format, Format::Wide)
    }

    /// Whether stderr can show an animation, such as a spinner.
    pub const fn is_live(&self) -> bool {
        self.live
    }

    pub fn list<T: Show>(&self, items: &[T]) -> io::Result<()> {
        write(&self.render_list(items)?)
    }

    /// Prints one item in full. The table formats print it as YAML, annotated with relative times.
    pub fn item<T: Show>(&self, item: &T) -> io::Result<()> {
        write(&self.render_item(item)?)
    }

    /// Prints one item as a single line in the table formats, and like [`Self::item`] otherwise.
    pub fn brief<T: Show>(&self, item: &T) -> io::Result<()> {
        match self.format {
            Format::Table | Format::Wide => write(&table::line(&item.cells(self.now))),
            Format::Json | Format::Yaml | Format::Name => self.item(item),
        }
    }

    /// Prints the next item of a stream, without table headers.
    pub fn next<T: Show>(&self, item: &T) -> io::Result<()> {
        write(&match self.format {
            Format::Json => json_line(item)?,
            Format::Yaml => format!("---\n{}", yaml(item)?),
            Format::Name => item.name() + "\n",
            Format::Table => table::line(&item.cells(self.now)),
            Format::Wide => table::line(&[item.cells(self.now), item.wide(self.now)].concat()),
        })
    }

    /// Prints the value's human-readable layout, or serializes it if the format is JSON or YAML.
    pub fn screen<T: Screen>(&self, value: &T) -> io::Result<()> {
        self.text(value, &value.screen(self))
    }

    /// Prints `text`, or serializes `value` if the format is JSON or YAML.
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

    /// Renders a table as a string, for use in a [`Screen`].
    pub fn table<T: Show>(&self, items: &[T]) -> String {
        let wide = self.format == Format::Wide;
        let headers: Vec<_> = T::HEADS.iter().chain(T::WIDE.iter().filter(|_| wide)).copied().collect();
        let rows = items.iter().map(|item| {
            let mut cells = item.cells(self.now);
            if wide {
                cells.extend(item.wide(self.now));
            }
            cells
        });
        table::render(&headers, rows, self.colour)
    }

    /// Prints a message to stderr.
    pub fn note(&self, text: &str) {
        complain(text);
    }

    /// Prints a prompt to stderr, without a trailing newline.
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
    /// Human-readable lines.
    #[default]
    Text,
    /// One JSON object per line, including the enclosing spans.
    Json,
}

/// If a filter is given, sends logs to stderr and to the ring buffer that `revolve debug bundle` reads.
pub fn install_log(filter: Option<&str>, format: LogFormat) {
    let Some(filter) = filter else { return };
    let stderr = || fmt::layer().with_writer(io::stderr).with_ansi(io::stderr().is_terminal());
    // Request spans are logged with their duration when they close, if the filter enables them.
    let traced = || filter_fn(|metadata| metadata.is_span() && metadata.target() == server::TRACE_TARGET);
    let spans = || stderr().with_span_events(FmtSpan::CLOSE);
    // Keep verbose lines out of the ring buffer: it is small and scans every line.
    let ring_layer = fmt::layer().with_ansi(false).with_writer(server::logs::ring);
    let ring_layer = ring_layer.with_filter(LevelFilter::INFO).boxed();
    let layers = match format {
        LogFormat::Text => vec![ring_layer, stderr().boxed(), spans().with_filter(traced()).boxed()],
        LogFormat::Json => {
            vec![ring_layer, stderr().json().boxed(), spans().json().with_filter(traced()).boxed()]
        }
    };
    tracing_subscriber::registry().with(EnvFilter::new(filter)).with(layers).init();
}

pub fn yaml<T: Serialize + ?Sized>(value: &T) -> io::Result<String> {
    serde_saphyr::to_string(&value).map_err(io::Error::other)
}

pub fn json<T: Serialize + ?Sized>(value: &T) -> io::Result<String> {
    Ok(serde_json::to_string_pretty(value)? + "\n")
}

/// A line-based file that is about to be appended to.
pub struct Lines {
    path: PathBuf,
    /// Length in bytes of its complete lines.
    pub whole: u64,
    /// The bytes after the last newline: a line torn by a crash, or the content of an unrelated file.
    rest: Vec<u8>,
}

impl Lines {
    pub fn of(path: &Path) -> io::Result<Self> {
        let mut rest = fs::read(path)?;
        let whole = rest.iter().rposition(|byte| *byte == b'\n').map_or(0, |index| index + 1);
        rest.drain(..whole);
        Ok(Self { path: path.to_owned(), whole: whole as u64, rest })
    }

    /// Truncates a torn last line. Fails if the line does not match `prefix`, because the file is then not ours.
    pub fn cut_torn(&self, prefix: &str) -> io::Result<()> {
        let prefix = prefix.as_bytes();
        if !self.rest.starts_with(prefix) && !prefix.starts_with(&self.rest) {
            return Err(io::Error::new(io::ErrorKind::InvalidData, "the last line has an unexpected format"));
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
