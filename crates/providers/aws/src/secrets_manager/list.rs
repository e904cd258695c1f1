//! Lists the secrets of an account in one region.

use async_trait::async_trait;
use aws_sdk_secretsmanager::types::SecretListEntry;
use futures::{StreamExt as _, TryStreamExt as _, stream};
use provider_sdk::{
    Fault,
    store::{ListedSecret, SecretPage, StoreLister},
};
use types::time::Time;

use super::{CURRENT, NOT_FOUND, SecretsManager, find_write_conflict};
use crate::client;

const PAGE_SIZE: i32 = 100;
const MAX_CONCURRENT_READS: usize = 8;

#[async_trait]
impl StoreLister for SecretsManager {
    async fn list_secrets(&self, prefix: &str, cursor: &str) -> Result<SecretPage, Fault> {
        let token = (!cursor.is_empty()).then(|| cursor.to_owned());
        let page = self.client.list_secrets().max_results(PAGE_SIZE).set_next_token(token).send().await;
        let page = page.map_err(|error| client::classify_error(&error))?;
        let entries = page.secret_list.into_iter().flatten();
        let wanted = entries.filter(|entry| {
            entry.deleted_date.is_none() && entry.name().is_some_and(|name| name.starts_with(prefix))
        });
        let reads: Vec<_> = wanted.map(|entry| self.read_entry(entry)).collect();
        let secrets: Vec<_> = stream::iter(reads).buffered(MAX_CONCURRENT_READS).try_collect().await?;
        Ok(SecretPage {
            secrets: secrets.into_iter().flatten().collect(),
            next_cursor: page.next_token.unwrap_or_default(),
        })
    }
}

impl SecretsManager {
    /// Returns `None` for a secret without a value. A transient fault ends the page, so that it can be read again.
    async fn read_entry(&self, entry: SecretListEntry) -> Result<Option<ListedSecret>, Fault> {
        let write_conflict = find_write_conflict(
            entry.arn(),
            entry.primary_region(),
            entry.owning_service(),
            entry.rotation_enabled,
        );
        let path = entry.name.unwrap_or_default();
        let request = self.client.get_secret_value().secret_id(&path).version_stage(CURRENT);
        let (written, data) = match request.send().await {
            Ok(value) => (
                value.created_date,
                value.secret_string.map(Into::into).ok_or_else(|| Fault::rejected("its value is binary")),
            ),
            Err(error) if client::has_error_code(&error, NOT_FOUND) => return Ok(None),
            Err(error) => match client::classify_error(&error) {
                fault if fault.class.is_transient() => return Err(fault),
                fault => (None, Err(fault)),
            },
        };
        let changed = written.and_then(|date| u64::try_from(date.to_millis().ok()?).ok()).map(Time);
        Ok(Some(ListedSecret { path, changed, data, write_conflict }))
    }
}
