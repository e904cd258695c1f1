//! Calls IAM's query API: a signed form as the request, and XML as the response.

use std::time::{Duration, SystemTime};

use aws_auth::{SignedRequest, encode_form, parse_xml_error, parse_xml_result};
use aws_config::SdkConfig;
use aws_sdk_secretsmanager::config::Credentials;
use provider_sdk::{
    Effect, Fault,
    http::{OutboundHttpClient, ParsedResponse},
};
use serde::{Deserialize, de::DeserializeOwned};
use tokio::sync::Mutex;

use super::endpoint::IamEndpoint;
use crate::client::{AwsCredentials, AwsSettings, load_credentials, name_permission};

const API_VERSION: &str = "2010-05-08";
/// IAM's error code for a user, key or other entity that does not exist.
const NO_SUCH_ENTITY: &str = "NoSuchEntity";
/// The credentials of a role are fetched again this long before they expire.
const REFRESH_MARGIN: Duration = Duration::from_secs(60);

type Fields<'a> = &'a [(&'a str, &'a str)];

pub(super) struct IamClient {
    settings: AwsSettings,
    config: SdkConfig,
    endpoint: IamEndpoint,
    /// If the client could not be built, each call fails with that error.
    http: Result<OutboundHttpClient, Fault>,
    credentials: Mutex<Option<Credentials>>,
}

/// A failed call, with IAM's error code if it sent one.
pub(super) struct IamError {
    code: Option<String>,
    fault: Fault,
}

/// A list in a result.
#[derive(Deserialize)]
#[serde(bound = "T: DeserializeOwned")]
pub(super) struct XmlList<T> {
    #[serde(default)]
    pub member: Vec<T>,
}

/// Why a job, such as a report of last accesses, has failed. It arrives in the result of a successful call.
#[derive(Deserialize)]
#[serde(rename_all = "PascalCase")]
pub(super) struct ErrorDetails {
    pub message: Option<String>,
}

impl IamClient {
    pub(super) async fn new(settings: &AwsSettings, access: Option<AwsCredentials>) -> Self {
        let config = settings.sdk_config(access).await;
        let endpoint = IamEndpoint::resolve(settings, &config);
        Self {
            settings: settings.clone(),
            config,
            endpoint,
            http: settings.http_client(),
            credentials: Mutex::default(),
        }
    }

    /// Performs an action whose result is not needed.
    pub(super) async fn call(&self, action: &str, fields: Fields<'_>) -> Result<(), IamError> {
        self.send(action, fields).await.map(drop)
    }

    /// Performs an action, and returns its result.
    pub(super) async fn query<T: DeserializeOwned>(
        &self,
        action: &str,
        fields: Fields<'_>,
    ) -> Result<T, IamError> {
        Ok(parse_xml_result(&self.send(action, fields).await?, action)?)
    }

    async fn send(&self, action: &str, fields: Fields<'_>) -> Result<ParsedResponse, IamError> {
        let form = [&[("Action", action), ("Version", API_VERSION)], fields].concat();
        let body = encode_form(&form);
        let request = SignedRequest {
            service: "iam",
            region: self.endpoint.region,
            url: &self.endpoint.url,
            headers: &[("content-type", "application/x-www-form-urlencoded")],
            body,
        };
        let http = self.http.as_ref().map_err(Fault::clone)?;
        let response =
            request.send(http, self.settings.operation_timeout, self.current_credentials().await?).await;
        // The HTTP client classes a lost response as `Unreachable`, which is retried indefinitely. IAM was reached, so
        // make it `Retryable`.
        let response = response.map_err(|fault| match fault.effect == Effect::Unknown {
            true => Fault { effect: Effect::Unknown, ..Fault::retryable(fault.message) },
            false => fault,
        })?;
        if response.status.is_success() {
            return Ok(response);
        }
        let (code, fault) = parse_xml_error(&response);
        Err(IamError { code, fault: name_permission(fault, &format!("iam:{action}")) })
    }

    async fn current_credentials(&self) -> Result<Credentials, Fault> {
        let mut cached = self.credentials.lock().await;
        let soon = SystemTime::now() + REFRESH_MARGIN;
        match cached.as_ref().filter(|credentials| credentials.expiry().is_none_or(|expiry| expiry > soon)) {
            Some(credentials) => Ok(credentials.clone()),
            None => Ok(cached.insert(load_credentials(&self.settings, &self.config).await?).clone()),
        }
    }
}

/// Converts the result of a call, mapping the error `code` to `None`.
pub(super) fn ignore_error<T>(code: &str, result: Result<T, IamError>) -> Result<Option<T>, Fault> {
    match result {
        Ok(response) => Ok(Some(response)),
        Err(error) if error.has_code(code) => Ok(None),
        Err(error) => Err(error.fault),
    }
}

/// Converts the result of a call, mapping `NoSuchEntity` to `None`.
pub(super) fn ignore_missing<T>(result: Result<T, IamError>) -> Result<Option<T>, Fault> {
    ignore_error(NO_SUCH_ENTITY, result)
}

impl IamError {
    pub(super) fn has_code(&self, code: &str) -> bool {
        self.code.as_deref() == Some(code)
    }
}

impl<T> Default for XmlList<T> {
    fn default() -> Self {
        Self { member: Vec::new() }
    }
}

impl From<Fault> for IamError {
    fn from(fault: Fault) -> Self {
        Self { code: None, fault }
    }
}

impl From<IamError> for Fault {
    fn from(error: IamError) -> Self {
        error.fault
    }
}
