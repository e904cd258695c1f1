//! Replays a consumer's events.

use api::{resource::Kind, v1};
use model::command::ReplayConsumer;

use crate::{error::CallError, service::call::ApiCall};

pub(super) async fn replay_consumer(
    call: &ApiCall,
    request: v1::ReplayConsumerRequest,
) -> Result<v1::ReplayConsumerResponse, CallError> {
    call.record_object(Kind::Consumer.as_str(), &request.name);
    let name = api::parse("name", &request.name)?;
    call.propose(ReplayConsumer { name, after: request.after_revision }).await?;
    Ok(v1::ReplayConsumerResponse {})
}
