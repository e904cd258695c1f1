//! The client for programs written against 0.1.0. New programs use [`revolve_client`], which this crate wraps.

pub mod v1;

use std::ops::Deref;

use prost::Message;
pub use revolve_client::*;

/// A client that dereferences to [`revolve_client::Client`], and so has all of its methods.
#[derive(Clone, Debug)]
pub struct Client(revolve_client::Client);

impl Deref for Client {
    type Target = revolve_client::Client;

    fn deref(&self) -> &Self::Target {
        &self.0
    }
}

impl Client {
    pub fn connect(options: Options) -> Result<Self, Error> {
        revolve_client::Client::connect(options).map(Self)
    }

    #[must_use]
    pub fn with_workload_login(&self, login: WorkloadLogin) -> Self {
        Self(self.0.with_workload_login(login))
    }

    pub async fn apply(&self, request: v1::ApplyRequest) -> Result<v1::ApplyResponse, Error> {
        Ok(convert(&self.0.apply_resources(convert(&request)).await?))
    }

    pub async fn get_resource(
        &self,
        request: v1::GetResourceRequest,
    ) -> Result<v1::GetResourceResponse, Error> {
        Ok(convert(&self.0.resource(request).await?))
    }

    pub async fn list_resources(
        &self,
        request: v1::ListResourcesRequest,
    ) -> Result<v1::ListResourcesResponse, Error> {
        Ok(convert(&self.0.resources(request).await?))
    }

    pub async fn preview_schedule(
        &self,
        request: v1::PreviewScheduleRequest,
    ) -> Result<v1::PreviewScheduleResponse, Error> {
        self.0.preview_schedule(convert(&request)).await
    }

    pub async fn get_status(&self, request: v1::GetStatusRequest) -> Result<v1::GetStatusResponse, Error> {
        Ok(convert(&self.0.get_status(request).await?))
    }
}

/// Converts a message to another version of itself.
fn convert<M: Message + Default>(message: &impl Message) -> M {
    M::decode(&*message.encode_to_vec()).expect("versions of a message agree on the fields that they share")
}
