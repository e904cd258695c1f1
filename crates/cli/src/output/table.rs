//! Borderless tables with two spaces between columns.

use std::borrow::Cow;

use comfy_table::{Attribute, Cell as StyledCell, Color, ContentArrangement, Table, presets::NOTHING};
pub use document::Tone;

#[derive(Clone, Debug, PartialEq, Eq)]
pub struct TableCell {
    text: String,
    /// Selects the colour. The text must convey the same meaning without it.
    tone: Tone,
}

impl TableCell {
    pub fn with_tone(text: impl Into<String>, tone: Tone) -> Self {
        Self { text: text.into(), tone }
    }

    pub fn text(&self) -> &str {
        &self.text
    }

    fn display_text(&self) -> Cow<'_, str> {
        if self.text.is_empty() { "-".into() } else { escape_line(&self.text) }
    }
}

impl<T: Into<String>> From<T> for TableCell {
    fn from(text: T) -> Self {
        Self { text: text.into(), tone: Tone::Plain }
    }
}

/// Escapes line breaks, bidirectional controls and invisible characters.
pub fn escape_line(text: &str) -> Cow<'_, str> {
    let is_hidden = |c: char| {
        c.is_control()
            || matches!(c, '\u{200b}' | '\u{200e}' | '\u{200f}' | '\u{2028}'..='\u{202e}' | '\u{2060}'..='\u{206f}' | '\u{feff}')
    };
    if !text.contains(is_hidden) {
        return text.into();
    }
    let escaped = text.chars().map(|c| match c {
        '\n' => "\\n".to_owned(),
        c if is_hidden(c) => c.escape_unicode().to_string(),
        c => c.to_string(),
    });
    escaped.collect::<String>().into()
}

/// Renders a table. The header row is included even if there are no rows.
pub fn render_table(headers: &[&str], rows: impl Iterator<Item = Vec<TableCell>>, colour: bool) -> String {
    let mut table = Table::new();
    table.load_style(NOTHING).set_content_arrangement(ContentArrangement::Disabled);
    if colour {
        table.enforce_styling();
    } else {
        table.force_no_tty();
    }
    table.set_header(headers.iter().map(|header| {
        let cell = StyledCell::new(header.to_uppercase());
        if colour { cell.add_attribute(Attribute::Bold) } else { cell }
    }));
    for row in rows {
        table.add_row(row.iter().map(|cell| styled_cell(cell, colour)));
    }
    for column in table.column_iter_mut() {
        column.set_padding((0, 2));
    }
    let mut text = String::new();
    for line in table.lines() {
        text.push_str(line.trim_end());
        text.push('\n');
    }
    text
}

/// Renders one row as an unaligned line, for streams.
pub fn render_row(cells: &[TableCell]) -> String {
    let texts: Vec<_> = cells.iter().map(TableCell::display_text).collect();
    texts.join("  ") + "\n"
}

fn styled_cell(cell: &TableCell, colour: bool) -> StyledCell {
    let styled = StyledCell::new(cell.display_text());
    if !colour {
        return styled;
    }
    match cell.tone {
        Tone::Plain => styled,
        Tone::Good => styled.fg(Color::Green),
        Tone::Warn => styled.fg(Color::Yellow),
        Tone::Bad => styled.fg(Color::Red),
    }
}
