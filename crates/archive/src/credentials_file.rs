//! Reads the access key of a bucket from an AWS credentials file before each request, so that it can change at any time.

use std::{env, fs, path::PathBuf, sync::Arc};

use object_store::{CredentialProvider, aws::AwsCredential};

use crate::run_blocking;

#[derive(Debug)]
pub(crate) struct CredentialsFile {
    path: PathBuf,
    profile: String,
}

impl CredentialsFile {
    /// As with AWS's own tools, a key in the environment comes first.
    pub(crate) fn from_env() -> Option<Self> {
        let variable = |name| env::var(name).ok().filter(|value| !value.is_empty());
        if variable("AWS_ACCESS_KEY_ID").is_some() {
            return None;
        }
        let profile = variable("AWS_PROFILE").unwrap_or_else(|| "default".to_owned());
        Some(Self { path: variable("AWS_SHARED_CREDENTIALS_FILE")?.into(), profile })
    }
}

#[async_trait::async_trait]
impl CredentialProvider for CredentialsFile {
    type Credential = AwsCredential;

    async fn get_credential(&self) -> object_store::Result<Arc<AwsCredential>> {
        let failure = |reason: String| object_store::Error::Generic {
            store: "S3",
            source: format!("failed to read `{}`: {reason}", self.path.display()).into(),
        };
        let path = self.path.clone();
        let text = run_blocking(move || fs::read_to_string(path))
            .await
            .map_err(|error| failure(error.to_string()))?;
        let credential = find_credential(&text, &self.profile).ok_or_else(|| {
            failure(format!("`[{}]` needs `aws_access_key_id` and `aws_secret_access_key`", self.profile))
        })?;
        Ok(Arc::new(credential))
    }
}

fn find_credential(text: &str, profile: &str) -> Option<AwsCredential> {
    let value_of = |wanted: &str| {
        let lines = text.trim_start_matches('\u{feff}').lines().map(str::trim);
        let is_header = |line: &str| {
            line.strip_prefix('[')
                .and_then(|rest| rest.split_once(']'))
                .is_some_and(|(name, _)| name.trim() == profile)
        };
        let section =
            lines.skip_while(|line| !is_header(line)).skip(1).take_while(|line| !line.starts_with('['));
        let (_, value) = section
            .filter_map(|line| line.split_once('='))
            .filter(|(key, _)| key.trim().eq_ignore_ascii_case(wanted))
            .last()?;
        // A comment may follow, and a key has no spaces.
        Some(value.split_whitespace().next()?.trim_matches('"').to_owned())
    };
    Some(AwsCredential {
        key_id: value_of("aws_access_key_id")?,
        secret_key: value_of("aws_secret_access_key")?,
        token: value_of("aws_session_token"),
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_profile_is_found_however_the_file_was_saved() {
        let clean = "[other]\naws_session_token = no\n[default]\naws_access_key_id = ID\naws_secret_access_key = a/b=\n[last]\n\
                     aws_access_key_id = no\n";
        let saved = [
            clean.to_owned(),
            format!("\u{feff}{}", clean.replace('\n', "\r\n")),
            clean.replace(" = ", "=").replace("[default]", " [ default ] # ours\n; aws_access_key_id = old"),
            clean.replace("ID", "\"ID\" # since May").replace("aws_secret", "AWS_SECRET"),
        ];
        for text in saved {
            let AwsCredential { key_id, secret_key, token } = find_credential(&text, "default").unwrap();
            assert_eq!((key_id.as_str(), secret_key.as_str(), token), ("ID", "a/b=", None), "{text}");
        }
        assert!(find_credential(clean, "last").is_none() && find_credential(clean, "missing").is_none());
    }
}
