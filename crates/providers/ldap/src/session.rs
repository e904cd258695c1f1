//! LDAP connections. Each operation opens and closes its own.

use std::{collections::HashSet, sync::Arc, time::Duration};

use ldap3::{
    Ldap, LdapConnAsync, LdapConnSettings, LdapError, LdapResult, Mod, Scope, SearchEntry,
    controls::RawControl, exop::PasswordModify,
};
use provider_sdk::{
    Effect, Fault, Login, Material, Probe, certificate::ClientCertificate, network::Endpoint,
};
use rustls::ClientConfig;

use crate::errors;
use crate::errors::BindOutcome;
use crate::errors::NO_SUCH_OBJECT;
use crate::errors::PASSWORD_POLICY;
use crate::errors::REFERRAL;
use crate::errors::SUCCESS;
use crate::settings::LdapSettings;

/// Attributes with their values, as they are sent.
pub type EntryAttributes = Vec<(Vec<u8>, HashSet<Vec<u8>>)>;

pub struct LdapConnector {
    settings: LdapSettings,
    tls: Option<Arc<ClientConfig>>,
    has_certificate: bool,
}

pub struct LdapSession {
    ldap: Ldap,
    timeout: Duration,
    /// The server's `host:port`, for messages.
    place: String,
    /// Whether the connection is safe from eavesdropping.
    pub is_private: bool,
    /// Whether the server has referred a change to another server, which means that it is a read-only replica.
    pub is_replica: bool,
    /// The root DSE, cached once it is read.
    root_dse: Option<SearchEntry>,
}

impl LdapConnector {
    /// `access` may hold a certificate beside the password.
    pub fn new(settings: LdapSettings, access: &Material) -> Result<Self, Fault> {
        let certificate = ClientCertificate::from_access(access)?;
        let tls = settings.network.tls.client_config(certificate.as_ref())?.map(Arc::new);
        Ok(Self { settings, tls, has_certificate: certificate.is_some() })
    }

    pub const fn settings(&self) -> &LdapSettings {
        &self.settings
    }

    /// Opens a session of the admin entry. Without a password, it authenticates with the client certificate.
    pub async fn open_admin_session(&self, server: &Endpoint, admin: &Login) -> Result<LdapSession, Fault> {
        let opened = async {
            let mut ldap = self.open(server).await?;
            let request = ldap.with_timeout(self.settings.network.connect_timeout);
            let result = match admin.password() {
                "" if self.has_certificate => request.sasl_external_bind().await,
                "" => {
                    return Err(Fault::wrong_credential(
                        "the administrative user has neither password nor certificate",
                    ));
                }
                password => request.simple_bind(&admin.principal, password).await,
            };
            let result = result.map_err(|error| errors::classify_connect_error(&error))?;
            match result.rc {
                SUCCESS => Ok(ldap),
                _ => Err(errors::classify_admin_bind(&result, &admin.principal)),
            }
        };
        let place = server.to_string();
        let ldap = opened.await.map_err(|fault: Fault| fault.with_context(&place))?;
        let network = &self.settings.network;
        Ok(LdapSession {
            ldap,
            timeout: network.statement_timeout,
            place,
            is_private: network.is_private(),
            is_replica: false,
            root_dse: None,
        })
    }

    pub async fn try_bind(&self, server: &Endpoint, dn: &str, password: &str) -> BindOutcome {
        let bound = async {
            // The server would accept it as an unauthenticated bind (RFC 4513, section 5.1.2).
            if password.is_empty() {
                return Err(Fault::permanent(format!("`{dn}` cannot log in without a password")));
            }
            let mut ldap = self.open(server).await?;
            // This control makes the server report the password policy's state, such as a required password change.
            let policy = RawControl { ctype: PASSWORD_POLICY.to_owned(), crit: false, val: None };
            let request =
                ldap.with_timeout(self.settings.network.connect_timeout).with_controls(vec![policy]);
            request.simple_bind(dn, password).await.map_err(|error| errors::classify_connect_error(&error))
        };
        match bound.await {
            Ok(result) => errors::classify_bind(&result),
            Err(fault) => Probe::Unknown(fault.with_context(&server.to_string())).into(),
        }
    }

    async fn open(&self, server: &Endpoint) -> Result<Ldap, Fault> {
        let mut options = LdapConnSettings::new().set_conn_timeout(self.settings.network.connect_timeout);
        if let Some(tls) = &self.tls {
            options = options.set_config(Arc::clone(tls)).set_starttls(self.settings.start_tls);
        }
        let scheme = if self.settings.uses_implicit_tls() { "ldaps" } else { "ldap" };
        let opened = LdapConnAsync::with_settings(options, &format!("{scheme}://{server}")).await;
        let (connection, ldap) = opened.map_err(|error| errors::classify_connect_error(&error))?;
        // The task ends when the last handle is dropped. A pending call also receives any connection error.
        tokio::spawn(async { drop(connection.drive().await) });
        Ok(ldap)
    }
}

impl LdapSession {
    /// The caller must check the result code.
    pub async fn modify(&mut self, dn: &str, changes: Vec<Mod<Vec<u8>>>) -> Result<LdapResult, Fault> {
        let result = self.ldap.with_timeout(self.timeout).modify(dn, changes).await;
        self.track_referral(result)
    }

    /// Has the server set a password and hash it by its own rules (RFC 3062). The password is sent in plaintext.
    pub async fn set_password(&mut self, dn: &str, password: &str) -> Result<LdapResult, Fault> {
        let request = PasswordModify { user_id: Some(dn), old_pass: None, new_pass: Some(password) };
        let result = self.ldap.with_timeout(self.timeout).extended(request).await;
        self.track_referral(result.map(|response| response.1))
    }

    pub async fn add(&mut self, dn: &str, attributes: EntryAttributes) -> Result<LdapResult, Fault> {
        let result = self.ldap.with_timeout(self.timeout).add(dn, attributes).await;
        self.track_referral(result)
    }

    pub async fn delete(&mut self, dn: &str) -> Result<LdapResult, Fault> {
        let result = self.ldap.with_timeout(self.timeout).delete(dn).await;
        self.track_referral(result)
    }

    /// Returns an entry if it exists, is visible and matches the filter.
    pub async fn read_entry(
        &mut self,
        dn: &str,
        filter: &str,
        attributes: &[&str],
    ) -> Result<Option<SearchEntry>, Fault> {
        self.search(dn, Scope::Base, filter, attributes).await.map(|found| found.into_iter().next())
    }

    pub async fn search(
        &mut self,
        base: &str,
        scope: Scope,
        filter: &str,
        attributes: &[&str],
    ) -> Result<Vec<SearchEntry>, Fault> {
        self.search_or_empty(base, scope, filter, attributes, &[NO_SUCH_OBJECT]).await
    }

    /// Searches OpenLDAP's configuration. A server that has none may respond with its default referral.
    pub async fn search_config(
        &mut self,
        filter: &str,
        attributes: &[&str],
    ) -> Result<Vec<SearchEntry>, Fault> {
        self.search_or_empty("cn=config", Scope::Subtree, filter, attributes, &[NO_SUCH_OBJECT, REFERRAL])
            .await
    }

    /// `absent_codes` are the results which mean that `base` does not exist.
    async fn search_or_empty(
        &mut self,
        base: &str,
        scope: Scope,
        filter: &str,
        attributes: &[&str],
        absent_codes: &[u32],
    ) -> Result<Vec<SearchEntry>, Fault> {
        let found = self.ldap.with_timeout(self.timeout).search(base, scope, filter, attributes).await;
        let found =
            found.map_err(|error| Fault { effect: Effect::None, ..self.connection_lost_fault(&error) })?;
        match found.1.rc {
            SUCCESS => {
                let entries = found.0.into_iter().filter(|entry| !entry.is_ref() && !entry.is_intermediate());
                Ok(entries.map(SearchEntry::construct).collect())
            }
            code if absent_codes.contains(&code) => Ok(Vec::new()),
            _ => Err(self.result_fault(&found.1)),
        }
    }

    /// Returns the values of an attribute of the root DSE.
    pub async fn root_dse_values(&mut self, attribute: &str) -> Result<Vec<String>, Fault> {
        if self.root_dse.is_none() {
            self.root_dse = self.read_entry("", "(objectClass=*)", &["*", "+"]).await?;
        }
        Ok(self.root_dse.as_ref().map(|root| attribute_values(root, attribute).to_vec()).unwrap_or_default())
    }

    /// Whether to send plaintext passwords for the server to hash. 389 Directory Server accepts hashes from few users.
    pub async fn wants_plaintext(&mut self) -> Result<bool, Fault> {
        Ok(self.is_private && self.is_389().await?)
    }

    /// Whether the server is a 389 Directory Server, which FreeIPA also uses.
    pub async fn is_389(&mut self) -> Result<bool, Fault> {
        Ok(self.root_dse_values("vendorName").await?.iter().any(|vendor| vendor.contains("389 Project")))
    }

    /// Whether it has password policies in the manner of OpenLDAP's `ppolicy` overlay.
    pub async fn has_ppolicy(&mut self) -> Result<bool, Fault> {
        Ok(!self.is_389().await?
            && self.root_dse_values("supportedControl").await?.iter().any(|oid| oid == PASSWORD_POLICY))
    }

    /// Converts a failed result into a fault that names the server.
    pub fn result_fault(&self, result: &LdapResult) -> Fault {
        errors::classify_result(result).with_context(&self.place)
    }

    fn track_referral(&mut self, result: Result<LdapResult, LdapError>) -> Result<LdapResult, Fault> {
        let result = result.map_err(|error| self.connection_lost_fault(&error))?;
        self.is_replica |= result.rc == REFERRAL;
        Ok(result)
    }

    fn connection_lost_fault(&self, error: &LdapError) -> Fault {
        Fault::response_lost(format!("{}: the connection was lost before the reply: {error}", self.place))
    }
}

/// The values of an attribute, which servers may spell in any case.
pub fn attribute_values<'a>(entry: &'a SearchEntry, attribute: &str) -> &'a [String] {
    let found = entry.attrs.iter().find(|(name, _)| name.eq_ignore_ascii_case(attribute));
    found.map(|(_, values)| values.as_slice()).unwrap_or_default()
}

pub fn first_value<'a>(entry: &'a SearchEntry, attribute: &str) -> Option<&'a str> {
    attribute_values(entry, attribute).first().map(String::as_str)
}
