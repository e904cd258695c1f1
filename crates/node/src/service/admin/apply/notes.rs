//! The notes of one change, each with its code.

use api::note::NoteCode;
use provider_sdk::PreflightIssue;

use super::target_checks::describe_issue;

#[derive(Clone, Default)]
pub(super) struct ChangeNotes(Vec<(NoteCode, String)>);

impl ChangeNotes {
    pub(super) fn add(&mut self, code: NoteCode, text: String) {
        self.0.push((code, text));
    }

    pub(super) fn add_first(&mut self, text: String) {
        self.0.insert(0, (NoteCode::Other, text));
    }

    pub(super) fn add_issues<'a>(&mut self, issues: impl IntoIterator<Item = &'a PreflightIssue>) {
        for issue in issues {
            self.add(
                if issue.fix.is_some() { NoteCode::FixNeeded } else { NoteCode::Other },
                describe_issue(issue),
            );
        }
    }

    pub(super) fn into_codes_and_texts(self) -> (Vec<String>, Vec<String>) {
        self.0.into_iter().map(|(code, text)| (code.as_str().to_owned(), text)).unzip()
    }
}

/// Adds notes with the code `Other`, which programs do not need to recognize.
impl Extend<String> for ChangeNotes {
    fn extend<T: IntoIterator<Item = String>>(&mut self, texts: T) {
        self.0.extend(texts.into_iter().map(|text| (NoteCode::Other, text)));
    }
}
