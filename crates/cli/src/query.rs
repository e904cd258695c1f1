//! Queries that commands and reports share.

use api::v1::{self, ListResourcesRequest};
use document::kind::Kind;
use revolve_client::{Client, Error, Refused};

use crate::exit::CommandError;

/// Lists all resources of a kind.
pub async fn fetch_all_resources(client: &Client, kind: Kind) -> Result<Vec<v1::Resource>, CommandError> {
    let (mut resources, mut page_token) = (Vec::new(), String::new());
    loop {
        let kind = v1::ResourceKind::from(kind).into();
        let page = client.resources(ListResourcesRequest { kind, page_size: 0, page_token }).await?;
        resources.extend(page.resources);
        page_token = page.next_page_token;
        if page_token.is_empty() {
            return Ok(resources);
        }
    }
}

pub async fn fetch_schedules(client: &Client) -> Result<Vec<v1::Schedule>, CommandError> {
    let schedules = fetch_all_resources(client, Kind::Schedule).await?.into_iter().filter_map(|resource| {
        if let Some(v1::resource::Kind::Schedule(schedule)) = resource.kind { Some(schedule) } else { None }
    });
    Ok(schedules.collect())
}

/// Returns the only item of a list that matched `name`, for nouns that the API can only list.
pub fn single_match<T>(
    noun: &str,
    name: &str,
    matches: impl IntoIterator<Item = T>,
) -> Result<T, CommandError> {
    let mut matches = matches.into_iter();
    match (matches.next(), matches.next()) {
        (Some(item), None) => Ok(item),
        (Some(_), Some(_)) => Err(CommandError::usage(
            format!("more than one {noun} matches `{name}`"),
            format!(
                "see them with `revolve {noun} list`, and how to select one with `revolve {noun} get --help`"
            ),
        )),
        (None, _) => Err(Error::Refused(Refused {
            code: format!("unknown_{noun}"),
            message: format!("there is no {noun} `{name}`"),
            remedy: format!("list them with `revolve {noun} list`"),
        })
        .into()),
    }
}

/// The error for a response that this version of the CLI cannot interpret.
pub fn unexpected_response() -> Error {
    Error::Failed { message: "the response is empty or comes from a newer version".to_owned() }
}

pub async fn fetch_credential(client: &Client, name: &str) -> Result<v1::Credential, CommandError> {
    let request = v1::GetResourceRequest { kind: v1::ResourceKind::Credential.into(), name: name.to_owned() };
    let resource = client.resource(request).await?.resource;
    let Some(v1::resource::Kind::Credential(credential)) = resource.and_then(|resource| resource.kind) else {
        return Err(unexpected_response().into());
    };
    Ok(credential)
}
