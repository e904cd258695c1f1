//! The next generation of the store, which receives changes while a snapshot is being built. The current generation has
//! everything before the snapshot and is kept until the snapshot is durable, so a node that restarts in between uses
//! it.

use std::{fs, io, path::Path};

use super::{BaseSnapshot, ChangeStore, ChangedRows, generation_path, list_generations};
use crate::machine::StatePosition;

pub(crate) struct NextGeneration(ChangeStore);

impl NextGeneration {
    /// Creates an empty generation based on the snapshot at `position`.
    pub(crate) fn begin(dir: &Path, position: &StatePosition) -> io::Result<Self> {
        let last = list_generations(dir)?.into_iter().max().unwrap_or(0);
        let store = ChangeStore::create(dir, last + 1)?;
        Ok(Self(ChangeStore { base: Some(BaseSnapshot::from_position(position)), ..store }))
    }

    pub(crate) fn is_based_on(&self, position: &StatePosition) -> bool {
        self.0.base == Some(BaseSnapshot::from_position(position))
    }

    pub(crate) fn add(&mut self, rows: ChangedRows) -> io::Result<()> {
        self.0.write_rows(rows, None)
    }

    /// The size of its files.
    pub(crate) fn size_bytes(&self) -> io::Result<u64> {
        self.0.size_bytes()
    }

    /// Syncs the rows and then the position, which marks the generation as finished. Removes all other generations,
    /// none of which may be open.
    pub(crate) fn finish(mut self, position: &StatePosition) -> io::Result<ChangeStore> {
        self.0.checkpoint()?;
        self.0.write(ChangedRows::default(), position)?;
        self.0.checkpoint()?;
        for other in list_generations(&self.0.dir)? {
            if other != self.0.generation {
                fs::remove_dir_all(generation_path(&self.0.dir, other))?;
            }
        }
        Ok(self.0)
    }
}
