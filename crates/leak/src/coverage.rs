//! Collects what the cluster's responses say about the values that a lookup could not cover.

/// Says what even a complete check does not find. It accompanies each "no match".
pub const NEVER_SEARCHED: &str = "The check does not cover Base32, octal dumps, lists of bytes, embedded pictures or replaced admin secrets.";

/// With any of these, "no match" is not an all-clear.
#[derive(Clone, Copy, Debug, Default)]
pub struct LookupCoverage {
    pub lacks_fingerprints: bool,
    /// The caller's token is limited.
    pub is_scoped: bool,
    pub has_old_node: bool,
}

impl LookupCoverage {
    pub const fn add_response(&mut self, is_incomplete: bool, is_scoped: bool, covers_all_kinds: bool) {
        self.lacks_fingerprints |= is_incomplete;
        self.is_scoped |= is_scoped;
        self.has_old_node |= !covers_all_kinds;
    }

    pub fn warnings(self) -> impl Iterator<Item = String> {
        let warnings = [
            (
                self.lacks_fingerprints,
                "the cluster is still fingerprinting its values, or cannot decrypt one: try again in a minute",
            ),
            (self.is_scoped, "your token is limited, so secrets outside its scope were not searched for"),
            (
                self.has_old_node,
                "a node of an earlier release has responded, which misses access secrets and some passwords: upgrade it",
            ),
        ];
        warnings.into_iter().filter(|(applies, _)| *applies).map(|(_, warning)| warning.to_owned())
    }
}
