//! `revolve status`: one screen of cluster state and findings.

use api::v1::GetStatusRequest;
use document::Status;

use super::revocation::holds::note_holds;
use crate::{
    app::App,
    exit::{CommandResult, ExitKind},
};

pub async fn run(app: &App) -> CommandResult {
    let client = app.client()?;
    let response = client.get_status(GetStatusRequest {}).await?;
    let status = Status::from(&response);
    app.output.print_view(&status)?;
    let has_quorum = status.leader.is_some() && 2 * status.reachable > status.voters;
    if has_quorum && !app.output.is_machine_readable() {
        note_holds(app, &client, None).await;
    }
    Ok(match (status.leader.is_some(), status.needs_attention()) {
        (false, _) => ExitKind::Unreachable,
        (true, true) => ExitKind::Attention,
        (true, false) => ExitKind::Done,
    })
}
