//! A model of a disk that tracks durable and unsynced state separately.

use std::collections::BTreeMap;
use std::ffi::OsString;
use std::fs;
use std::io;
use std::path::{Path, PathBuf};

use crate::journal::Record;

/// The contents of a directory by relative path: the bytes of each file, or `None` for a subdirectory.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Image(BTreeMap<PathBuf, Option<Vec<u8>>>);

impl Image {
    /// Reads the current contents of `directory`.
    ///
    /// # Errors
    ///
    /// Fails if the directory cannot be read.
    pub fn read(directory: &Path) -> io::Result<Self> {
        let mut found = BTreeMap::new();
        let mut directories = vec![PathBuf::new()];
        while let Some(inner) = directories.pop() {
            for entry in fs::read_dir(directory.join(&inner))? {
                let entry = entry?;
                let path = inner.join(entry.file_name());
                if entry.file_type()?.is_dir() {
                    found.insert(path.clone(), None);
                    directories.push(path);
                } else {
                    found.insert(path, Some(fs::read(entry.path())?));
                }
            }
        }
        Ok(Self(found))
    }

    /// Replaces the contents of `directory` with this image.
    ///
    /// # Errors
    ///
    /// Fails if the directory cannot be written.
    pub fn write(&self, directory: &Path) -> io::Result<()> {
        fs::remove_dir_all(directory)?;
        fs::create_dir(directory)?;
        // A directory sorts before its contents.
        for (path, content) in &self.0 {
            match content {
                Some(bytes) => fs::write(directory.join(path), bytes)?,
                None => fs::create_dir(directory.join(path))?,
            }
        }
        Ok(())
    }

    /// The paths that differ between the two images.
    #[must_use]
    pub fn differences(&self, other: &Self) -> Vec<PathBuf> {
        let mine = self.0.iter().filter(|(path, content)| other.0.get(*path) != Some(content));
        let theirs = other.0.keys().filter(|path| !self.0.contains_key(*path));
        mine.map(|(path, _)| path).chain(theirs).cloned().collect()
    }

    /// The bytes of a file.
    #[must_use]
    pub fn file(&self, path: impl AsRef<Path>) -> Option<&[u8]> {
        self.0.get(path.as_ref())?.as_deref()
    }
}

/// The index of a file or directory in [`Disk::nodes`]. A node outlives its last name because it may still be open.
pub(crate) type NodeId = usize;

/// The entries of a directory.
pub(crate) type Names = BTreeMap<OsString, NodeId>;

const ROOT: NodeId = 0;

#[derive(Debug)]
pub(crate) enum Node {
    File(File),
    Directory { durable: Names, current: Names },
}

/// A file's durable content and its later changes, each with its record number.
#[derive(Debug, Default)]
pub(crate) struct File {
    pub(crate) durable: Vec<u8>,
    pub(crate) changes: Vec<(u64, Change)>,
}

#[derive(Debug)]
pub(crate) enum Change {
    Write { offset: usize, data: Vec<u8> },
    Resize(usize),
}

impl Change {
    pub(crate) fn apply(&self, content: &mut Vec<u8>) {
        match self {
            Self::Write { offset, data } => {
                let end = offset + data.len();
                content.resize(content.len().max(end), 0);
                content[*offset..end].copy_from_slice(data);
            }
            Self::Resize(length) => content.resize(*length, 0),
        }
    }
}

impl File {
    /// The content with the changes before record `end`.
    pub(crate) fn as_of(&self, end: u64) -> Vec<u8> {
        let mut content = self.durable.clone();
        for (_, change) in self.changes.iter().take_while(|(at, _)| *at < end) {
            change.apply(&mut content);
        }
        content
    }

    fn sync(&mut self, covered: u64) {
        self.durable = self.as_of(covered);
        self.changes.retain(|(at, _)| *at >= covered);
    }
}

/// An atomic change to directory entries: for each directory and name, the node that it now refers to, if any.
#[derive(Debug)]
pub(crate) struct NameChange {
    pub(crate) at: u64,
    pub(crate) entries: Vec<(NodeId, OsString, Option<NodeId>)>,
}

/// The disk of a process that ran under the layer.
#[derive(Debug)]
pub struct Disk {
    directory: PathBuf,
    pub(crate) nodes: Vec<Node>,
    inodes: BTreeMap<u64, NodeId>,
    /// The changes to directory entries that are not durable yet.
    pub(crate) unsynced_name_changes: Vec<NameChange>,
    /// How many records were replayed.
    pub(crate) records: u64,
}

impl Disk {
    /// Creates a disk on which `directory` durably contains `image`.
    #[must_use]
    pub fn new(directory: &Path, image: Image) -> Self {
        let root = Node::Directory { durable: Names::new(), current: Names::new() };
        let mut disk = Self {
            directory: directory.to_path_buf(),
            nodes: vec![root],
            inodes: BTreeMap::new(),
            unsynced_name_changes: Vec::new(),
            records: 0,
        };
        for (path, content) in image.0 {
            let node = disk.add(match content {
                Some(durable) => Node::File(File { durable, changes: Vec::new() }),
                None => Node::Directory { durable: Names::new(), current: Names::new() },
            });
            let (parent, name) = disk.parent_and_name(&directory.join(path));
            let (durable, current) = disk.entries_mut(parent);
            durable.insert(name.clone(), node);
            current.insert(name, node);
        }
        disk
    }

    /// Replays a journal that starts from the current state of this disk.
    ///
    /// # Panics
    ///
    /// Panics if the journal is inconsistent with this disk, which means that the layer missed a call.
    pub fn replay(&mut self, journal: &[u8]) {
        for record in Record::all(journal) {
            self.apply_record(record);
            self.records += 1;
        }
    }

    /// The contents that a reader of the directory sees, including all unsynced changes.
    #[must_use]
    pub fn current(&self) -> Image {
        self.image(|names| names.1, |file| file.as_of(self.records))
    }

    fn apply_record(&mut self, record: Record<'_>) {
        let at = self.records;
        match record {
            Record::Open { inode, created, path } => {
                if created {
                    let node = self.add(Node::File(File::default()));
                    let (parent, name) = self.parent_and_name(path);
                    self.change_entries(vec![(parent, name, Some(node))]);
                }
                let node = self.find(path).unwrap_or_else(|| panic!("{path:?} was opened but is unknown"));
                self.inodes.insert(inode, node);
            }
            Record::Write { inode, offset, data } => {
                let offset = usize::try_from(offset).expect("the file should fit in memory");
                self.file(inode).changes.push((at, Change::Write { offset, data: data.to_vec() }));
            }
            Record::Resize { inode, length } => {
                let length = usize::try_from(length).expect("the file should fit in memory");
                self.file(inode).changes.push((at, Change::Resize(length)));
            }
            Record::Sync { inode, covered } => self.sync(inode, covered),
            Record::Rename { from, to } => {
                let node = self.find(from).unwrap_or_else(|| panic!("{from:?} was renamed but is unknown"));
                let ((old, old_name), (new, new_name)) =
                    (self.parent_and_name(from), self.parent_and_name(to));
                self.change_entries(vec![(old, old_name, None), (new, new_name, Some(node))]);
            }
            Record::Unlink { path } => {
                let (parent, name) = self.parent_and_name(path);
                self.change_entries(vec![(parent, name, None)]);
            }
            Record::MakeFolder { path } => {
                let node = self.add(Node::Directory { durable: Names::new(), current: Names::new() });
                let (parent, name) = self.parent_and_name(path);
                self.change_entries(vec![(parent, name, Some(node))]);
            }
        }
    }

    fn sync(&mut self, inode: u64, covered: u64) {
        let node = *self.inodes.get(&inode).expect("a synced inode should have been opened");
        if let Node::File(file) = &mut self.nodes[node] {
            return file.sync(covered);
        }
        // Earlier name changes in another directory must stay ordered before those that this sync makes durable.
        let mut directories = vec![node];
        let mut durable = Vec::new();
        for index in (0..self.unsynced_name_changes.len()).rev() {
            let name_change = &self.unsynced_name_changes[index];
            let touched = name_change.entries.iter().any(|(directory, _, _)| directories.contains(directory));
            if name_change.at < covered && touched {
                directories.extend(name_change.entries.iter().map(|(directory, _, _)| *directory));
                durable.push(self.unsynced_name_changes.remove(index));
            }
        }
        for name_change in durable.into_iter().rev() {
            self.make_durable(name_change);
        }
    }

    /// Makes a change to directory entries durable.
    pub(crate) fn make_durable(&mut self, name_change: NameChange) {
        for (directory, name, node) in name_change.entries {
            set_entry(self.entries_mut(directory).0, name, node);
        }
    }

    fn change_entries(&mut self, entries: Vec<(NodeId, OsString, Option<NodeId>)>) {
        for (directory, name, node) in &entries {
            set_entry(self.entries_mut(*directory).1, name.clone(), *node);
        }
        self.unsynced_name_changes.push(NameChange { at: self.records, entries });
    }

    fn add(&mut self, node: Node) -> NodeId {
        self.nodes.push(node);
        self.nodes.len() - 1
    }

    fn file(&mut self, inode: u64) -> &mut File {
        let node = *self.inodes.get(&inode).expect("a written inode should have been opened");
        match &mut self.nodes[node] {
            Node::File(file) => file,
            Node::Directory { .. } => panic!("cannot write to a directory"),
        }
    }

    /// The durable and the current entries of a directory.
    fn entries_mut(&mut self, node: NodeId) -> (&mut Names, &mut Names) {
        match &mut self.nodes[node] {
            Node::Directory { durable, current } => (durable, current),
            Node::File(_) => panic!("expected a directory, found a file"),
        }
    }

    /// The node that currently has this path.
    fn find(&self, path: &Path) -> Option<NodeId> {
        let inner = path.strip_prefix(&self.directory).expect("the path should be in the watched directory");
        inner.iter().try_fold(ROOT, |node, name| match &self.nodes[node] {
            Node::Directory { current, .. } => current.get(name).copied(),
            Node::File(_) => None,
        })
    }

    /// The parent directory of a path, and the file name within it.
    fn parent_and_name(&self, path: &Path) -> (NodeId, OsString) {
        let parent = path.parent().and_then(|parent| self.find(parent));
        let parent = parent.unwrap_or_else(|| panic!("the parent directory of {path:?} is unknown"));
        (parent, path.file_name().expect("the path should have a file name").to_os_string())
    }

    /// Builds an image of everything that is reachable through the selected entries, with the selected file contents.
    pub(crate) fn image(
        &self,
        names: impl for<'a> Fn((&'a Names, &'a Names)) -> &'a Names,
        mut content: impl FnMut(&File) -> Vec<u8>,
    ) -> Image {
        let mut found = BTreeMap::new();
        let mut directories = vec![(PathBuf::new(), ROOT)];
        while let Some((path, directory)) = directories.pop() {
            let Node::Directory { durable, current } = &self.nodes[directory] else { continue };
            for (name, node) in names((durable, current)) {
                let path = path.join(name);
                match &self.nodes[*node] {
                    Node::File(file) => {
                        found.insert(path, Some(content(file)));
                    }
                    Node::Directory { .. } => {
                        found.insert(path.clone(), None);
                        directories.push((path, *node));
                    }
                }
            }
        }
        Image(found)
    }
}

fn set_entry(names: &mut Names, name: OsString, node: Option<NodeId>) {
    match node {
        Some(node) => names.insert(name, node),
        None => names.remove(&name),
    };
}
