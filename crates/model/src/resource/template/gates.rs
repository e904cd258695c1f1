//! Templates that issue leases only through gates.

use super::LeaseTemplate;
use crate::{
    State,
    apply::{check, refuse},
    caps,
    name::ConsumerName,
    note::{Note, note},
    refusal::{Code, Refusal},
};

impl LeaseTemplate {
    /// Refuses a lease request that does not come through one of the template's gates. A template without gates
    /// accepts only direct requests.
    pub(crate) fn check_request_gate(
        &self,
        state: &State,
        gate: Option<&ConsumerName>,
    ) -> Result<(), Refusal> {
        if self.allows_gate(gate) {
            return gate.map_or(Ok(()), |gate| state.check_gate(gate));
        }
        let (name, gates) = (&self.name, self.describe_gates());
        let message = match gate {
            Some(gate) => note!(GateNotListed, name, gate),
            None => {
                note!(GateRequired, name, gates)
            }
        };
        refuse(Code::NotLeased, message)
    }

    /// Formats the template's gates for a message.
    pub(super) fn describe_gates(&self) -> Note {
        Note::alternatives(self.gates.iter().map(|gate| note!(GateNamed, gate)))
    }

    /// Refuses consumers that are not gates, and a second template that would let an identity bypass the gates.
    pub(super) fn check_gates(&self, state: &State) -> Result<(), Refusal> {
        check::max_count("gates", self.gates.len(), caps::MAX_LIST_ENTRIES)?;
        self.gates.iter().try_for_each(|gate| state.check_gate(gate))?;
        let conflicting = state.templates().values().filter(|other| {
            other.gates != self.gates
                && other.name != self.name
                && (&other.target, &other.role) == (&self.target, &self.role)
        });
        let mut shared = conflicting
            .filter_map(|other| Some((other, other.identities.intersection(&self.identities).next()?)));
        shared.next().map_or(Ok(()), |(conflicting, identity)| {
            let message = format!(
                "template `{}` lends `{}/{}` to `{identity}` already, with other `gates`: name the identity in one of them",
                conflicting.name, conflicting.target, conflicting.role
            );
            refuse(Code::TakenByAnother, message)
        })
    }

    /// Describes who else gets the template's passwords compared with `old`: other gates, or the workload itself.
    pub(super) fn describe_gate_widening(&self, old: &Self) -> Option<Note> {
        if old.gates.is_empty() {
            return None;
        }
        if self.gates.is_empty() {
            return Some(note!(WithoutGate));
        }
        (!self.gates.is_subset(&old.gates))
            .then(|| note!(OtherGates, self.describe_gates(), old.describe_gates()))
    }

    pub(crate) fn allows_gate(&self, gate: Option<&ConsumerName>) -> bool {
        gate.map_or(self.gates.is_empty(), |gate| self.gates.contains(gate))
    }
}
