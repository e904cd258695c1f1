//! Looks up LDAP groups and memberships, which determine an entry's rights.

use std::collections::BTreeSet;

use ldap3::{Scope, SearchEntry, ldap_escape};
use provider_sdk::Fault;

use crate::{session::LdapSession, settings::DirectoryKind};

/// A group, and the attribute that lists its members.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct LdapGroup {
    pub dn: String,
    pub member_attribute: &'static str,
    /// Whether the server removes a deleted entry from its groups.
    pub is_maintained_by_server: bool,
}

impl LdapGroup {
    fn from_entry(entry: SearchEntry, directory: DirectoryKind) -> Self {
        let classes = entry.attrs.iter().find(|(name, _)| name.eq_ignore_ascii_case("objectClass"));
        let is_unique = classes.is_some_and(|(_, classes)| {
            classes.iter().any(|class| class.eq_ignore_ascii_case("groupOfUniqueNames"))
        });
        Self {
            dn: entry.dn,
            member_attribute: if is_unique { "uniqueMember" } else { "member" },
            is_maintained_by_server: directory == DirectoryKind::ActiveDirectory,
        }
    }
}

pub async fn read_group(
    session: &mut LdapSession,
    directory: DirectoryKind,
    dn: &str,
) -> Result<Option<LdapGroup>, Fault> {
    let entry = session.read_entry(dn, "(objectClass=*)", &["objectClass"]).await?;
    Ok(entry.map(|entry| LdapGroup::from_entry(entry, directory)))
}

pub async fn has_member(session: &mut LdapSession, group: &LdapGroup, dn: &str) -> Result<bool, Fault> {
    session.read_entry(&group.dn, &membership_filter(dn), &["objectClass"]).await.map(|entry| entry.is_some())
}

/// Searches the whole directory for the groups that list an entry as a member.
pub async fn groups_of(
    session: &mut LdapSession,
    directory: DirectoryKind,
    dn: &str,
) -> Result<BTreeSet<LdapGroup>, Fault> {
    let root = session.read_entry("", "(objectClass=*)", &["defaultNamingContext", "namingContexts"]).await?;
    let attributes = root.map(|root| root.attrs).unwrap_or_default();
    let contexts = attributes.get("defaultNamingContext").or_else(|| attributes.get("namingContexts"));
    let mut memberships = BTreeSet::new();
    for context in contexts.into_iter().flatten() {
        let groups =
            session.search(context, Scope::Subtree, &membership_filter(dn), &["objectClass"]).await?;
        memberships.extend(groups.into_iter().map(|group| LdapGroup::from_entry(group, directory)));
    }
    Ok(memberships)
}

fn membership_filter(dn: &str) -> String {
    let dn = ldap_escape(dn);
    format!("(|(member={dn})(uniqueMember={dn}))")
}
