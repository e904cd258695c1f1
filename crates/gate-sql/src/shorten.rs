//! Removes redundant parts of a stripped text: constants between commas, and repeated rows and statements. A long
//! `INSERT` or `IN` list then parses as quickly as a short one.

use std::collections::HashSet;

use crate::lexer::{Connection, Kind, LexError, Lexer, Token};

/// Applies after shortening. Together with [`MAX_DEPTH`], it bounds the parser's time and recursion.
pub const MAX_TOKENS: usize = 20_000;
pub const MAX_DEPTH: usize = 200;
/// Deeper lists are not shortened, because each level scans its tokens again.
const SHORTENED_DEPTH: usize = 8;

#[derive(Debug, thiserror::Error)]
pub enum ShortenError {
    #[error(transparent)]
    Lex(#[from] LexError),
    #[error("it has more than {MAX_TOKENS} tokens, not counting constants in lists and repeated rows")]
    Long,
    #[error("its brackets are nested more than {MAX_DEPTH} deep")]
    Deep,
}

/// The state within one pair of brackets.
#[derive(Default)]
struct Level {
    /// Where the item after the last comma begins.
    item: Option<usize>,
    /// The rows seen since the last item that was not a row.
    rows: HashSet<String>,
}

/// Returns the distinct statements of a text, shortened.
pub fn statements(stripped: &str) -> Result<Vec<Vec<Token<'_>>>, ShortenError> {
    let mut lexer = Lexer::new(stripped, Connection::Watched)?;
    let (mut statements, mut seen, mut kept) = (Vec::new(), HashSet::new(), 0);
    let (mut tokens, mut level, mut outer) = (Vec::new(), Level::default(), Vec::new());
    loop {
        let token = lexer.token()?;
        let is_last = token.is_none();
        let Some(token) = token.filter(|it| it.text != ";" || !outer.is_empty()) else {
            let statement = std::mem::take(&mut tokens);
            if !statement.is_empty() && seen.insert(shape(&statement)) {
                kept += statement.len();
                statements.push(statement);
            }
            if is_last {
                return Ok(statements);
            }
            level = Level::default();
            continue;
        };
        match &*token.text {
            "(" | "[" if outer.len() == MAX_DEPTH => return Err(ShortenError::Deep),
            "(" | "[" => outer.push(std::mem::take(&mut level)),
            ")" | "]" => level = outer.pop().unwrap_or_default(),
            "," if outer.len() <= SHORTENED_DEPTH => {
                if let Some(start) = level.item.filter(|start| level.can_spare(&tokens[*start..])) {
                    tokens.truncate(start);
                    continue;
                }
                level.item = Some(tokens.len() + 1);
            }
            _ => {}
        }
        tokens.push(token);
        if kept + tokens.len() > MAX_TOKENS {
            return Err(ShortenError::Long);
        }
    }
}

impl Level {
    fn can_spare(&mut self, item: &[Token<'_>]) -> bool {
        if is_row(item) {
            return !self.rows.insert(shape(item));
        }
        // After any other item, an identical row may refer to different tables.
        self.rows = HashSet::new();
        is_constant(item)
    }
}

/// Whether the item's first parenthesis closes at its end.
fn is_row(item: &[Token<'_>]) -> bool {
    let mut depth = 0;
    let end = item.iter().position(|token| {
        depth += i32::from(token.text == "(") - i32::from(token.text == ")");
        depth == 0
    });
    item.len() > 1 && end == Some(item.len() - 1)
}

fn is_constant(item: &[Token<'_>]) -> bool {
    match item {
        [sign, number] => sign.text == "-" && number.kind == Kind::Number,
        [_, cast, name] => cast.text == "::" && name.kind == Kind::Word && is_constant(&item[..1]),
        [only] => {
            matches!(only.kind, Kind::String | Kind::Number | Kind::Parameter)
                || ["null", "true", "false", "default"].iter().any(|it| it.eq_ignore_ascii_case(&only.text))
        }
        _ => false,
    }
}

/// Returns a key that is equal for token lists that differ only in their parameter numbers.
fn shape(tokens: &[Token<'_>]) -> String {
    tokens.iter().flat_map(|it| [if it.kind == Kind::Parameter { "$1" } else { &*it.text }, " "]).collect()
}
