//! Grants that are envelopes. The commands that seal them belong to the feature `breakglass`.

use serde::{Deserialize, Serialize};

use crate::time::Time;

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Envelope {
    /// How many holders are needed to open the envelope.
    pub threshold: u8,
    pub holders: Vec<EnvelopeKeyHolder>,
    /// When the envelope was first printed.
    pub printed: Option<Time>,
    /// When the last drill passed.
    pub drilled: Option<Time>,
    /// When the cluster last used the login, on creation or in a drill. Such a login does not count as an opening.
    #[serde(rename = "tried")]
    pub last_tested_at: Time,
}

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct EnvelopeKeyHolder {
    pub name: String,
    /// An age recipient, or an armored OpenPGP public key.
    pub key: String,
    /// The approver compares this with the holder's own key.
    pub fingerprint: String,
}

/// A holder's key that expires before the envelope does. After that, the envelope cannot be printed.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct ExpiringKey {
    pub holder: String,
    pub expires: Time,
}

impl Envelope {
    /// Describes the quorum, such as `2 of ann, bob, carol`.
    #[must_use]
    pub fn describe_quorum(&self) -> String {
        format_quorum(self.threshold, &self.holders)
    }
}

pub(crate) fn format_quorum(threshold: u8, holders: &[EnvelopeKeyHolder]) -> String {
    let names: Vec<&str> = holders.iter().map(|holder| holder.name.as_str()).collect();
    format!("{threshold} of {}", names.join(", "))
}
