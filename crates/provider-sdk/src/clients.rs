//! Summarizes the clients of a login, those with the most sessions first.

use std::{cmp::Reverse, collections::BTreeMap};

use crate::LoginActivity;

/// Users that are named.
const SHOWN: usize = 5;

/// How many sessions were seen of each application at each address.
#[derive(Debug, Default, PartialEq, Eq)]
pub struct ClientCounts(BTreeMap<(String, String), u64>);

impl ClientCounts {
    pub fn add(&mut self, application: &str, address: &str) {
        *self.0.entry((application.to_owned(), address.to_owned())).or_default() += 1;
    }

    pub fn extend(&mut self, others: Self) {
        others.0.into_iter().for_each(|(by, count)| *self.0.entry(by).or_default() += count);
    }

    pub fn is_empty(&self) -> bool {
        self.0.is_empty()
    }
}

impl From<ClientCounts> for LoginActivity {
    fn from(ClientCounts(users): ClientCounts) -> Self {
        if users.is_empty() {
            return Self::Idle;
        }
        let mut users: Vec<_> = users.into_iter().collect();
        users.sort_by_key(|(_, count)| Reverse(*count));
        let more = users.len().saturating_sub(SHOWN);
        let words = users.into_iter().take(SHOWN).map(|((application, address), count)| {
            let sessions = if count == 1 { "session" } else { "sessions" };
            format!("{count} {sessions} of {application} from {address}")
        });
        let mut words = words.collect::<Vec<_>>().join(", ");
        if more > 0 {
            words += &format!(" and {more} more");
        }
        Self::Active(words)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_busiest_users_are_named_first_and_many_are_counted() {
        assert_eq!(LoginActivity::from(ClientCounts::default()), LoginActivity::Idle);
        let mut users = ClientCounts::default();
        for application in ["cron", "shop", "shop"] {
            users.add(application, "10.0.0.5");
        }
        let two = "2 sessions of shop from 10.0.0.5, 1 session of cron from 10.0.0.5";
        assert_eq!(LoginActivity::from(users), LoginActivity::Active(two.into()));
        let mut many = ClientCounts::default();
        (0..9).for_each(|at| many.add(&at.to_string(), "::1"));
        let LoginActivity::Active(said) = many.into() else { panic!("nobody is seen") };
        assert!(said.ends_with(" and 4 more"), "{said}");
    }
}
