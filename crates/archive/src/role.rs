//! Reaches a bucket through an assumed role.

use std::sync::Arc;

use aws_auth::{AwsRole, Credentials};
use object_store::{
    CredentialProvider,
    aws::{AwsCredential, AwsCredentialProvider},
};
use provider_sdk::http::OutboundHttpClient;

#[derive(Debug)]
pub(crate) struct RoleCredentials {
    pub role: AwsRole,
    pub source: AwsCredentialProvider,
    pub http: OutboundHttpClient,
}

#[async_trait::async_trait]
impl CredentialProvider for RoleCredentials {
    type Credential = AwsCredential;

    async fn get_credential(&self) -> object_store::Result<Arc<AwsCredential>> {
        let source = self.source.get_credential().await?;
        let source =
            Credentials::new(&source.key_id, &source.secret_key, source.token.clone(), None, "archive");
        let session = self.role.assume(&self.http, source).await;
        let session =
            session.map_err(|fault| object_store::Error::Generic { store: "S3", source: fault.into() })?;
        Ok(Arc::new(AwsCredential {
            key_id: session.access_key_id().to_owned(),
            secret_key: session.secret_access_key().to_owned(),
            token: session.session_token().map(str::to_owned),
        }))
    }
}
