//! What an HTTP upstream's responses show about a key. The gate cannot test a key by itself, so its callers' requests do.
//!
//! A success may come from a public path, and a refusal may concern only one path. So responses are kept by route, and
//! compared with those that the previous key got.
//!
//! For an MCP server that runs as a process, the gate sees only whether it starts. That can show that a login fails, but
//! not that it works, because the process may not have used it yet.

use std::{
    collections::BTreeMap,
    hash::{DefaultHasher, Hash as _, Hasher as _},
};

use tokio::time::Instant;

/// Further routes are counted together, as [`RouteHash::default`].
const MAX_ROUTES: usize = 256;

/// The hash of a method and a path. Segments that contain a digit are left out, because they are usually ids.
#[derive(Clone, Copy, Default, PartialEq, Eq, PartialOrd, Ord)]
pub(super) struct RouteHash(u64);

#[derive(Default)]
pub(super) struct ResponseLog {
    routes: BTreeMap<RouteHash, RouteResponses>,
    /// The routes at which the previous key has worked.
    expected: BTreeMap<RouteHash, RouteResponses>,
    /// When this login replaced one that was given to server processes.
    start_expected_since: Option<Instant>,
    has_process_responded: bool,
    has_process_failed: bool,
}

#[derive(Clone, Copy, Default)]
struct RouteResponses {
    was_accepted: bool,
    /// The status of the last refusal.
    refusal: Option<u16>,
    /// Whether a 401 has followed the last success. A 403 does not count here, because it may concern one object.
    is_unauthorized: bool,
}

impl RouteHash {
    pub fn new(method: &str, path: &str) -> Self {
        let mut hasher = DefaultHasher::new();
        method.hash(&mut hasher);
        for segment in path.split('/') {
            let is_id = segment.bytes().any(|byte| byte.is_ascii_digit());
            (!is_id).then_some(segment).hash(&mut hasher);
        }
        Self(hasher.finish())
    }
}

impl ResponseLog {
    /// Starts the log of the key that replaces this one. An aborted or unused key passes on its own expectations.
    pub fn for_successor(&self, is_aborted: bool) -> Self {
        let source = if is_aborted || !self.was_accepted() { &self.expected } else { &self.routes };
        let working = source.iter().filter(|(_, responses)| responses.was_accepted).take(MAX_ROUTES);
        let has_processes = self.has_process_responded || self.has_process_failed;
        Self {
            expected: working.map(|(route, it)| (*route, *it)).collect(),
            start_expected_since: has_processes.then(Instant::now),
            ..Self::default()
        }
    }

    pub const fn record_process(&mut self, has_responded: bool) {
        self.has_process_responded |= has_responded;
        self.has_process_failed |= !has_responded;
    }

    /// Whether a server process has failed with this login, and none has ever responded.
    pub const fn fails_to_start(&self) -> bool {
        self.has_process_failed && !self.has_process_responded
    }

    /// Since when a server process has been expected to respond with this login, unless one has.
    pub const fn awaits_start_since(&self) -> Option<Instant> {
        if self.has_process_responded { None } else { self.start_expected_since }
    }

    /// Returns whether this is the route's first success.
    pub fn record(&mut self, route: RouteHash, status: u16) -> bool {
        let is_success = (200..300).contains(&status);
        if !is_success && !matches!(status, 401 | 403) {
            return false;
        }
        let has_room = self.routes.len() < MAX_ROUTES
            || self.routes.contains_key(&route)
            || self.expected.contains_key(&route);
        let responses = self.routes.entry(if has_room { route } else { RouteHash::default() }).or_default();
        if !is_success {
            responses.refusal = Some(status);
            responses.is_unauthorized |= status == 401;
            return false;
        }
        responses.is_unauthorized = false;
        !std::mem::replace(&mut responses.was_accepted, true)
    }

    pub fn was_accepted(&self) -> bool {
        self.routes.values().any(|responses| responses.was_accepted)
    }

    /// The status of a refusal that counts against the key: it has worked nowhere, or it fails where the previous key
    /// worked and never got that status.
    pub fn refusal(&self) -> Option<u16> {
        let works_nowhere = !self.was_accepted();
        self.routes.iter().filter(|(_, it)| !it.was_accepted || it.is_unauthorized).find_map(
            |(route, responses)| {
                let is_regression =
                    self.expected.get(route).is_some_and(|old| old.refusal != responses.refusal);
                if works_nowhere || is_regression { responses.refusal } else { None }
            },
        )
    }

    /// Whether a success can be distinguished from that of a public path: the previous key's routes are known, or a route
    /// that has refused this key has also accepted it. Server processes that have both failed and responded count too.
    pub fn is_conclusive(&self) -> bool {
        !self.expected.is_empty()
            || (self.has_process_failed && self.has_process_responded)
            || self.routes.values().any(|it| it.was_accepted && it.refusal.is_some())
    }

    /// Whether the key has yet to be tried, at all or at a route where the previous key worked.
    pub fn awaits_responses(&self) -> bool {
        self.routes.is_empty() || self.expected.keys().any(|route| !self.routes.contains_key(route))
    }
}
