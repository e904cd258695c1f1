//! Warns that a revocation waits for the confirmation of a restore.

use api::v1::ListFindingsRequest;
use model::finding::Kind;
use revolve_client::Client;

use crate::app::App;

pub const UNCONFIRMED_RESTORE: &str = "the cluster changes nothing at targets while its restore is not confirmed: \
     see `revolve finding list --kind restore-unconfirmed`";

pub async fn note_unconfirmed_restore(app: &App, client: &Client) {
    if is_restore_unconfirmed(client).await {
        app.output.print_note(&format!("warning: {UNCONFIRMED_RESTORE}"));
    }
}

/// Returns false if the request fails, because an explanation must not stop a revocation.
pub async fn is_restore_unconfirmed(client: &Client) -> bool {
    let request =
        ListFindingsRequest { kind: Kind::RestoreUnconfirmed.as_str().to_owned(), ..Default::default() };
    client.findings(request).await.is_ok_and(|response| !response.findings.is_empty())
}
