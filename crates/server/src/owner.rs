//! Changes the owner of files that root creates in a service's directory. The service could not open them otherwise.

use std::{
    collections::BTreeSet,
    ffi::CString,
    io,
    os::fd::{AsFd, OwnedFd},
    path::Path,
};

use rustix::{
    fs::{AtFlags, CWD, Dir, Gid, Mode, OFlags, Uid, chownat, fstat, openat},
    io::Errno,
    process::geteuid,
};

const OPEN_DIR_FLAGS: OFlags = OFlags::DIRECTORY.union(OFlags::RDONLY).union(OFlags::CLOEXEC);

/// Runs `create`, which creates files in `folder`. When running as root, transfers the new files to the owner of
/// `folder`, or of its nearest existing ancestor. `map_error` converts an error from that transfer.
pub fn create_for_owner<T, E>(
    folder: &Path,
    map_error: impl Fn(io::Error) -> E,
    create: impl FnOnce() -> Result<T, E>,
) -> Result<T, E> {
    let existing = folder.ancestors().find(|level| level.is_dir()).unwrap_or(Path::new("."));
    let Some(foreign) = ForeignDir::open(existing).map_err(&map_error)? else { return create() };
    let before = foreign.entry_names().map_err(&map_error)?;
    let created = create();
    // Change the owner even after a failure, so that the service can retry.
    let chowned = foreign.chown_all_except(&before);
    let created = created?;
    chowned.map_err(map_error)?;
    Ok(created)
}

/// When running as root, transfers everything in `folder` to the directory's owner.
pub fn chown_to_owner(folder: &Path) -> io::Result<()> {
    match ForeignDir::open(folder)? {
        Some(foreign) => foreign.chown_all_except(&BTreeSet::new()),
        None => Ok(()),
    }
}

/// Another user's directory in which root works. It is held open and symlinks are not followed, so that its owner never
/// receives files outside of it.
struct ForeignDir {
    folder: OwnedFd,
    owner: (Uid, Gid),
}

impl ForeignDir {
    fn open(folder: &Path) -> io::Result<Option<Self>> {
        if !geteuid().is_root() {
            return Ok(None);
        }
        let folder = if folder.as_os_str().is_empty() { Path::new(".") } else { folder };
        let folder = openat(CWD, folder, OPEN_DIR_FLAGS, Mode::empty())?;
        let stat = fstat(&folder)?;
        let owner = (Uid::from_raw(stat.st_uid), Gid::from_raw(stat.st_gid));
        Ok((!owner.0.is_root()).then_some(Self { folder, owner }))
    }

    fn entry_names(&self) -> io::Result<BTreeSet<CString>> {
        list_entries(&self.folder)
    }

    fn chown_all_except(&self, before: &BTreeSet<CString>) -> io::Result<()> {
        chown_recursively(&self.folder, self.owner, before)
    }
}

fn chown_recursively(folder: impl AsFd, owner: (Uid, Gid), except: &BTreeSet<CString>) -> io::Result<()> {
    for name in list_entries(&folder)?.difference(except) {
        chownat(&folder, name, Some(owner.0), Some(owner.1), AtFlags::SYMLINK_NOFOLLOW)?;
        match openat(&folder, name, OPEN_DIR_FLAGS | OFlags::NOFOLLOW, Mode::empty()) {
            Ok(inside) => chown_recursively(inside, owner, &BTreeSet::new())?,
            Err(Errno::NOTDIR | Errno::LOOP) => {}
            Err(error) => return Err(error.into()),
        }
    }
    Ok(())
}

fn list_entries(folder: impl AsFd) -> io::Result<BTreeSet<CString>> {
    let names = Dir::read_from(folder)?.map(|entry| Ok(entry?.file_name().to_owned()));
    let names: BTreeSet<CString> = names.collect::<io::Result<_>>()?;
    Ok(names.into_iter().filter(|name| ![c".", c".."].contains(&name.as_c_str())).collect())
}

#[cfg(test)]
mod tests {
    use std::{
        fs,
        os::unix::fs::{MetadataExt as _, chown, symlink},
        path::PathBuf,
    };

    use super::*;

    /// Creates a service's directory with one file, and returns the owners of both. Without root, no owner is changed.
    fn service() -> (tempfile::TempDir, PathBuf, [(u32, u32); 2]) {
        let place = tempfile::tempdir().unwrap();
        let folder = place.path().join("service");
        fs::create_dir(&folder).unwrap();
        fs::write(folder.join("old"), "").unwrap();
        if geteuid().is_root() {
            chown(&folder, Some(65_532), Some(65_533)).unwrap();
        }
        let owners = [owner(&folder), owner(&folder.join("old"))];
        (place, folder, owners)
    }

    fn owner(path: &Path) -> (u32, u32) {
        let facts = fs::symlink_metadata(path).unwrap();
        (facts.uid(), facts.gid())
    }

    fn make(folder: &Path) -> io::Result<()> {
        let make = || {
            fs::create_dir_all(folder.join("log"))?;
            fs::write(folder.join("log/1"), "")
        };
        create_for_owner(folder, |error| error, make)
    }

    #[test]
    fn files_created_by_root_belong_to_the_owner_of_the_directory() {
        let (_place, folder, [service, root]) = service();
        make(&folder).unwrap();
        make(&folder.join("a/b")).unwrap();
        for new in ["log", "log/1", "a", "a/b", "a/b/log/1"] {
            assert_eq!(owner(&folder.join(new)), service, "{new}");
        }
        assert_eq!(owner(&folder.join("old")), root, "it was there before");
        chown_to_owner(&folder).unwrap();
        assert_eq!(owner(&folder.join("old")), service);
    }

    #[test]
    fn the_target_of_a_symlink_keeps_its_owner() {
        let (place, folder, [service, root]) = service();
        let elsewhere = place.path().join("elsewhere");
        make(&elsewhere).unwrap();
        symlink(&elsewhere, folder.join("link")).unwrap();
        chown_to_owner(&folder).unwrap();
        assert_eq!(owner(&folder.join("link")), service);
        assert_eq!([owner(&elsewhere), owner(&elsewhere.join("log/1"))], [root; 2]);
    }

    #[test]
    fn files_created_before_a_failure_are_transferred_too() {
        let (_place, folder, [service, _]) = service();
        let make = || {
            fs::write(folder.join("half"), "")?;
            Err::<(), _>(io::Error::other("no"))
        };
        assert_eq!(create_for_owner(&folder, |error| error, make).unwrap_err().to_string(), "no");
        assert_eq!(owner(&folder.join("half")), service);
    }
}
