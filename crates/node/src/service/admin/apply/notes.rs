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

    /// `users` are those of the credential that is changed, if any.
    pub(super) fn add_issues<'a>(
        &mut self,
        issues: impl IntoIterator<Item = &'a PreflightIssue>,
        users: &[&str],
    ) {
        for issue in issues {
            let code = match &issue.fix {
                Some(statement) if users.iter().any(|user| statement.contains(*user)) => {
                    NoteCode::UserFixNeeded
                }
                Some(_) => NoteCode::FixNeeded,
                None => NoteCode::Other,
            };
            self.add(code, describe_issue(issue));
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

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_the_statement_decides_whether_a_fix_concerns_a_user() {
        let issues = [
            PreflightIssue::missing("a role is missing", "CREATE ROLE app"),
            PreflightIssue::missing("applications stay connected", "GRANT pg_signal_backend TO admin"),
            PreflightIssue::notice("`app` is in use"),
        ];
        let mut notes = ChangeNotes::default();
        notes.add_issues(&issues, &["app"]);
        assert_eq!(notes.into_codes_and_texts().0, ["user-fix-needed", "fix-needed", "other"]);
    }
}
