//! The ledger outside of a cluster: JSON lines as `revolve ledger export` writes them, or the data folder of a node.

use std::{
    fs::File,
    io::{self, BufRead as _, BufReader},
    path::Path,
};

use api::v1;
use aws_lc_rs::signature::{ED25519, UnparsedPublicKey};
use base64::{
    Engine as _,
    engine::general_purpose::{STANDARD, URL_SAFE_NO_PAD},
};
use model::ledger::LedgerEntry;
use serde::{Deserialize, Serialize};

/// One entry. `previous`, `hash` and `body` are the chain, in base64; the other fields are for people.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub struct Line {
    pub sequence: u64,
    #[serde(default)]
    pub at_ms: u64,
    #[serde(default)]
    pub actor: String,
    #[serde(default)]
    pub action: String,
    #[serde(default)]
    pub subject: String,
    #[serde(default)]
    pub statement: String,
    /// May be empty.
    #[serde(default)]
    pub reason_code: String,
    #[serde(default)]
    pub why: String,
    /// The revision of its event; 0 when there is none.
    #[serde(default)]
    pub revision: u64,
    pub previous: String,
    pub hash: String,
    pub body: String,
    /// Of the hash, in base64. It covers the entries before too. Older programs wrote none.
    #[serde(default, skip_serializing_if = "String::is_empty")]
    pub signature: String,
}

impl From<v1::LedgerEntry> for Line {
    fn from(entry: v1::LedgerEntry) -> Self {
        Self {
            sequence: entry.sequence,
            at_ms: entry.at_ms,
            actor: entry.actor,
            action: entry.action,
            subject: entry.subject,
            statement: entry.statement,
            reason_code: entry.reason_code,
            why: entry.why,
            revision: entry.revision,
            previous: STANDARD.encode(entry.previous),
            hash: STANDARD.encode(entry.hash),
            body: STANDARD.encode(entry.body),
            signature: STANDARD.encode(entry.signature),
        }
    }
}

impl Line {
    /// The chain is not checked yet.
    fn entry(&self) -> io::Result<LedgerEntry> {
        let bytes = |text: &str| STANDARD.decode(text).map_err(invalid_data);
        let hash = |text: &str| <[u8; 32]>::try_from(bytes(text)?.as_slice()).map_err(invalid_data);
        let entry = LedgerEntry {
            sequence: self.sequence,
            previous: hash(&self.previous)?,
            hash: hash(&self.hash)?,
            body: bytes(&self.body)?,
        };
        self.check_said(&Self::from(api::document::ledger::to_wire(&entry)))?;
        Ok(entry)
    }

    /// The readable fields must match the chained body. Missing fields are ignored.
    fn check_said(&self, held: &Self) -> io::Result<()> {
        let texts = [
            ("actor", &self.actor, &held.actor),
            ("action", &self.action, &held.action),
            ("subject", &self.subject, &held.subject),
            ("statement", &self.statement, &held.statement),
            ("reasonCode", &self.reason_code, &held.reason_code),
            ("why", &self.why, &held.why),
        ];
        let texts = texts.iter().find(|(_, said, held)| !said.is_empty() && said != held).map(|it| it.0);
        let numbers = [("atMs", self.at_ms, held.at_ms), ("revision", self.revision, held.revision)];
        let numbers = numbers.iter().find(|(_, said, held)| *said != 0 && said != held).map(|it| it.0);
        match texts.or(numbers) {
            // A newer program may have stated what this one cannot read.
            Some(_) if held.action.is_empty() => Ok(()),
            Some(field) => Err(io::Error::new(
                io::ErrorKind::InvalidData,
                format!("`{field}` is not what entry {} holds: the line was changed", self.sequence),
            )),
            None => Ok(()),
        }
    }
}

/// In order, and with an error where an entry cannot be read.
pub type Entries = Box<dyn Iterator<Item = io::Result<LedgerEntry>>>;

/// Reads a file of lines, the data folder of a node, or its `ledger` folder.
pub fn read(path: &Path) -> io::Result<Entries> {
    if path.is_dir() {
        return Ok(Box::new(cluster::read_ledger(path)?));
    }
    Ok(Box::new(read_from(File::open(path)?)))
}

/// Ignores a byte-order mark and empty lines.
pub fn read_from(source: impl io::Read) -> impl Iterator<Item = io::Result<LedgerEntry>> {
    read_lines(source, |line| line.entry())
}

/// The public key of a cluster, as `revolve ledger head` shows it.
#[derive(Clone, Debug)]
pub struct PublicKey([u8; 32]);

impl PublicKey {
    pub(crate) const fn as_bytes(&self) -> &[u8; 32] {
        &self.0
    }
}

impl std::str::FromStr for PublicKey {
    type Err = &'static str;

    fn from_str(text: &str) -> Result<Self, Self::Err> {
        let bytes = URL_SAFE_NO_PAD.decode(text.trim()).ok().and_then(|bytes| bytes.try_into().ok());
        bytes.map(Self).ok_or("a key has 43 characters, as `revolve ledger head` shows them")
    }
}

/// What is signed of an entry. No JWS begins so, though the same key signs those.
pub(crate) fn signed_form(hash: &[u8; 32]) -> Vec<u8> {
    [b"revolve-ledger:".as_slice(), hash].concat()
}

/// Checks that no line leaves anything out, and that `key` has signed the last one. With a sound chain that covers them all.
pub fn check_signed(source: impl io::Read, key: &PublicKey) -> io::Result<()> {
    let wrong = |why: &str| io::Error::new(io::ErrorKind::InvalidData, why);
    let mut lines = read_lines(source, |mut line| {
        let (entry, signature) = (line.entry()?, std::mem::take(&mut line.signature));
        if line != Line::from(api::document::ledger::to_wire(&entry)) {
            return Err(wrong("it does not say all that the entry holds, or a newer program wrote it"));
        }
        Ok((entry.hash, signature))
    });
    let (hash, signature) =
        lines.try_fold(None, |_, line| line.map(Some))?.ok_or_else(|| wrong("it has no entry"))?;
    if signature.is_empty() {
        return Err(wrong("its last entry has no signature"));
    }
    let signature = STANDARD.decode(signature).map_err(invalid_data)?;
    let checked = UnparsedPublicKey::new(&ED25519, key.0).verify(&signed_form(&hash), &signature);
    checked.map_err(|_| wrong("this key has not signed its last entry"))
}

fn read_lines<T>(
    source: impl io::Read,
    take: impl Fn(Line) -> io::Result<T>,
) -> impl Iterator<Item = io::Result<T>> {
    let lines = (1..).zip(BufReader::new(source).lines());
    let is_said =
        |(_, line): &(u64, io::Result<String>)| line.as_ref().map_or(true, |line| !trimmed(line).is_empty());
    lines.filter(is_said).map(move |(number, line)| {
        let read = || take(serde_json::from_str(trimmed(&line?)).map_err(invalid_data)?);
        read().map_err(|error| io::Error::new(error.kind(), format!("line {number}: {error}")))
    })
}

fn trimmed(line: &str) -> &str {
    line.trim_start_matches('\u{feff}').trim()
}

/// Whether there may be a ledger that has no entry yet: a file, or the data folder of a node.
pub(crate) fn is_ledger(path: &Path) -> bool {
    path.is_file() || path.join("ledger").is_dir()
}

fn invalid_data(error: impl std::error::Error + Send + Sync + 'static) -> io::Error {
    io::Error::new(io::ErrorKind::InvalidData, error)
}
