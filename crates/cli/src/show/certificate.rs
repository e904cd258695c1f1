//! Renders certificates.

use document::{Certificate, IssuedCertificate};
use model::{name::NodeId, time::Time};

use crate::output::{Output, TableCell, TableRow, TextView, Tone, time_format};

impl TableRow for Certificate {
    const HEADERS: &'static [&'static str] = &["certificate", "for", "state", "expires", "reason"];
    const WIDE_HEADERS: &'static [&'static str] = &["recorded", "revoked"];

    fn name(&self) -> String {
        let node = || self.node.map(|node| NodeId(node).to_string());
        self.serial.clone().or_else(node).unwrap_or_default()
    }

    fn cells(&self, now: Time) -> Vec<TableCell> {
        let state = match (self.revoked.0, self.expires.0) {
            (0, end) if end > 0 && end <= now.0 => TableCell::with_tone("expired", Tone::Warn),
            (0, _) if self.outdated => TableCell::with_tone("former-authority", Tone::Warn),
            (0, _) => TableCell::with_tone("good", Tone::Good),
            (_, _) => TableCell::with_tone("revoked", Tone::Plain),
        };
        let reason = self.reason_code.iter().chain(&self.reason).cloned().collect::<Vec<_>>().join(": ");
        vec![
            TableRow::name(self).into(),
            self.name.clone().unwrap_or_default().into(),
            state,
            time_format::format_with_relative(self.expires.0, now).into(),
            reason.into(),
        ]
    }

    fn wide_cells(&self, now: Time) -> Vec<TableCell> {
        vec![
            time_format::format_with_relative(self.recorded.0, now).into(),
            time_format::format_with_relative(self.revoked.0, now).into(),
        ]
    }
}

impl TextView for IssuedCertificate {
    /// Renders the paths as environment variable assignments.
    fn render_text(&self, _output: &Output) -> String {
        format!(
            "REVOLVE_CACERT={}\nREVOLVE_CLIENT_CERT={}\nREVOLVE_CLIENT_KEY={}\n",
            self.ca, self.certificate, self.key
        )
    }
}
