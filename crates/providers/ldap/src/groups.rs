//! Looks up LDAP groups and memberships, which determine an entry's rights.

use std::collections::BTreeSet;

use ldap3::{Scope, SearchEntry, ldap_escape};
use provider_sdk::Fault;

use crate::{session::Session, settings::Directory};

/// A group, and the attribute that lists its members.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct Group {
    pub dn: String,
    pub attribute: &'static str,
    /// Whether the server removes a deleted entry from its groups.
    pub is_kept_by_server: bool,
}

impl Group {
    fn read(entry: SearchEntry, directory: Directory) -> Self {
        let classes = entry.attrs.iter().find(|(name, _)| name.eq_ignore_ascii_case("objectClass"));
        let is_unique = classes.is_some_and(|(_, classes)| {
            classes.iter().any(|it| it.eq_ignore_ascii_case("groupOfUniqueNames"))
        });
        Self {
            dn: entry.dn,
            attribute: if is_unique { "uniqueMember" } else { "member" },
            is_kept_by_server: directory == Directory::ActiveDirectory,
        }
    }
}

pub async fn group(session: &mut Session, directory: Directory, dn: &str) -> Result<Option<Group>, Fault> {
    let entry = session.entry(dn, "(objectClass=*)", &["objectClass"]).await?;
    Ok(entry.map(|entry| Group::read(entry, directory)))
}

pub async fn has_member(session: &mut Session, group: &Group, dn: &str) -> Result<bool, Fault> {
    session.entry(&group.dn, &naming(dn), &["objectClass"]).await.map(|entry| entry.is_some())
}

/// Searches the whole directory for the groups that list an entry as a member.
pub async fn of(session: &mut Session, directory: Directory, dn: &str) -> Result<BTreeSet<Group>, Fault> {
    let root = session.entry("", "(objectClass=*)", &["defaultNamingContext", "namingContexts"]).await?;
    let attributes = root.map(|root| root.attrs).unwrap_or_default();
    let contexts = attributes.get("defaultNamingContext").or_else(|| attributes.get("namingContexts"));
    let mut found = BTreeSet::new();
    for context in contexts.into_iter().flatten() {
        let groups = session.search(context, Scope::Subtree, &naming(dn), &["objectClass"]).await?;
        found.extend(groups.into_iter().map(|group| Group::read(group, directory)));
    }
    Ok(found)
}

fn naming(dn: &str) -> String {
    let dn = ldap_escape(dn);
    format!("(|(member={dn})(uniqueMember={dn}))")
}
