//! Decides whether an instance of a consumer may switch to a new value now.

use api::v1;
use model::{command::TakeTurn, feed::turn::MayMove, level::Level, outcome::CommandEffect, refusal::Code};

use super::own_consumer;
use crate::{error::CallError, service::call::Call};

pub(super) async fn take(
    call: &Call,
    request: v1::TakeTurnRequest,
) -> Result<v1::TakeTurnResponse, CallError> {
    let v1::TakeTurnRequest { instance, revision } = request;
    let consumer = own_consumer(&call.caller)?;
    call.note_object("consumer", consumer.as_str());
    let state = call.current_state().await?;
    let Some(row) = state.consumers().get(&consumer) else {
        return Err(CallError::refused(Code::UnknownConsumer, format!("there is no consumer `{consumer}`")));
    };
    let wait = match state.may_move(row, &instance, revision) {
        MayMove::Now => false,
        MayMove::Later => true,
        // Older nodes do not support the command, so instances switch without taking turns.
        MayMove::WithTurn if state.level() < Level::THIRD => false,
        // If another instance took the turn first, this one waits and asks again.
        MayMove::WithTurn => {
            call.propose(TakeTurn { consumer, instance, revision }).await? != CommandEffect::Changed
        }
    };
    Ok(v1::TakeTurnResponse { wait })
}
