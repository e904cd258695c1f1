//! `revolve status`: one screen of cluster state and findings.

use api::v1::GetStatusRequest;
use document::Status;

use crate::{
    app::App,
    exit::{CommandResult, ExitKind},
};

pub async fn run(app: &App) -> CommandResult {
    let response = app.client()?.get_status(GetStatusRequest {}).await?;
    let status = Status::from(&response);
    app.output.print_view(&status)?;
    Ok(match (status.leader.is_some(), status.needs_attention()) {
        (false, _) => ExitKind::Unreachable,
        (true, true) => ExitKind::Attention,
        (true, false) => ExitKind::Done,
    })
}
