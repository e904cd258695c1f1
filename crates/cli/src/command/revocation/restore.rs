//! Warns that a revocation waits for the confirmation of a restore.

use api::v1::ListFindingsRequest;
use model::finding::Kind;
use revolve_client::{Client, Error};

use crate::app::App;

pub const UNCONFIRMED_RESTORE: &str = "the cluster changes nothing at targets while its restore is not confirmed: \
     see `revolve finding list --kind restore-unconfirmed`";

pub async fn note_unconfirmed_restore(app: &App, client: &Client) {
    // An explanation must not stop a revocation.
    match is_restore_unconfirmed(client).await {
        Ok(false) => {}
        Ok(true) => app.output.print_note(&format!("warning: {UNCONFIRMED_RESTORE}")),
        Err(error) => app.output.print_note(&format!(
            "warning: failed to check for an unconfirmed restore, which would delay the revocation: {error}"
        )),
    }
}

pub async fn is_restore_unconfirmed(client: &Client) -> Result<bool, Error> {
    let request =
        ListFindingsRequest { kind: Kind::RestoreUnconfirmed.as_str().to_owned(), ..Default::default() };
    client.findings(request).await.map(|response| !response.findings.is_empty())
}
