//! Renders the ledger's head.

use document::LedgerHead;

use crate::output::{Output, TextView};

impl TextView for LedgerHead {
    fn render_text(&self, _output: &Output) -> String {
        let revision = self.revision.map(|revision| format!("revision  {revision}\n")).unwrap_or_default();
        let key = self.public_key.as_ref().map(|key| format!("key       {key}\n")).unwrap_or_default();
        format!("entry     {}\nhash      {}\n{revision}{key}", self.sequence, self.hash)
    }
}
