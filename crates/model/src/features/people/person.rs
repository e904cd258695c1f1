//! Maps sign-in accounts to principals. Addresses change and are reassigned, so a name belongs to the first account
//! that signs in with it.

use std::collections::{BTreeMap, BTreeSet};

use serde::{Deserialize, Serialize};

use super::directory::{DirectoryUser, is_same_name};
use crate::{
    State,
    access::token::ProviderAccount,
    apply::{check, refuse},
    caps,
    level::Level,
    refusal::{Code, Refusal},
    table::Row,
    time::Time,
};

/// One name of a person. A person who has changed their address has several.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Person {
    /// The address that the provider reported, such as `ada@example.com`.
    pub address: String,
    /// 1 for the first person with this address, 2 for the next.
    pub holder: u32,
    /// The person's account id (the OIDC subject) at each identity provider.
    pub accounts: BTreeMap<String, String>,
    /// The last sign-in with this name.
    pub seen: Time,
}

impl Row for Person {
    /// The name in lower case.
    type Key = String;
    const TAG: u8 = 90;
}

impl Person {
    fn name(&self) -> String {
        principal_name(&self.address, self.holder)
    }

    fn has_account(&self, account: &ProviderAccount) -> bool {
        self.accounts.get(&account.provider) == Some(&account.subject)
    }

    fn shares_account_with(&self, other: &Self) -> bool {
        self.accounts.iter().any(|(provider, subject)| other.accounts.get(provider) == Some(subject))
    }
}

impl State {
    /// The principal of an account: its address, or `ADDRESS#2` if another account had that address before.
    #[must_use]
    pub fn principal_of(&self, account: &ProviderAccount) -> String {
        principal_name(&account.address, self.address_holder_number(account))
    }

    /// The name under which this account's departure is recorded, if any.
    #[must_use]
    pub fn departure_name_of(&self, account: &ProviderAccount) -> Option<String> {
        // A successor's departure under an earlier address does not concern this person.
        let user = self.directory_user_known_as(&account.address);
        let is_reassigned = |name: &str| {
            user.and_then(|user| user.earlier_name(name)).is_some_and(|earlier| earlier.is_taken)
        };
        let names = self.persons().values().filter(|person| person.has_account(account)).map(Person::name);
        let names = names.filter(|name| !is_reassigned(name));
        names.chain([account.address.clone(), self.principal_of(account)]).find(|name| self.has_left(name))
    }

    /// Whether both names belong to one person, ignoring case, whitespace and changes of address.
    #[must_use]
    pub fn is_same_person(&self, one: &str, other: &str) -> bool {
        // Level 1 compares names exactly.
        if self.level() < Level::SECOND {
            return one == other;
        }
        if one == other {
            return true;
        }
        let (one, other) = (normalize_name(one), normalize_name(other));
        let rows = self.persons().get(&one).zip(self.persons().get(&other));
        one == other || rows.is_some_and(|(one, other)| one.shares_account_with(other))
    }

    /// Like [`Self::is_same_person`], but also true for two holders of one address: the account may have been
    /// recreated. From feature level 6 on, it is also true for all names that one directory user has had.
    pub(crate) fn may_be_same_person(&self, one: &str, other: &str) -> bool {
        let (names, other_names) = (self.names_of(one), self.names_of(other));
        let covers =
            |names: &[String], candidate: &str| names.iter().any(|name| self.is_same_person(name, candidate));
        let has_had_both = |user: &DirectoryUser| {
            [&names, &other_names].iter().all(|names| names.iter().any(|name| user.has_had_name(name)))
        };
        covers(&names, other)
            || covers(&other_names, one)
            || (self.level() >= Level::SIXTH && self.directory_users().values().any(has_had_both))
    }

    /// Returns `name`, followed by all other names of the people who have it as their name or address.
    pub(crate) fn names_of(&self, name: &str) -> Vec<String> {
        let key = normalize_name(name);
        let is_match = |(person_key, person): &(&String, &Person)| {
            **person_key == key || normalize_name(&person.address) == key
        };
        let matching: Vec<&Person> =
            self.persons().iter().filter(is_match).map(|(_, person)| person).collect();
        let others = self.persons().iter().filter(|(person_key, person)| {
            **person_key != key && matching.iter().any(|one| one.shares_account_with(person))
        });
        std::iter::once(name.to_owned()).chain(others.map(|(_, person)| person.name())).collect()
    }

    /// The addresses with which people have signed in.
    pub fn sign_in_addresses(&self) -> impl Iterator<Item = &str> {
        self.persons().values().map(|person| person.address.as_str())
    }

    /// Whether `address` was used after `since` by an account that is known not to be that of `person`.
    pub(super) fn has_other_account_signed_in(&self, address: &str, since: Time, person: &str) -> bool {
        let last_holder = |address: &str| {
            let holders = self.persons().values().filter(|person| is_same_name(&person.address, address));
            holders.max_by_key(|person| person.holder)
        };
        last_holder(address).filter(|holder| holder.seen > since).is_some_and(|holder| {
            match last_holder(person) {
                // Two accounts are known to differ only if they are at the same provider.
                Some(known) => {
                    !known.shares_account_with(holder)
                        && known.accounts.keys().any(|provider| holder.accounts.contains_key(provider))
                }
                None => holder.holder > 1,
            }
        })
    }

    /// Binds `principal` to the account that signs in with it.
    pub(crate) fn record_sign_in(
        &mut self,
        principal: &str,
        account: &ProviderAccount,
    ) -> Result<(), Refusal> {
        check::required_text("subject", &account.subject, Code::TextRequired)?;
        let holder = self.address_holder_number(account);
        if principal_name(&account.address, holder) != principal {
            return refuse(Code::Conflict, format!("another account has just signed in as `{principal}`"));
        }
        let key = normalize_name(principal);
        let mut names: BTreeSet<&String> = self
            .persons()
            .iter()
            .filter(|(_, person)| person.has_account(account))
            .map(|(name, _)| name)
            .collect();
        names.insert(&key);
        check::max_count("addresses of one account", names.len(), caps::MAX_ACCOUNT_ADDRESSES)?;
        let mut accounts = self.persons().get(&key).map(|person| person.accounts.clone()).unwrap_or_default();
        accounts.insert(account.provider.clone(), account.subject.clone());
        self.features
            .people
            .persons
            .put(key, Person { address: account.address.clone(), holder, accounts, seen: self.now() });
        if self.persons().len() > caps::MAX_PEOPLE
            && let Some(oldest) =
                self.persons().iter().min_by_key(|(_, person)| person.seen).map(|entry| entry.0.clone())
        {
            self.features.people.persons.remove(&oldest);
        }
        Ok(())
    }

    fn address_holder_number(&self, account: &ProviderAccount) -> u32 {
        let address = normalize_name(&account.address);
        let holders = || self.persons().values().filter(|person| normalize_name(&person.address) == address);
        if let Some(existing) = holders().find(|person| person.has_account(account)) {
            return existing.holder;
        }
        let mut holder = match holders().max_by_key(|person| person.holder) {
            // The same address at two providers is assumed to be one person.
            Some(last) if !last.accounts.contains_key(&account.provider) => return last.holder,
            Some(last) => last.holder + 1,
            None => 1,
        };
        // An address may itself end in `#2`.
        while self.persons().contains(&principal_name(&address, holder)) {
            holder += 1;
        }
        holder
    }
}

fn principal_name(address: &str, holder: u32) -> String {
    if holder == 1 { address.to_owned() } else { format!("{address}#{holder}") }
}

fn normalize_name(name: &str) -> String {
    name.split_whitespace().collect::<String>().to_lowercase()
}
