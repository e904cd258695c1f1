//! Parameters, credentials and client configuration that the AWS kinds share.

mod credentials;
mod error;
mod transport;

use std::time::Duration;

use aws_auth::AwsRole;
use aws_config::{BehaviorVersion, Region, SdkConfig, retry::RetryConfig, timeout::TimeoutConfig};
use aws_sdk_secretsmanager::config::{Credentials, SharedCredentialsProvider};
pub use credentials::load_credentials;
pub use error::{classify_error, has_error_code, name_permission};
use provider_sdk::{
    Fault, Material,
    http::{OutboundHttpClient, check_url},
    params::{AccessError, Param, ParamError, ParamType, Params},
};
use secrecy::{ExposeSecret, SecretString};
use serde::Deserialize;

pub const REGION: Param = Param::required("region", ParamType::Text, "AWS region, such as `eu-west-1`");
pub const ENDPOINT_URL: Param = Param::optional(
    "endpoint_url",
    ParamType::Text,
    "overrides the region's endpoint; `http` only for a loopback host",
);
pub const ROLE_ARN: Param = Param::optional(
    provider_sdk::params::ROLE_PARAM,
    ParamType::Text,
    "role to assume, as for another account; only an admin may set it",
);
pub const EXTERNAL_ID: Param =
    Param::optional("external_id", ParamType::Text, "the external id that the role's trust policy requires");
pub const STS_URL: Param = Param::optional(
    "sts_url",
    ParamType::Text,
    "overrides the region's endpoint of STS, where the role is assumed",
);
pub const CONNECT_TIMEOUT: Param =
    Param::default("connect_timeout", ParamType::Duration, "5s", "connection timeout");
pub const OPERATION_TIMEOUT: Param =
    Param::default("operation_timeout", ParamType::Duration, "15s", "timeout for one call");
pub const ACCESS: &[Param] = &[
    Param::optional(
        ACCESS_KEY_ID,
        ParamType::Text,
        "access key id; defaults to the node's ambient AWS credentials",
    ),
    Param::optional(SECRET_ACCESS_KEY, ParamType::Text, "secret access key"),
    Param::optional(SESSION_TOKEN, ParamType::Text, "session token, for temporary credentials"),
];

const ACCESS_KEY_ID: &str = "access_key_id";
/// The name of an access key's secret, both under `access` and in the material of a login.
pub const SECRET_ACCESS_KEY: &str = "secret_access_key";
const SESSION_TOKEN: &str = "session_token";

#[derive(Clone, Debug)]
pub struct AwsSettings {
    region: String,
    endpoint_url: Option<String>,
    role: Option<AwsRole>,
    sts_url: Option<String>,
    connect_timeout: Duration,
    pub operation_timeout: Duration,
}

impl AwsSettings {
    pub fn read(params: Params<'_>) -> Result<Self, ParamError> {
        let endpoint_url = params.text("endpoint_url")?;
        for name in ["endpoint_url", "sts_url"] {
            params
                .text(name)?
                .map_or(Ok(()), check_url)
                .map_err(|reason| ParamError::invalid(name, reason))?;
        }
        let region = params.required("region")?;
        if !region.bytes().all(|byte| byte.is_ascii_lowercase() || byte.is_ascii_digit() || byte == b'-') {
            return Err(ParamError::invalid(
                "region",
                format!("`{region}` is not a region such as `eu-west-1`"),
            ));
        }
        let role = AwsRole::new(
            params.text(ROLE_ARN.name)?,
            params.text("external_id")?,
            region,
            params.text("sts_url")?,
        );
        Ok(Self {
            role: role.map_err(|error| ParamError::invalid(error.name, error.reason))?,
            sts_url: params.text("sts_url")?.map(str::to_owned),
            region: region.to_owned(),
            endpoint_url: endpoint_url.map(str::to_owned),
            connect_timeout: params.duration("connect_timeout")?,
            operation_timeout: params.duration("operation_timeout")?,
        })
    }

    /// The URL that is configured instead of the region's endpoint, if any.
    pub fn endpoint_url(&self) -> Option<&str> {
        self.endpoint_url.as_deref()
    }

    /// The URL of STS at which access keys are tested. `None` means the region's endpoint.
    pub fn key_test_url(&self) -> Option<String> {
        self.sts_url.clone().or_else(|| self.endpoint_url.clone()).or_else(aws_auth::ambient_sts_url)
    }

    pub fn region(&self) -> &str {
        &self.region
    }

    /// A client for requests that are signed without the SDK.
    pub fn http_client(&self) -> Result<OutboundHttpClient, Fault> {
        transport::proxied_client(self.connect_timeout)
    }

    /// Like [`Self::sdk_config_without_role`], and then assumes the role.
    pub async fn sdk_config(&self, access: Option<AwsCredentials>) -> SdkConfig {
        let config = self.sdk_config_without_role(access).await;
        let Some((role, source)) = self.role.clone().zip(config.credentials_provider()) else {
            return config;
        };
        let provider = credentials::RoleCredentials { role, source, http: self.http_client() };
        config.into_builder().credentials_provider(SharedCredentialsProvider::new(provider)).build()
    }

    /// Uses the given credentials, or else ambient ones: environment, profile, container or instance role. Each client
    /// sets its own endpoint, because the environment may name one per service. The SDK's retries are off,
    /// because Revolve retries steps itself and counts the attempts.
    pub async fn sdk_config_without_role(&self, access: Option<AwsCredentials>) -> SdkConfig {
        let region = Region::new(self.region.clone());
        let client = transport::custom_http_client(self.connect_timeout, self.operation_timeout);
        let mut builder = match access {
            Some(access) => SdkConfig::builder()
                .behavior_version(BehaviorVersion::latest())
                .region(region)
                .credentials_provider(SharedCredentialsProvider::new(access.into_credentials())),
            None => {
                let mut loader = aws_config::defaults(BehaviorVersion::latest()).region(region);
                if let Some(client) = client.clone() {
                    loader = loader.http_client(client);
                }
                loader.load().await.into_builder()
            }
        };
        builder.set_http_client(client);
        let timeouts = TimeoutConfig::builder()
            .connect_timeout(self.connect_timeout)
            .operation_timeout(self.operation_timeout)
            .build();
        builder.retry_config(RetryConfig::disabled()).timeout_config(timeouts).build()
    }
}

#[derive(Clone, Debug, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct AwsCredentials {
    access_key_id: String,
    secret_access_key: SecretString,
    session_token: Option<SecretString>,
}

impl AwsCredentials {
    /// Reads `{"access_key_id": …, "secret_access_key": …, "session_token": …}`; the last may be left out. Errors never
    /// quote the content.
    pub fn parse(json: &SecretString) -> Result<Self, AccessError> {
        // The parser's error could quote a secret.
        serde_json::from_str(json.expose_secret()).map_err(|_| AccessError::NotJson {
            expected: "JSON with `access_key_id`, `secret_access_key` and, optionally, `session_token`",
        })
    }

    pub fn new(id: &str, secret: &str) -> Self {
        Self { access_key_id: id.to_owned(), secret_access_key: secret.into(), session_token: None }
    }

    /// Reads the named secrets of a target; `None` if nothing was given.
    pub fn from_material(access: &Material) -> Result<Option<Self>, Fault> {
        if access.is_empty() {
            return Ok(None);
        }
        let [id, secret, token] =
            [ACCESS_KEY_ID, SECRET_ACCESS_KEY, SESSION_TOKEN].map(|name| access.get(name));
        for (name, text) in [(ACCESS_KEY_ID, id), (SECRET_ACCESS_KEY, secret)] {
            if text.is_empty() {
                return Err(Fault::wrong_credential(format!("the access lacks `{name}`")));
            }
        }
        let session_token = (!token.is_empty()).then(|| token.into());
        Ok(Some(Self { session_token, ..Self::new(id, secret) }))
    }

    fn into_credentials(self) -> Credentials {
        let token = self.session_token.map(|token| token.expose_secret().to_owned());
        Credentials::new(self.access_key_id, self.secret_access_key.expose_secret(), token, None, "revolve")
    }
}

#[cfg(test)]
mod tests {
    use provider_sdk::params::KindDescription;

    use super::*;

    static KIND: KindDescription = KindDescription {
        name: "kind",
        about: "for tests",
        params: &[REGION, ENDPOINT_URL, CONNECT_TIMEOUT, OPERATION_TIMEOUT],
        access: ACCESS,
        accepts_unlisted: false,
    };

    fn parse(pairs: &[(&str, &str)]) -> Result<AwsSettings, ParamError> {
        let pairs = pairs.iter().map(|(name, value)| ((*name).to_owned(), (*value).to_owned()));
        AwsSettings::read(Params::read(&pairs.collect(), &KIND)?)
    }

    #[test]
    fn a_region_is_required_and_access_keys_are_rejected_as_parameters() {
        assert_eq!(parse(&[]).unwrap_err(), ParamError::Missing("region"));
        let key = parse(&[("region", "eu-west-1"), ("secret_access_key", "x")]).unwrap_err();
        assert_eq!(key, ParamError::Secret("secret_access_key".into()));
    }

    #[test]
    fn invalid_access_is_rejected_without_being_quoted() {
        let good = r#"{"access_key_id":"AKIA","secret_access_key":"hunter2"}"#;
        let access = AwsCredentials::parse(&SecretString::from(good)).unwrap();
        assert!(!format!("{access:?}").contains("hunter2"));
        for bad in
            [r#"{"access_key_id":"hunter2"}"#, r#"{"access_key_id":"a","secret":"hunter2"}"#, "hunter2"]
        {
            let error = AwsCredentials::parse(&SecretString::from(bad)).unwrap_err().to_string();
            assert!(!error.contains("hunter2"), "{error}");
        }
    }

    #[test]
    fn incomplete_access_is_rejected_with_the_missing_name() {
        let access_with =
            |names: &[&str]| Material::new(names.iter().map(|name| ((*name).to_owned(), "hunter2".into())));
        assert!(AwsCredentials::from_material(&access_with(&[])).unwrap().is_none());
        assert!(
            AwsCredentials::from_material(&access_with(&["access_key_id", "secret_access_key"]))
                .unwrap()
                .is_some()
        );
        let fault = AwsCredentials::from_material(&access_with(&["access_key_id"])).unwrap_err();
        assert_eq!(fault.message, "the access lacks `secret_access_key`");
    }
}
