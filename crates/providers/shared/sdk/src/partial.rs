//! What was read from several servers, of which some may have failed.

use serde::{Deserialize, Serialize};

use crate::{Fault, FaultCause};

#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct PartialRead<T> {
    pub found: T,
    /// Why a server was not read, with the cause [`FaultCause::PartlyObserved`]. If set, an absence proves nothing.
    pub unread: Option<Fault>,
}

impl<T> PartialRead<T> {
    pub const fn complete(found: T) -> Self {
        Self { found, unread: None }
    }

    pub fn into_complete(self) -> Result<T, Fault> {
        self.unread.map_or(Ok(self.found), Err)
    }
}

impl<T> PartialRead<Vec<T>> {
    /// Concatenates the lists of the named servers. Fails only if all servers failed.
    pub fn merge(
        responses: impl IntoIterator<Item = (String, Result<Vec<T>, Fault>)>,
    ) -> Result<Self, Fault> {
        let (mut lists, mut faults) = (Vec::new(), Vec::new());
        for (server, response) in responses {
            match response {
                Ok(list) => lists.push(list),
                // This only keeps the text from naming the server twice, and decides nothing else.
                Err(fault) if fault.message.contains(&server) => faults.push(fault),
                Err(fault) => faults.push(fault.with_context(&server)),
            }
        }
        // A server that is down must not hide one that refuses the request.
        match faults.into_iter().min_by_key(|fault| fault.class.is_transient()) {
            Some(fault) if lists.is_empty() => Err(fault),
            fault => Ok(Self {
                found: lists.into_iter().flatten().collect(),
                unread: fault.map(|fault| fault.with_cause(FaultCause::PartlyObserved)),
            }),
        }
    }
}
