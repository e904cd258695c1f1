//! Findings about rights that are granted and not used.

use super::{Finding, Kind, derive::Search, quoted};
use crate::usage::{Access, Threshold, listed};

impl<'a> Search<'a> {
    pub(super) fn rights_unused(self) -> impl Iterator<Item = Finding> + 'a {
        self.state.usage_sums.iter().filter_map(move |((identity, access), sum)| {
            let (access, (runs, since)) = (access.as_ref()?, sum.streak?);
            let is_unneeded = |right: &&_| sum.is_needless(right, Threshold::default(), self.now);
            let mut unneeded = sum.rights.keys().filter(is_unneeded).peekable();
            unneeded.peek()?;
            self.state.usage_sum(identity, access)?;
            let row = self.state.identities.get(identity).filter(|row| self.has_identity(row))?;
            let (noun, name) = access.parts();
            let (unit, next) = match access {
                Access::Template(_) => ("tasks", format!("revolve template suggest {name}")),
                Access::Credential(_) => ("checks", format!("revolve identity reach {identity}")),
            };
            let text = format!(
                "`{identity}` has rights from {noun} `{name}` that it did not use in {runs} measured {unit}: {}",
                quoted(&listed(unneeded))
            );
            let object = format!("identity/{identity}/{noun}/{name}");
            let finding = Finding::new(Kind::RightsUnused, object, since.plus(Threshold::default().age), text, next);
            self.selector.has_target(&sum.target).then(|| finding.of([row.owner.clone()]))
        })
    }
}
