//! Wraps the root key with a symmetric key in AWS KMS.

use async_trait::async_trait;
use aws_auth::{SignedRequest, classify_error_code, regional_endpoint};
use provider_sdk::{
    Fault,
    http::{ParsedResponse, check_url, one_line_excerpt},
    key_wrapper::{KeyWrapperKind, WrapRequest},
    params::{KindDescription, Param, ParamType, Params},
};
use secrecy::{ExposeSecret as _, SecretString};
use serde::Deserialize;
use serde_json::{Value, json};

use crate::client::{
    AwsSettings, CONNECT_TIMEOUT, ENDPOINT_URL, EXTERNAL_ID, OPERATION_TIMEOUT, REGION, ROLE_ARN, STS_URL,
    load_credentials,
};

/// The name in the encryption context under which key policies and CloudTrail see the root key's id.
const CONTEXT_NAME: &str = "revolve:root-key";

static DESCRIPTION: KindDescription = KindDescription {
    name: "aws-kms",
    about: "a symmetric key in AWS KMS, used with the ambient AWS credentials",
    params: &[
        Param::required("key_id", ParamType::Text, "id, ARN or alias of the key, such as `alias/revolve`"),
        REGION,
        ENDPOINT_URL,
        ROLE_ARN,
        EXTERNAL_ID,
        STS_URL,
        CONNECT_TIMEOUT,
        OPERATION_TIMEOUT,
    ],
    access: &[],
    accepts_unlisted: false,
};

/// The `aws-kms` key wrapper.
pub struct AwsKms;

#[derive(Deserialize)]
#[serde(rename_all = "PascalCase")]
struct EncryptResponse {
    ciphertext_blob: String,
}

#[derive(Deserialize)]
#[serde(rename_all = "PascalCase")]
struct DecryptResponse {
    plaintext: SecretString,
}

#[derive(Default, Deserialize)]
struct ErrorResponse {
    #[serde(rename = "__type")]
    code: Option<String>,
    message: Option<String>,
    /// A response may have either spelling, or both.
    #[serde(rename = "Message")]
    capitalized_message: Option<String>,
}

#[async_trait]
impl KeyWrapperKind for AwsKms {
    fn description(&self) -> &'static KindDescription {
        &DESCRIPTION
    }

    async fn wrap_key(&self, request: WrapRequest<'_>, key: &SecretString) -> Result<String, Fault> {
        let params = Params::read(request.params, &DESCRIPTION).map_err(Fault::permanent)?;
        let key_id = params.required("key_id").map_err(Fault::permanent)?;
        let body = json!({ "KeyId": key_id, "Plaintext": key.expose_secret() });
        Ok(call(request, "Encrypt", body).await?.json::<EncryptResponse>()?.ciphertext_blob)
    }

    /// The ciphertext names its KMS key, so it still decrypts after an alias has moved to another key.
    async fn unwrap_key(&self, request: WrapRequest<'_>, ciphertext: &str) -> Result<SecretString, Fault> {
        let response = call(request, "Decrypt", json!({ "CiphertextBlob": ciphertext })).await?;
        Ok(response.json::<DecryptResponse>()?.plaintext)
    }
}

async fn call(request: WrapRequest<'_>, operation: &str, mut body: Value) -> Result<ParsedResponse, Fault> {
    let settings = Params::read(request.params, &DESCRIPTION).and_then(AwsSettings::read);
    let settings = settings.map_err(Fault::permanent)?;
    let config = settings.sdk_config(None).await;
    let url = endpoint(settings.region(), settings.endpoint_url().or(config.endpoint_url()))?;
    let credentials = load_credentials(&settings, &config).await?;
    body["EncryptionContext"] = json!({ CONTEXT_NAME: request.root_key_id });
    // `TrentService` is the name of KMS in AWS's JSON protocol.
    let (body, target) = (body.to_string(), format!("TrentService.{operation}"));
    let headers = [("content-type", "application/x-amz-json-1.1"), ("x-amz-target", target.as_str())];
    let request =
        SignedRequest { service: "kms", region: settings.region(), url: &url, headers: &headers, body };
    let response = request.send(&settings.http_client()?, settings.operation_timeout, credentials).await?;
    if response.status.is_success() {
        return Ok(response);
    }
    let ErrorResponse { code, message, capitalized_message } = response.json().unwrap_or_default();
    let message = message.or(capitalized_message);
    let Some(code) = code else { return Err(response.to_fault("the response names no error")) };
    // The error type may start with a namespace, as in `namespace#Code`.
    let (code, message) = (code.rsplit('#').next(), message.as_deref().map(one_line_excerpt));
    let fault = classify_error_code(code, message.as_deref(), response.status.is_server_error());
    Err(fault.with_context(&format!("`kms:{operation}`")))
}

fn endpoint(region: &str, configured: Option<&str>) -> Result<String, Fault> {
    let Some(url) = configured else { return Ok(regional_endpoint("kms", region)) };
    check_url(url)
        .map_err(|error| Fault::permanent(format!("the endpoint of AWS KMS is refused: {error}")))?;
    Ok(format!("{}/", url.trim_end_matches('/')))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_endpoint_follows_the_region_and_is_never_plain_text_beyond_loopback() {
        assert_eq!(endpoint("eu-west-1", None).unwrap(), "https://kms.eu-west-1.amazonaws.com/");
        assert_eq!(endpoint("cn-north-1", None).unwrap(), "https://kms.cn-north-1.amazonaws.com.cn/");
        assert_eq!(endpoint("eu-west-1", Some("http://127.0.0.1:5000")).unwrap(), "http://127.0.0.1:5000/");
        assert!(endpoint("eu-west-1", Some("http://kms.example")).is_err());
    }
}
