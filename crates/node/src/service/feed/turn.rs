//! Decides whether an instance of a consumer may switch to a new value now.

use api::v1;
use model::{
    command::TakeTurn, feed::turn::SwitchPermission, level::Level, outcome::CommandEffect, refusal::Code,
};

use super::caller_consumer;
use crate::{error::CallError, service::call::ApiCall};

pub(super) async fn take_turn(
    call: &ApiCall,
    request: v1::TakeTurnRequest,
) -> Result<v1::TakeTurnResponse, CallError> {
    let v1::TakeTurnRequest { instance, revision } = request;
    let consumer = caller_consumer(&call.caller)?;
    call.record_object("consumer", consumer.as_str());
    let state = call.current_state().await?;
    let Some(stored_consumer) = state.consumers().get(&consumer) else {
        return Err(CallError::refused(Code::UnknownConsumer, format!("there is no consumer `{consumer}`")));
    };
    let wait = match state.switch_permission(stored_consumer, &instance, revision) {
        SwitchPermission::Now => false,
        SwitchPermission::Later => true,
        // Older nodes do not support the command, so instances switch without taking turns.
        SwitchPermission::WithTurn if state.level() < Level::THIRD => false,
        // If another instance took the turn first, this one waits and asks again.
        SwitchPermission::WithTurn => {
            call.propose(TakeTurn { consumer, instance, revision }).await? != CommandEffect::Changed
        }
    };
    Ok(v1::TakeTurnResponse { wait })
}
