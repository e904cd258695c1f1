//! Decides which call fails next. A call is identified by its operation, its server, its first words, and how many such
//! calls came before it in that operation.

use std::{
    collections::{BTreeMap, BTreeSet},
    sync::{Arc, Mutex},
};

#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum CallFault {
    /// The connection breaks before the response arrives.
    Cut,
    /// The server answers that Revolve lacks the permission.
    Deny,
}

#[derive(Clone, Debug)]
pub struct FailedCall {
    pub fault: CallFault,
    pub port: u16,
    pub text: String,
    /// The operation has sent the same request again.
    pub was_repeated: bool,
}

type CallId = (String, u16, String, u32);

#[derive(Default)]
struct Progress {
    /// The operation of which one call may fail now.
    operation: Option<String>,
    counts: BTreeMap<(u16, String), u32>,
    failed: Option<FailedCall>,
    swept: BTreeSet<(CallFault, CallId)>,
    generation: u64,
    drops_requests: bool,
}

/// The calls that a sweep has failed so far. Its relays share it.
#[derive(Clone, Default)]
pub struct SweptCalls(Arc<Mutex<Progress>>);

impl SweptCalls {
    /// Runs `work`, and fails the first of its calls that has not yet failed in both ways.
    pub(super) async fn fail_next<T>(
        &self,
        operation: &str,
        work: impl Future<Output = T>,
    ) -> (T, Option<FailedCall>) {
        {
            let mut progress = self.0.lock().unwrap();
            progress.operation = Some(operation.to_owned());
            progress.counts.clear();
            progress.generation += 1;
        }
        let result = work.await;
        let mut progress = self.0.lock().unwrap();
        progress.operation = None;
        (result, progress.failed.take())
    }

    pub(super) fn decide(&self, port: u16, text: &str, can_deny: bool) -> Option<CallFault> {
        let mut progress = self.0.lock().unwrap();
        let operation = progress.operation.clone()?;
        if let Some(failed) = &mut progress.failed {
            failed.was_repeated |= failed.port == port && failed.text == text;
            return None;
        }
        // Names, ids and passwords differ from one run to the next.
        let is_fixed = |word: &&str| word.len() < 16 && word.bytes().all(|byte| byte.is_ascii_alphabetic());
        let words = Vec::from_iter(text.split_whitespace().take_while(is_fixed).take(2)).join(" ");
        let count = progress.counts.entry((port, words.clone())).or_default();
        *count += 1;
        let id = (operation, port, words, *count);
        let mut faults = [CallFault::Cut].into_iter().chain(can_deny.then_some(CallFault::Deny));
        let fault = faults.find(|fault| progress.swept.insert((*fault, id.clone())))?;
        progress.failed = Some(FailedCall { fault, port, text: text.to_owned(), was_repeated: false });
        Some(fault)
    }

    /// Changes with each operation.
    pub(super) fn generation(&self) -> u64 {
        self.0.lock().unwrap().generation
    }

    /// Makes a cut lose the request instead of the response.
    pub(super) fn drop_requests(&self) {
        self.0.lock().unwrap().drops_requests = true;
    }

    pub(super) fn drops_requests(&self) -> bool {
        self.0.lock().unwrap().drops_requests
    }

    /// How many calls were cut, and how many were denied.
    pub(super) fn totals(&self) -> [usize; 2] {
        let progress = self.0.lock().unwrap();
        [CallFault::Cut, CallFault::Deny]
            .map(|fault| progress.swept.iter().filter(|it| it.0 == fault).count())
    }
}
