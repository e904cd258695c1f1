//! Frozen: the rules about people that later feature levels have replaced. They only serve clusters and logs below levels
//! 3, 4 and 5.

use super::{
    departure::{Departure, DepartureSource},
    leaver::DepartedPerson,
};
use crate::{State, apply::check, caps, level::Level, refusal::Refusal};

impl State {
    /// The source of a departure cannot be stored.
    pub(super) fn departure_source_below_level_4(&self) -> Option<DepartureSource> {
        (self.level() < Level::FOURTH).then_some(DepartureSource::Unrecorded)
    }

    /// Level 2 revokes nothing. Level 3 revokes the tokens of machines too, but only under newly recorded names.
    pub(super) fn offboard_below_level_4(
        &mut self,
        departure: &Departure,
        new_names: &[String],
    ) -> Result<(), Refusal> {
        if new_names.is_empty() {
            return Ok(());
        }
        let count = self.departures().len() + new_names.len();
        check::max_count("owners who have left", count, caps::MAX_DEPARTURES_BELOW_LEVEL_4)?;
        if self.level() < Level::THIRD {
            return Ok(());
        }
        let leaver = DepartedPerson { names: new_names.to_vec(), reassigned_names: Vec::new() };
        let tokens: Vec<_> = leaver.live_tokens(self).into_iter().map(|token| token.name.clone()).collect();
        self.revoke_leaver_access(&leaver, departure, &tokens, &[], true)
    }

    /// Whether an admin token that expires can count as a spare one although it was issued without a reason.
    pub(super) fn accepts_unexplained_spares_below_level_5(&self) -> bool {
        self.level() < Level::FIFTH
    }
}
