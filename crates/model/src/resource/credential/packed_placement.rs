//! The stored form of a [`SecretPlacement`], which has its keys packed into the path.

use serde::{Deserialize, Serialize};

use crate::{name::StoreName, resource::credential::SecretPlacement};

#[derive(Serialize, Deserialize)]
pub(crate) struct PackedPlacement {
    store: StoreName,
    path: String,
}

/// Returns the path followed by one `KEY=content` line for each key. Length limits apply to this form.
pub(crate) fn packed_path(placement: &SecretPlacement) -> String {
    let lines = placement.keys.iter().map(|(key, content)| format!("\n{key}={content}"));
    std::iter::once(placement.path.clone()).chain(lines).collect()
}

impl From<SecretPlacement> for PackedPlacement {
    fn from(placement: SecretPlacement) -> Self {
        Self { path: packed_path(&placement), store: placement.store }
    }
}

impl From<PackedPlacement> for SecretPlacement {
    fn from(PackedPlacement { store, path: packed }: PackedPlacement) -> Self {
        let mut lines = packed.split('\n');
        let path = lines.next().unwrap_or_default().to_owned();
        let keys = lines.filter_map(|line| line.split_once('='));
        let keys = keys.map(|(key, content)| (key.to_owned(), content.to_owned())).collect();
        let placement = Self { store, path, keys };
        // A path with line breaks that are not packed keys stays whole, so that its bytes do not change.
        if packed_path(&placement) == packed {
            placement
        } else {
            Self { path: packed, keys: Default::default(), ..placement }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn keys_are_unpacked_and_the_bytes_stay_the_same() {
        for (packed, path, keys) in [("a/b", "a/b", 0), ("a/b\nK=x=y\nL=z", "a/b", 2), ("a\nb", "a\nb", 0)] {
            let bytes = postcard::to_vec(&("files", packed)).unwrap();
            let placement: SecretPlacement = postcard::from_bytes(&bytes).unwrap();
            assert_eq!((placement.path.as_str(), placement.keys.len()), (path, keys));
            assert_eq!(postcard::to_vec(&placement).unwrap(), bytes);
        }
    }
}
