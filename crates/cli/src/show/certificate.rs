//! Renders certificates.

use api::document::{Certificate, IssuedCertificate};
use model::{name::NodeId, time::Time};

use crate::output::{Cell, Output, Screen, Show, Tone, when};

impl Show for Certificate {
    const HEADS: &'static [&'static str] = &["certificate", "for", "state", "expires", "reason"];
    const WIDE: &'static [&'static str] = &["recorded", "revoked"];

    fn name(&self) -> String {
        let node = || self.node.map(|node| NodeId(node).to_string());
        self.serial.clone().or_else(node).unwrap_or_default()
    }

    fn cells(&self, now: Time) -> Vec<Cell> {
        let state = match (self.revoked.0, self.expires.0) {
            (0, end) if end > 0 && end <= now.0 => Cell::toned("expired", Tone::Warn),
            (0, _) if self.outdated => Cell::toned("former-authority", Tone::Warn),
            (0, _) => Cell::toned("good", Tone::Good),
            (_, _) => Cell::toned("revoked", Tone::Plain),
        };
        let reason = self.reason_code.iter().chain(&self.reason).cloned().collect::<Vec<_>>().join(": ");
        vec![
            Show::name(self).into(),
            self.name.clone().unwrap_or_default().into(),
            state,
            when::cell(self.expires.0, now).into(),
            reason.into(),
        ]
    }

    fn wide(&self, now: Time) -> Vec<Cell> {
        vec![when::cell(self.recorded.0, now).into(), when::cell(self.revoked.0, now).into()]
    }
}

impl Screen for IssuedCertificate {
    /// Renders the paths as environment variable assignments.
    fn screen(&self, _output: &Output) -> String {
        format!(
            "REVOLVE_CACERT={}\nREVOLVE_CLIENT_CERT={}\nREVOLVE_CLIENT_KEY={}\n",
            self.ca, self.certificate, self.key
        )
    }
}
