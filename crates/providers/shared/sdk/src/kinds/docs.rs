//! What `explain` and the reference say about a kind of target or store, apart from its parameters.

use std::fmt;

use serde::{Deserialize, Serialize};

#[derive(Clone, Copy, Debug, Default, Serialize)]
pub struct KindDocs {
    /// What a credential's `usernames` mean at a target, or what its `path` means in a store.
    pub account: &'static str,
    /// The rights that Revolve's own access needs.
    pub rights: &'static [&'static str],
    /// Limits, and what remains unproven.
    pub notes: &'static [&'static str],
    pub tested: Option<Tested>,
}

/// How a kind was tested.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize)]
pub struct Tested {
    pub against: TestedAgainst,
    /// The server, document or library.
    pub source: &'static str,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "lowercase")]
pub enum TestedAgainst {
    Server,
    /// A mock that was checked against the service's published API description.
    Description,
    /// A mock that was checked against the service's SDK.
    Sdk,
    /// Only an emulator or a mock.
    Mock,
}

impl KindDocs {
    /// What the kind was tested against, in a few words.
    #[must_use]
    pub fn tested_label(&self) -> &'static str {
        match self.tested.map(|tested| tested.against) {
            Some(TestedAgainst::Server) => "real server",
            Some(TestedAgainst::Description) => "API description only",
            Some(TestedAgainst::Sdk) => "SDK only",
            Some(TestedAgainst::Mock) => "mock or emulator only",
            None => "not stated",
        }
    }

    /// Advice for a kind of target that is not known to work with the real service.
    #[must_use]
    pub fn trial_advice(&self) -> Option<&'static str> {
        self.tested.is_none_or(|tested| tested.against != TestedAgainst::Server).then_some(
            "This kind is not known to have run against the real service. Before you rotate a key that is in use, \
             try a spare one with `revolve target test`.",
        )
    }
}

impl Tested {
    #[must_use]
    pub const fn server(source: &'static str) -> Self {
        Self { against: TestedAgainst::Server, source }
    }

    #[must_use]
    pub const fn mock(source: &'static str) -> Self {
        Self { against: TestedAgainst::Mock, source }
    }
}

impl fmt::Display for Tested {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let against = match self.against {
            TestedAgainst::Server => "a real server",
            TestedAgainst::Description => "a mock, checked against the API description",
            TestedAgainst::Sdk => "a mock, checked against the SDK",
            TestedAgainst::Mock => "a mock or emulator",
        };
        write!(f, "{against}: {}", self.source)
    }
}
