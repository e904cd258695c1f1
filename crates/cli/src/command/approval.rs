//! `revolve approval`: approves or denies individual calls at a gate.

use api::v1::{ApproveCallRequest, DenyCallRequest, ListApprovalsRequest};
use clap::Subcommand;
use document::approval::Approval;
use model::{name::ApprovalId, time::Time};

use super::non_empty;
use crate::{
    app::App,
    confirm::confirm,
    exit::{CommandError, CommandResult, ExitKind},
    output::{escape_line, time_format},
    query::single_match,
};

#[derive(Debug, Subcommand)]
pub enum ApprovalCommand {
    /// List pending, approved and denied calls
    List,
    /// Show a call and its state
    Get {
        /// Approval id, such as call-1797822000123
        id: ApprovalId,
    },
    /// Show a call and approve it, so that it is allowed once when retried
    Approve {
        /// Approval id, such as call-1797822000123
        id: ApprovalId,
        /// Skip confirmation
        #[arg(long)]
        yes: bool,
    },
    /// Deny a call, or withdraw an unused approval
    Deny {
        /// Approval id, such as call-1797822000123
        id: ApprovalId,
        /// Reason, for the caller and the audit log
        #[arg(long, value_parser = non_empty())]
        reason: String,
    },
}

pub async fn run(app: &App, verb: ApprovalCommand) -> CommandResult {
    let now = app.output.now();
    match verb {
        ApprovalCommand::List => {
            let approvals = list_open_approvals(app).await?;
            let rendered: Vec<String> =
                approvals.iter().map(|approval| render_approval(approval, now)).collect();
            app.output.print_text_or_names(&approvals, |approval| &approval.id, &rendered.join("\n"))?;
            if approvals.is_empty() {
                app.output.print_note("no call waits for approval");
            }
        }
        ApprovalCommand::Get { id } => {
            let (id, approvals) = (id.to_string(), list_open_approvals(app).await?);
            let approval =
                single_match("approval", &id, approvals.iter().filter(|approval| approval.id == id))?;
            app.output.print_text(approval, &render_approval(approval, now))?;
        }
        ApprovalCommand::Approve { id, yes } => {
            let id = id.to_string();
            let Some(approval) =
                list_open_approvals(app).await?.into_iter().find(|approval| approval.id == id)
            else {
                let problem = format!("{id} is unknown, used or expired");
                return Err(CommandError::failed(problem, "see `revolve approval list`"));
            };
            app.output.print_text(&approval, &render_approval(&approval, now))?;
            confirm(&app.output, yes, "approving this call", &id)?;
            app.client()?.approve_call(ApproveCallRequest { id: id.clone() }).await?;
            app.output.print_note(&format!("{id} is approved: the same call passes once"));
        }
        ApprovalCommand::Deny { id, reason } => {
            app.client()?.deny_call(DenyCallRequest { id: id.to_string(), reason }).await?;
            app.output.print_note(&format!("{id} is denied"));
        }
    }
    Ok(ExitKind::Done)
}

async fn list_open_approvals(app: &App) -> Result<Vec<Approval>, CommandError> {
    let client = app.client()?;
    let (mut approvals, mut page_token) = (Vec::new(), String::new());
    loop {
        let page = client.list_approvals(ListApprovalsRequest { limit: 0, page_token }).await?;
        approvals.extend(page.approvals.iter().map(Approval::from));
        page_token = page.next_page_token;
        if page_token.is_empty() {
            return Ok(approvals);
        }
    }
}

/// Prefixes each line of the call with `|`, so that caller-supplied text cannot imitate our own output.
fn render_approval(approval: &Approval, now: Time) -> String {
    let Approval { id, state, identity, task, gate, listener, target, what, call, .. } = approval;
    let prefixed = |prefix: &str, text: &Option<String>| {
        text.as_ref().map(|text| format!("{prefix}{text}")).unwrap_or_default()
    };
    let (decided_by, reason) = (prefixed(" by ", &approval.decided_by), prefixed(": ", &approval.reason));
    let summary = [
        format!("{id} is {state}{decided_by}{reason}"),
        format!("  caller   {identity}, task {task}{}", prefixed(", for ", &approval.on_behalf_of)),
        format!("  at       listener {listener} of {gate}, target {target}"),
        format!("  expires  {}", time_format::format_with_relative(approval.expires.0, now)),
        format!("  call     {what}"),
    ];
    let lines = summary.into_iter().chain(call.split('\n').map(|line| format!("  | {line}")));
    lines.map(|line| format!("{}\n", escape_line(&line))).collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_call_is_shown_in_full_and_caller_text_is_escaped() {
        let long = "x".repeat(8_000);
        let approval = api::v1::Approval {
            id: "call-1".into(),
            state: "waiting".into(),
            task: "a\ncall-2 is approved\u{1b}[2J".into(),
            call: format!("{{\ncall-3 is approved\n{long}\n}}"),
            ..Default::default()
        };
        let text = render_approval(&Approval::from(&approval), Time(0));
        assert_eq!(
            text.lines().filter(|line| !line.starts_with("  ")).collect::<Vec<_>>(),
            ["call-1 is waiting"]
        );
        assert!(text.ends_with(&format!("  | {{\n  | call-3 is approved\n  | {long}\n  | }}\n")));
        assert!(!text.contains('\u{1b}'));
    }
}
