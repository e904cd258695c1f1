//! The gate's built-in tool, which tells an agent what it may do and how to get more access.

use std::sync::Arc;

use rmcp::model::{JsonObject, Tool, ToolAnnotations};
use serde_json::{Value, json};

use super::{
    conversation::Conversation,
    message::{CALL_TOOL, Invocation, LIST_TOOLS, McpMessage, PROGRESS_TOKEN},
    sql_tools,
    subject::PolicySubject,
};
use crate::{Refusal, RefusalCause};

pub const TOOL_NAME: &str = "gate_permissions";
const MAX_PAGES: usize = 20;

const DESCRIPTION: &str = "What may I do, and how do I ask for more? Says who you are to the gate in front of this \
    server, which tools you may call, which are refused and by which rule, and what is left of your limits.";
const APPROVAL_HELP: &str = "Call a tool that needs approval as you want it run. The refusal names the request for approval; \
    pass that on to a person, who runs `revolve approval approve`. Then send the same call again: it runs once.";
const MORE_ACCESS_HELP: &str = "Tell the person you work for the name of the rule or limit. Only people can change policies and the \
    configuration of the gate.";

pub fn tool_definition() -> Value {
    let schema =
        JsonObject::from_iter([("type".to_owned(), json!("object")), ("properties".to_owned(), json!({}))]);
    json!(Tool::new(TOOL_NAME, DESCRIPTION, schema).with_annotations(ToolAnnotations::new().read_only(true)))
}

pub async fn describe_permissions(
    conversation: &Conversation,
    request: &Invocation,
) -> Result<Value, Refusal> {
    let session = &conversation.session;
    session.count_request()?;
    let (caller, remaining) = (session.caller(), session.remaining_limits());
    let mut summary = json!({
        "identity": caller.identity,
        "task": caller.task,
        "server": caller.listener,
        "allowed": [],
        "needsApproval": [],
        "dependsOnArguments": [],
        "refused": [],
        "left": {"bytes": or_unlimited(remaining.bytes), "requestsThisMinute": or_unlimited(remaining.requests_per_minute)},
        "howApprovalWorks": APPROVAL_HELP,
        "howToAskForMore": MORE_ACCESS_HELP,
    });
    let names = list_tool_names(conversation, request).await?;
    sql_tools::ensure_sql_tools_exist(&conversation.server)?;
    let (rules, now_ms) = (Arc::clone(&session.watch_rules().borrow()), session.now_ms());
    for name in names {
        let (group, mut entry) = match session.authorize(&PolicySubject::new(CALL_TOOL, &name).as_request()) {
            Ok(()) => ("allowed", json!({"tool": name})),
            Err(refusal) => {
                let may_allow_some_arguments = rules.may_list(caller, CALL_TOOL, &name, now_ms);
                let group = match (refusal.cause, may_allow_some_arguments) {
                    (RefusalCause::NeedsApproval, _) => "needsApproval",
                    (_, true) => "dependsOnArguments",
                    (_, false) => "refused",
                };
                (group, json!({"tool": name, "why": refusal.message, "remedy": refusal.remedy}))
            }
        };
        if conversation.server.settings.sql.contains_key(&name) && group != "refused" {
            entry["note"] = "the tables, columns and kind of each statement are checked too".into();
        }
        summary[group].as_array_mut().expect("each group is a list").push(entry);
    }
    Ok(summary)
}

/// Returns the names of all of the server's tools, unfiltered.
async fn list_tool_names(conversation: &Conversation, request: &Invocation) -> Result<Vec<String>, Refusal> {
    let (mut params, mut names) = (json!({}), Vec::new());
    if let Some(Value::Object(mut meta)) = request.param("_meta").cloned() {
        // The token belongs to the caller's request, and not to the gate's own.
        meta.remove(PROGRESS_TOKEN);
        params["_meta"] = meta.into();
    }
    for _ in 0..MAX_PAGES {
        let response = conversation.upstream.request(Invocation::new(LIST_TOOLS, params.clone())).await?;
        let McpMessage::Response(page) = response else { break };
        sql_tools::check_tool_list(conversation, params.get("cursor"), &page.result);
        let tools = page.result["tools"].as_array().into_iter().flatten();
        names.extend(
            tools
                .filter_map(|tool| tool["name"].as_str())
                .filter(|name| *name != TOOL_NAME)
                .map(str::to_owned),
        );
        let Some(cursor) = page.result["nextCursor"].as_str() else { break };
        params["cursor"] = cursor.into();
    }
    Ok(names)
}

fn or_unlimited(remaining: Option<u64>) -> Value {
    remaining.map_or_else(|| "no limit".into(), Value::from)
}
