//! Requests that are signed without a service's SDK. The SDKs of IAM and KMS take minutes to compile, for a few calls.

use std::time::SystemTime;

use aws_config::SdkConfig;
use aws_sdk_secretsmanager::{
    config::{Credentials, ProvideCredentials as _},
    error::DisplayErrorContext,
};
use aws_sigv4::{
    http_request::{SignableBody, SignableRequest, SigningSettings, sign},
    sign::v4,
};
use provider_sdk::{
    Fault,
    http::{OutboundHttpClient, ParsedResponse, one_line_excerpt},
};
use reqwest::Method;

use super::AwsSettings;

/// A `POST` request to a service of AWS.
pub struct SignedRequest<'a> {
    pub service: &'a str,
    pub region: &'a str,
    pub url: &'a str,
    pub headers: &'a [(&'a str, &'a str)],
    pub body: String,
}

impl SignedRequest<'_> {
    /// Returns the response, whatever its status. `http` is the client of [`AwsSettings::http_client`].
    pub async fn send(
        self,
        http: &OutboundHttpClient,
        settings: &AwsSettings,
        credentials: Credentials,
    ) -> Result<ParsedResponse, Fault> {
        let unsigned = || Fault::permanent("failed to sign the request to AWS");
        let identity = credentials.into();
        let signing = v4::SigningParams::builder()
            .identity(&identity)
            .region(self.region)
            .name(self.service)
            .time(SystemTime::now())
            .settings(SigningSettings::default())
            .build()
            .map_err(|_| unsigned())?;
        let body = SignableBody::Bytes(self.body.as_bytes());
        let signable = SignableRequest::new("POST", self.url, self.headers.iter().copied(), body);
        let signed = signable.and_then(|signable| sign(signable, &signing.into())).map_err(|_| unsigned())?;
        let (signature, _) = signed.into_parts();

        let mut builder = http.request(Method::POST, self.url).timeout(settings.operation_timeout);
        for (name, value) in self.headers.iter().copied().chain(signature.headers()) {
            builder = builder.header(name, value);
        }
        http.send(builder.body(self.body)).await
    }
}

/// A failure counts as temporary, because an instance's role may not be available yet at boot.
pub async fn load_credentials(settings: &AwsSettings, config: &SdkConfig) -> Result<Credentials, Fault> {
    let missing = |cause: String| Fault::unreachable(format!("found no AWS credentials: {cause}"));
    let provider = config.credentials_provider().ok_or_else(|| missing("there is no provider".to_owned()))?;
    let credentials = tokio::time::timeout(settings.operation_timeout, provider.provide_credentials()).await;
    let credentials =
        credentials.map_err(|_| missing("their provider did not respond in time".to_owned()))?;
    credentials.map_err(|error| missing(one_line_excerpt(&DisplayErrorContext(error).to_string())))
}
