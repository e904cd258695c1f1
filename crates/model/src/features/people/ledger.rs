//! Departures and directory users in the ledger, so that a restore does not bring a leaver back.

use crate::{State, ledger::LedgerFact, level::Level};

impl State {
    pub(crate) fn collect_directory_facts(&mut self, facts: &mut Vec<LedgerFact>) {
        let (owners, users) = (
            self.features.people.departures.take_previous_rows(),
            self.features.people.directory_users.take_previous_rows(),
        );
        // Departures and directory users enter the ledger from level 4 on.
        if self.level() < Level::FOURTH {
            return;
        }
        for (owner, _) in owners {
            let departure = self.departures().get(&owner).cloned();
            facts.push(departure.map_or(LedgerFact::Returned { owner }, LedgerFact::Departure));
        }
        for (id, _) in users {
            facts.extend(self.directory_users().get(&id).cloned().map(LedgerFact::DirectoryUser));
        }
    }

    pub(crate) fn replay_directory_fact(&mut self, fact: LedgerFact) {
        let tables = &mut self.features.people;
        if let LedgerFact::Departure(departure) = fact {
            tables.departures.put(departure.owner.to_lowercase(), departure);
        } else if let LedgerFact::Returned { owner } = fact {
            tables.departures.remove(&owner);
        } else if let LedgerFact::DirectoryUser(user) = fact {
            tables.directory_users.put(user.id.clone(), user);
        }
    }
}
