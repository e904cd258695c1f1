//! Canaries are secrets with a known value. Tests search for them wherever a secret must not appear.

use std::fmt;
use std::io::{self, ErrorKind};
use std::path::Path;

use base64::Engine;
use base64::alphabet::{Alphabet, STANDARD, URL_SAFE};
use base64::engine::general_purpose::{GeneralPurpose, NO_PAD};
use memchr::memmem;

/// Shorter secrets would match by chance.
const MIN_SECRET_BYTES: usize = 8;

/// A secret and every encoding in which it is searched for: raw, hexadecimal, and base64 at any position inside a longer encoded
/// value. Its `Debug` output shows only the name.
#[derive(Clone)]
pub struct Canary {
    name: String,
    forms: Vec<(&'static str, Vec<u8>)>,
}

/// A place where a canary was found. It names the canary, and never shows the secret.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Sighting {
    /// The canary's name.
    pub canary: String,
    /// The encoding in which the secret was found.
    pub form: &'static str,
    /// The file, or the name given to the text.
    pub place: String,
    /// The byte offset of the match, or `None` if the secret is in the file's path.
    pub offset: Option<usize>,
}

impl Canary {
    /// A canary called `name` in reports.
    ///
    /// # Panics
    ///
    /// If `secret` has fewer than 8 bytes.
    #[must_use]
    pub fn new(name: &str, secret: impl AsRef<[u8]>) -> Self {
        let secret = secret.as_ref();
        assert!(
            secret.len() >= MIN_SECRET_BYTES,
            "the canary `{name}` has fewer than {MIN_SECRET_BYTES} bytes"
        );
        let hex: String = secret.iter().map(|byte| format!("{byte:02x}")).collect();
        let mut forms = vec![("raw", secret.to_vec()), ("hex", hex.clone().into_bytes())];
        forms.push(("upper-case hex", hex.to_uppercase().into_bytes()));
        for shift in 0..3 {
            forms.push(("base64", base64_inside(&STANDARD, secret, shift)));
            forms.push(("url-safe base64", base64_inside(&URL_SAFE, secret, shift)));
        }
        // The alphabets differ in only two characters, so most encodings are identical in both.
        let mut unique: Vec<(&'static str, Vec<u8>)> = Vec::new();
        for form in forms {
            if unique.iter().all(|(_, known)| *known != form.1) {
                unique.push(form);
            }
        }
        Self { name: name.to_string(), forms: unique }
    }

    /// Finds the first occurrence of each encoding of this canary in `bytes`. `place` is included in the report.
    #[must_use]
    pub fn find(&self, place: &str, bytes: impl AsRef<[u8]>) -> Vec<Sighting> {
        let matches = self.forms.iter().filter_map(|(form, pattern)| {
            let offset = memmem::find(bytes.as_ref(), pattern)?;
            Some(Sighting { canary: self.name.clone(), form, place: place.to_string(), offset: Some(offset) })
        });
        matches.collect()
    }

    /// Cuts off the zeros that fill a preallocated file, which take seconds to search in a debug build. Enough of them
    /// remain for a secret that ends in zeros.
    fn without_padding<'a>(&self, bytes: &'a [u8]) -> &'a [u8] {
        let mut used = bytes;
        while let Some(rest) = used.strip_suffix(&[0; 4096]) {
            used = rest;
        }
        let longest = self.forms.iter().map(|(_, pattern)| pattern.len()).max().unwrap_or_default();
        &bytes[..bytes.len().min(used.len() + longest)]
    }
}

impl fmt::Debug for Canary {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Canary").field("name", &self.name).finish_non_exhaustive()
    }
}

/// Searches every file under `folder`, including its path, for all of `canaries`. Symbolic links are not followed. Files that are
/// removed during the search are skipped, so that the directories of running servers can be searched.
///
/// # Errors
///
/// If a file or directory exists but cannot be read.
pub fn search(canaries: &[Canary], folder: &Path) -> io::Result<Vec<Sighting>> {
    let mut sightings = Vec::new();
    for entry in
        default_if_not_found(std::fs::read_dir(folder).and_then(Iterator::collect::<io::Result<Vec<_>>>))?
    {
        let path = entry.path();
        let kind = match entry.file_type() {
            Err(error) if error.kind() == ErrorKind::NotFound => continue,
            kind => kind?,
        };
        if kind.is_dir() {
            sightings.extend(search(canaries, &path)?);
        } else if kind.is_file() {
            let bytes = default_if_not_found(std::fs::read(&path))?;
            let place = path.display().to_string();
            let name = entry.file_name().to_string_lossy().into_owned();
            for canary in canaries {
                let in_name = canary.find(&place, &name);
                sightings.extend(in_name.into_iter().map(|sighting| Sighting { offset: None, ..sighting }));
                sightings.extend(canary.find(&place, canary.without_padding(&bytes)));
            }
        }
    }
    Ok(sightings)
}

fn default_if_not_found<T: Default>(read: io::Result<T>) -> io::Result<T> {
    match read {
        Err(error) if error.kind() == ErrorKind::NotFound => Ok(T::default()),
        read => read,
    }
}

/// Returns the base64 characters that depend only on `secret`, when it starts `shift` bytes into a three-byte group.
fn base64_inside(alphabet: &Alphabet, secret: &[u8], shift: usize) -> Vec<u8> {
    let mut bytes = vec![0; shift];
    bytes.extend_from_slice(secret);
    let encoded = GeneralPurpose::new(alphabet, NO_PAD).encode(&bytes);
    let first_own = (shift * 8).div_ceil(6);
    let first_shared = bytes.len() * 8 / 6;
    encoded.as_bytes()[first_own..first_shared].to_vec()
}

#[cfg(test)]
mod tests {
    use base64::engine::general_purpose;

    use super::*;

    const SECRET: &[u8] = b"canary~~>>??\xff-4711";

    fn forms(bytes: &[u8]) -> Vec<&'static str> {
        Canary::new("it", SECRET).find("there", bytes).iter().map(|sighting| sighting.form).collect()
    }

    #[test]
    fn every_form_is_found_inside_other_bytes() {
        assert_eq!(forms(&[b"x=".as_slice(), SECRET, b";"].concat()), ["raw"]);
        assert_eq!(forms(b"63616e6172797e7e3e3e3f3fff2d34373131"), ["hex"]);
        assert_eq!(forms(b"\"63616E6172797E7E3E3E3F3FFF2D34373131\""), ["upper-case hex"]);
        assert_eq!(forms(b"nothing of the kind"), Vec::<&str>::new());
    }

    #[test]
    fn base64_is_found_at_every_alignment_and_length() {
        for before in 0..7 {
            for after in 0..4 {
                let bytes = [vec![b'<'; before].as_slice(), SECRET, vec![b'>'; after].as_slice()].concat();
                assert_eq!(forms(general_purpose::STANDARD.encode(&bytes).as_bytes()), ["base64"]);
                assert_eq!(
                    forms(general_purpose::URL_SAFE_NO_PAD.encode(&bytes).as_bytes()),
                    ["url-safe base64"]
                );
            }
        }
    }

    #[test]
    fn files_and_their_names_are_searched() {
        let folder = tempfile::tempdir().unwrap();
        let inner = folder.path().join("a/b");
        std::fs::create_dir_all(&inner).unwrap();
        std::fs::write(inner.join("clean"), "nothing").unwrap();
        std::fs::write(inner.join("log"), "password=swordfish-1").unwrap();
        std::fs::write(inner.join("swordfish-1.pid"), "1").unwrap();

        let canary = Canary::new("the password", "swordfish-1");
        let mut found = search(&[canary], folder.path()).unwrap();
        found.sort_by_key(|sighting| sighting.offset);
        let seen: Vec<_> = found.iter().map(|sighting| (sighting.form, sighting.offset)).collect();
        assert_eq!(seen, [("raw", None), ("raw", Some(9))]);
        std::fs::write(inner.join("padded"), [b"ends-in".as_slice(), &[0; 8192]].concat()).unwrap();
        assert_eq!(search(&[Canary::new("zeros", "ends-in\0\0")], folder.path()).unwrap().len(), 1);
        assert!(!format!("{:?}", Canary::new("the password", "swordfish-1")).contains("swordfish"));
    }
}
