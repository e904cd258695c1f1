//! What the state machine has to say to people, such as a rotation's history, a recorded finding or the reason
//! for a revocation.
//!
//! From feature level 6 on, a note is stored as a code with arguments, and only `wording.rs` turns it into the text that
//! people read. Logic looks at the code.

mod codes;
#[cfg(test)]
mod tests;
mod wording;

use std::fmt;

use serde::{Deserialize, Deserializer, Serialize, Serializer, de};

pub use self::codes::NoteCode;
#[cfg(test)]
pub(crate) use self::wording::IS_REWORDED;
use crate::{caps, level::Level, stored};

#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Note {
    /// A name, a user's reason, a worker's report, or a sentence that was stored below feature level 6.
    Text(String),
    Coded(NoteCode, Vec<Self>),
}

/// Creates a note from the name of its code and its arguments, each a note or something that can be displayed.
macro_rules! note {
    ($code:ident $(, $argument:expr)* $(,)?) => {
        $crate::note::Note::new(
            $crate::note::NoteCode::$code,
            vec![$({
                use $crate::note::NoteArgument as _;
                $argument.to_note()
            }),*],
        )
    };
}
pub(crate) use note;

pub(crate) trait NoteArgument {
    fn to_note(&self) -> Note;
}

impl<T: fmt::Display + ?Sized> NoteArgument for T {
    fn to_note(&self) -> Note {
        Note::Text(self.to_string())
    }
}

impl NoteArgument for Note {
    fn to_note(&self) -> Note {
        self.clone()
    }
}

impl Note {
    /// For a list, the code of its first note.
    #[must_use]
    pub fn code(&self) -> Option<NoteCode> {
        match self {
            Self::Text(_) => None,
            Self::Coded(NoteCode::List, notes) => notes.first()?.code(),
            Self::Coded(code, _) => Some(*code),
        }
    }

    /// Fallback for stored data: a sentence from below feature level 6 is recognized by how it begins.
    #[must_use]
    pub fn has_code(&self, code: NoteCode) -> bool {
        let Self::Text(text) = self else { return self.code() == Some(code) };
        let opening = code.frozen_sentence().split('{').next().unwrap_or_default();
        !opening.is_empty() && text.starts_with(opening)
    }

    #[must_use]
    pub const fn is_empty(&self) -> bool {
        matches!(self, Self::Text(text) if text.is_empty())
    }

    #[must_use]
    pub fn describe_all(notes: &[Self]) -> Vec<String> {
        notes.iter().map(Self::describe).collect()
    }

    pub(crate) fn new(code: NoteCode, arguments: Vec<Self>) -> Self {
        debug_assert_eq!(arguments.len(), argument_names(code).len(), "the arguments of {code:?}");
        Self::Coded(code, arguments)
    }

    pub(crate) fn list(notes: impl IntoIterator<Item = Self>) -> Self {
        let flatten = |note| match note {
            Self::Coded(NoteCode::List, notes) => notes,
            Self::Coded(..) | Self::Text(_) => vec![note],
        };
        Self::Coded(NoteCode::List, notes.into_iter().flat_map(flatten).collect())
    }

    pub(crate) fn alternatives(notes: impl IntoIterator<Item = Self>) -> Self {
        Self::Coded(NoteCode::Alternatives, notes.into_iter().collect())
    }

    pub(crate) fn last_argument(&self) -> Option<&Self> {
        let Self::Coded(_, arguments) = self else { return None };
        arguments.last()
    }

    /// The text for audit records, and for the state below feature level 6.
    pub(crate) fn frozen_text(&self) -> String {
        self.fill(NoteCode::frozen_sentence)
    }

    /// The form that a cluster at `level` stores.
    pub(crate) fn stored_at(self, level: Level) -> Self {
        if level < Level::SIXTH { Self::Text(self.frozen_text()) } else { self }
    }

    /// Like [`Self::stored_at`], and shortens each text to [`caps::TEXT_BYTES`].
    pub(crate) fn bounded_for(self, level: Level) -> Self {
        self.stored_at(level).truncated(caps::TEXT_BYTES)
    }

    /// Shortens each text to `bytes`.
    pub(crate) fn truncated(&self, bytes: usize) -> Self {
        match self {
            Self::Text(text) => Self::from(&text[..text.floor_char_boundary(bytes)]),
            Self::Coded(code, arguments) => {
                Self::Coded(*code, arguments.iter().map(|it| it.truncated(bytes)).collect())
            }
        }
    }

    /// Puts the arguments into the sentences that `sentence_of` gives.
    fn fill(&self, sentence_of: fn(NoteCode) -> &'static str) -> String {
        let (code, arguments) = match self {
            Self::Text(text) => return text.clone(),
            Self::Coded(code, arguments) => {
                (*code, Vec::from_iter(arguments.iter().map(|it| it.fill(sentence_of))))
            }
        };
        if code == NoteCode::List {
            return arguments.join("; ");
        }
        if code == NoteCode::Alternatives {
            return arguments.join(sentence_of(code));
        }
        let (names, mut parts) = (argument_names(code), sentence_of(code).split('{'));
        let mut text = parts.next().unwrap_or_default().to_owned();
        for (name, rest) in parts.filter_map(|part| part.split_once('}')) {
            let argument = names.iter().zip(&arguments).find(|(other, _)| **other == name);
            text.extend([argument.map_or("", |(_, argument)| argument), rest]);
        }
        text
    }
}

fn argument_names(code: NoteCode) -> Vec<&'static str> {
    let mut names = Vec::new();
    for (name, _) in code.frozen_sentence().split('{').filter_map(|part| part.split_once('}')) {
        if !names.contains(&name) {
            names.push(name);
        }
    }
    names
}

impl Default for Note {
    fn default() -> Self {
        Self::Text(String::new())
    }
}

impl From<String> for Note {
    fn from(text: String) -> Self {
        Self::Text(text)
    }
}

impl From<&str> for Note {
    fn from(text: &str) -> Self {
        Self::Text(text.to_owned())
    }
}

impl From<NoteCode> for Note {
    fn from(code: NoteCode) -> Self {
        Self::new(code, Vec::new())
    }
}

/// Text is stored as a plain string, as every feature level has done.
impl Serialize for Note {
    fn serialize<S: Serializer>(&self, to: S) -> Result<S::Ok, S::Error> {
        match self {
            Self::Text(text) => to.serialize_str(text),
            Self::Coded(code, arguments) => stored::level_6::serialize(&(code, arguments), to),
        }
    }
}

impl<'de> Deserialize<'de> for Note {
    fn deserialize<D: Deserializer<'de>>(from: D) -> Result<Self, D::Error> {
        if from.is_human_readable() {
            from.deserialize_any(NoteVisitor)
        } else {
            from.deserialize_str(NoteVisitor)
        }
    }
}

struct NoteVisitor;

impl<'de> de::Visitor<'de> for NoteVisitor {
    type Value = Note;

    fn expecting(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("text, or a code with arguments")
    }

    fn visit_str<E: de::Error>(self, text: &str) -> Result<Note, E> {
        Ok(Note::Text(text.to_owned()))
    }

    fn visit_seq<A: de::SeqAccess<'de>>(self, parts: A) -> Result<Note, A::Error> {
        let (code, arguments) = Deserialize::deserialize(de::value::SeqAccessDeserializer::new(parts))?;
        Ok(Note::Coded(code, arguments))
    }
}
