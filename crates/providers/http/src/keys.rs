//! Issues and lists the values of a web API.

use std::collections::BTreeSet;

use async_trait::async_trait;
use provider_sdk::{Fault, IssueRequest, IssuedKey, KeyInfo, KeyIssuer, Login, Password, parse_timestamp};
use serde_json::Value;
use types::time::Time;

use crate::{HttpProvider, requests::RequestSpec, scalar_to_string, verb::RequestVerb};

/// Maximum number of pages that `list` reads.
const MAX_PAGES: u32 = 100;

/// Which items of `list` to return.
#[derive(Clone, Copy)]
enum Selection<'a> {
    All,
    /// Those that match `where`.
    Matching,
    /// Those that match `where` and have this mark.
    Marked(&'a str),
}

#[async_trait]
impl KeyIssuer for HttpProvider {
    async fn issue_key(&self, issue: &IssueRequest<'_>) -> Result<IssuedKey, Fault> {
        let request = self.request(RequestVerb::Issue)?;
        let (account, until) = (issue.account, issue.needed_until.to_string());
        let variables = [("account", account), ("key", issue.idempotency_key), ("needed_until", &until)];
        let reply = self.client.send_checked(request, &variables).await?;
        let body: Value = reply.json().map_err(|fault| Fault::response_lost(fault.message))?;
        let extract = |pointer: &str| {
            let value = body.pointer(pointer).and_then(scalar_to_string).filter(|text| !text.is_empty());
            value.ok_or_else(|| {
                Fault::response_lost(format!("`issue`: the response has nothing at `{pointer}`"))
            })
        };
        let id = extract(&request.response.principal)?;
        let secret = Password::from(secrecy::SecretString::from(extract(&request.response.secret)?));
        let login = Login::new(self.join_principal(account, &id)?, secret);
        Ok(IssuedKey { login, expires: time_at(&body, request.response.expires.as_deref()) })
    }

    async fn list_keys(&self, account: &str) -> Result<Vec<KeyInfo>, Fault> {
        self.list_pages(account, Selection::Matching).await
    }

    async fn list_key_usage(&self, account: &str) -> Result<Option<Vec<KeyInfo>>, Fault> {
        if self.request(RequestVerb::List)?.response.last_used.is_none() {
            return Ok(None);
        }
        self.list_pages(account, Selection::All).await.map(Some)
    }

    /// If no item shows `{key}`, either the request has created nothing, or the list does not show names.
    async fn find_marked_keys(
        &self,
        account: &str,
        idempotency_key: &str,
    ) -> Result<Option<BTreeSet<String>>, Fault> {
        if !self.request(RequestVerb::Issue)?.uses_placeholder("key") {
            return Ok(None);
        }
        let marked = self.list_pages(account, Selection::Marked(idempotency_key)).await?;
        Ok((!marked.is_empty()).then(|| marked.into_iter().map(|key| key.id).collect()))
    }
}

impl HttpProvider {
    async fn list_pages(&self, account: &str, selection: Selection<'_>) -> Result<Vec<KeyInfo>, Fault> {
        let request = self.request(RequestVerb::List)?;
        let (mut keys, mut previous_body) = (Vec::new(), None);
        for page in 1..=MAX_PAGES {
            let reply = self
                .client
                .send_checked(request, &[("account", account), ("page", &page.to_string())])
                .await?;
            let body: Value = reply.json()?;
            let (item_count, matching) = self.parse_list_page(request, account, selection, &body)?;
            keys.extend(matching);
            if item_count == 0 || !request.uses_placeholder("page") {
                return Ok(keys);
            }
            if previous_body.as_ref() == Some(&body) {
                return Err(Fault::rejected(
                    "`list`: every page is the same: remove `{page}` from the request",
                ));
            }
            previous_body = Some(body);
        }
        Err(Fault::rejected(format!("`list`: there are more than {MAX_PAGES} pages")))
    }

    /// Returns the number of items on a page, and the keys of the selected ones.
    fn parse_list_page(
        &self,
        request: &RequestSpec,
        account: &str,
        selection: Selection<'_>,
        body: &Value,
    ) -> Result<(usize, Vec<KeyInfo>), Fault> {
        let missing =
            |expected_part: &str| Fault::rejected(format!("`list`: the response has no {expected_part}"));
        let pointers = &request.response;
        let items = body.pointer(&pointers.items).and_then(Value::as_array);
        let items = items.ok_or_else(|| missing(&format!("list at `{}`", pointers.items)))?;
        let mut matching = Vec::new();
        for item in items {
            let mut is_match = true;
            for (pointer, template) in &pointers.conditions {
                let expected = self.client.fill_template(template, &[("account", account)])?;
                is_match &=
                    item.pointer(pointer).and_then(scalar_to_string).is_some_and(|text| text == *expected);
            }
            let is_selected = match selection {
                Selection::All => item.pointer(&pointers.id).and_then(scalar_to_string).is_some(),
                Selection::Matching => is_match,
                Selection::Marked(mark) => is_match && has_mark(item, mark),
            };
            if is_selected {
                let id = item.pointer(&pointers.id).and_then(scalar_to_string);
                let id = id.ok_or_else(|| missing(&format!("id at `{}`", pointers.id)))?;
                matching.push(KeyInfo {
                    id: self.join_principal(account, &id)?,
                    expires: time_at(item, pointers.expires.as_deref()),
                    last_used: time_at(item, pointers.last_used.as_deref()),
                    renew_at: None,
                });
            }
        }
        Ok((items.len(), matching))
    }
}

/// Whether a text anywhere in `item` contains `mark` as a whole word, so that `shop-2` is not found in `shop-20`.
fn has_mark(item: &Value, mark: &str) -> bool {
    match item {
        Value::String(text) => text.match_indices(mark).any(|(start, _)| {
            !text[..start].ends_with(char::is_alphanumeric)
                && !text[start + mark.len()..].starts_with(char::is_alphanumeric)
        }),
        Value::Object(fields) => fields.values().any(|field| has_mark(field, mark)),
        Value::Array(_) | Value::Null | Value::Bool(_) | Value::Number(_) => false,
    }
}

/// Returns `None` if the value is missing or is not a time. Services do both for a key that never expires or was never used.
fn time_at(body: &Value, pointer: Option<&str>) -> Option<Time> {
    parse_timestamp(&scalar_to_string(body.pointer(pointer?)?)?)
}
