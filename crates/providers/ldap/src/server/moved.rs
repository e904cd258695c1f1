//! Entries that were moved or renamed. Such an entry keeps its password, so a refusal under its former DN proves nothing.
//!
//! A temporary entry has a unique name and password, so Revolve follows it. Any other entry that is missing is only
//! reported: an entry with the same name elsewhere may be unrelated, and a rename is indistinguishable from a deletion.

use ldap3::{Scope, ldap_escape};
use provider_sdk::{Fault, Login, Probe, TEMPORARY_PREFIX, network::Endpoint};
use types::observation::FailureClass;

use super::LdapProvider;
use crate::{entries, names, session::LdapSession};

impl LdapProvider {
    /// Removes all passwords of an entry, including a temporary one that was moved.
    pub(super) async fn retire_entry(
        &self,
        session: &mut LdapSession,
        server: &Endpoint,
        dn: &str,
        login: &Login,
    ) -> Result<String, Fault> {
        let directory = self.settings().directory;
        let mut notes = vec![entries::retire(session, directory, dn).await?];
        if login.principal.starts_with(TEMPORARY_PREFIX) {
            for moved in find_candidates(session, dn, login).await?.unwrap_or_default() {
                let probe = self.probe_at(server, &moved, login.password()).await;
                if let Probe::Unknown(fault) = probe {
                    return Err(fault);
                }
                if probe.is_accepted() {
                    let note = entries::retire(session, directory, &moved).await?;
                    notes.push(format!("it was moved, and has to be deleted manually: {note}"));
                }
            }
        }
        Ok(notes.join("; "))
    }

    /// After a refusal at `dn`, checks whether the entry was moved. Returns `None` if the refusal stands.
    pub(super) async fn probe_moved_entry(
        &self,
        server: &Endpoint,
        dn: &str,
        login: &Login,
    ) -> Option<Probe> {
        let found = match self.connector.open_admin_session(server, &self.admin).await {
            Ok(mut session) => find_candidates(&mut session, dn, login).await,
            Err(fault) => Err(fault),
        };
        let candidates = match found {
            Ok(candidates) => candidates?,
            Err(fault) if fault.class == FailureClass::RejectedByTarget => {
                return Some(Probe::Untestable(format!("failed to check whether `{dn}` was moved: {fault}")));
            }
            Err(fault) => return Some(Probe::Unknown(fault)),
        };
        if !login.principal.starts_with(TEMPORARY_PREFIX) {
            let change = candidates
                .first()
                .map_or_else(|| "renamed".to_owned(), |moved| format!("moved to `{moved}`"));
            let reason = format!("`{dn}` is gone, and may have been {change} with its password");
            return Some(Probe::Untestable(reason));
        }
        for moved in candidates {
            match self.probe_at(server, &moved, login.password()).await {
                Probe::Refused(_) => {}
                Probe::Live | Probe::Admitted(_) => {
                    return Some(Probe::Admitted(format!("it was moved to `{moved}`")));
                }
                unknown @ (Probe::Unknown(_) | Probe::Untestable(_)) => return Some(unknown),
            }
        }
        None
    }
}

/// Returns the entries that the one at `dn` may have become, or `None` if it is still there.
async fn find_candidates(
    session: &mut LdapSession,
    dn: &str,
    login: &Login,
) -> Result<Option<Vec<String>>, Fault> {
    if session.read_entry(dn, "(objectClass=*)", &["objectClass"]).await?.is_some() {
        return Ok(None);
    }
    let filter = if login.principal.starts_with(TEMPORARY_PREFIX) {
        // A rename leaves these attributes as they are.
        let name = ldap_escape(login.principal.as_str());
        format!("(|(sn={name})(userPrincipalName={name}@*))")
    } else {
        names::same_name_filter(dn)
    };
    let mut candidates = Vec::new();
    for context in session.root_dse_values("namingContexts").await? {
        let found = session.search(&context, Scope::Subtree, &filter, &["objectClass"]).await?;
        candidates.extend(found.into_iter().map(|entry| entry.dn));
    }
    // The entry itself may have been replicated to this server since the first read.
    let is_present = candidates.iter().any(|candidate| names::is_same_dn(candidate, dn));
    Ok((!is_present).then_some(candidates))
}
