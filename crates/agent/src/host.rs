//! The default name of a consumer instance.

use crate::AgentError;

/// Returns the hostname, which is the pod name in Kubernetes.
pub fn host_name() -> Result<String, AgentError> {
    let name = hostname::get().unwrap_or_default();
    match name.to_str().map(str::trim) {
        None | Some("") => Err(AgentError::HostName),
        Some(name) => Ok(name.to_owned()),
    }
}
