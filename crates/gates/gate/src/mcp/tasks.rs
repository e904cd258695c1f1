//! Calls that the server runs as tasks. A request about such a task is authorized as the call that started it.

use std::{collections::VecDeque, sync::Arc};

use serde_json::Value;

use super::{message::Invocation, subject::PolicySubject};

const MAX_TASKS: usize = 1024;
/// Bounds the total size of the calls, which are kept for their arguments.
const MAX_BYTES: usize = 8 << 20;
const TASK_METHODS: [&str; 4] = ["tasks/get", "tasks/result", "tasks/update", "tasks/cancel"];

/// The subjects of an authorized call, and whether a person has approved it.
#[derive(Clone)]
pub struct AuthorizedCall {
    pub subjects: Arc<[PolicySubject]>,
    pub is_approved: bool,
}

/// The newest tasks of a conversation.
#[derive(Default)]
pub struct ServerTasks(VecDeque<ServerTask>);

struct ServerTask {
    id: String,
    call: AuthorizedCall,
    bytes: usize,
}

impl ServerTasks {
    /// Stores the task if `result` says that the server has started one.
    pub fn track_result(&mut self, request: &Invocation, call: &AuthorizedCall, result: &Value) {
        // The format depends on the protocol version.
        let task = if result["resultType"] == "task" { result } else { &result["task"] };
        let Some(id) = task["taskId"].as_str() else { return };
        if call.subjects.is_empty() || request.method.starts_with("tasks/") {
            return;
        }
        let bytes = id.len() + request.original.size_bytes();
        self.0.push_front(ServerTask { id: id.to_owned(), call: call.clone(), bytes });
        self.0.truncate(MAX_TASKS);
        while self.0.len() > 1 && self.0.iter().map(|task| task.bytes).sum::<usize>() > MAX_BYTES {
            self.0.pop_back();
        }
    }

    /// Returns the call that started the task to which `request` refers.
    pub fn originating_call(&self, request: &Invocation) -> Option<AuthorizedCall> {
        if !TASK_METHODS.contains(&request.method.as_str()) {
            return None;
        }
        let id = request.str_param("taskId")?;
        self.0.iter().find(|task| task.id == id).map(|task| task.call.clone())
    }
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::{super::message::CALL_TOOL, *};

    #[test]
    fn a_task_maps_to_the_call_that_started_it() {
        let request = Invocation::new(CALL_TOOL, json!({"name": "research"}));
        let call =
            AuthorizedCall { subjects: PolicySubject::from_request(&request).into(), is_approved: false };
        let mut tasks = ServerTasks::default();
        tasks.track_result(&request, &call, &json!({"task": {"taskId": "nested"}}));
        tasks.track_result(&request, &call, &json!({"resultType": "task", "taskId": "flat"}));
        tasks.track_result(&request, &call, &json!({"resultType": "complete", "taskId": "mentioned"}));
        let tool = |method: &str, id: &str| {
            let call = tasks.originating_call(&Invocation::new(method, json!({"taskId": id})))?;
            Some(call.subjects[0].name.clone())
        };
        assert_eq!(tool("tasks/result", "nested").as_deref(), Some("research"));
        assert_eq!(tool("tasks/get", "flat").as_deref(), Some("research"));
        assert_eq!((tool("tasks/get", "mentioned"), tool("vendor/export", "flat")), (None, None));
    }
}
