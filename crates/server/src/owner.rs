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

/// Runs `create`, which creates files in `dir`. When running as root, transfers the new files to the owner of
/// `dir`, or of its nearest existing ancestor. `map_error` converts an error from that transfer.
pub fn create_for_owner<T, E>(
    dir: &Path,
    map_error: impl Fn(io::Error) -> E,
    create: impl FnOnce() -> Result<T, E>,
) -> Result<T, E> {
    let existing = dir.ancestors().find(|level| level.is_dir()).unwrap_or(Path::new("."));
    let Some(foreign) = ForeignDir::open(existing).map_err(&map_error)? else { return create() };
    let existing_names = foreign.entry_names().map_err(&map_error)?;
    let created = create();
    // Change the owner even after a failure, so that the service can retry.
    let chowned = foreign.chown_all_except(&existing_names);
    let created = created?;
    chowned.map_err(map_error)?;
    Ok(created)
}

/// When running as root, transfers everything in `dir` to the directory's owner.
pub fn chown_to_owner(dir: &Path) -> io::Result<()> {
    match ForeignDir::open(dir)? {
        Some(foreign) => foreign.chown_all_except(&BTreeSet::new()),
        None => Ok(()),
    }
}

/// Another user's directory in which root works. It is held open and symlinks are not followed, so that its owner never
/// receives files outside of it.
struct ForeignDir {
    dir: OwnedFd,
    owner: (Uid, Gid),
}

impl ForeignDir {
    fn open(dir: &Path) -> io::Result<Option<Self>> {
        if !geteuid().is_root() {
            return Ok(None);
        }
        let dir = if dir.as_os_str().is_empty() { Path::new(".") } else { dir };
        let dir = openat(CWD, dir, OPEN_DIR_FLAGS, Mode::empty())?;
        let stat = fstat(&dir)?;
        let owner = (Uid::from_raw(stat.st_uid), Gid::from_raw(stat.st_gid));
        Ok((!owner.0.is_root()).then_some(Self { dir, owner }))
    }

    fn entry_names(&self) -> io::Result<BTreeSet<CString>> {
        list_entries(&self.dir)
    }

    fn chown_all_except(&self, existing_names: &BTreeSet<CString>) -> io::Result<()> {
        chown_recursively(&self.dir, self.owner, existing_names)
    }
}

fn chown_recursively(dir: impl AsFd, owner: (Uid, Gid), except: &BTreeSet<CString>) -> io::Result<()> {
    for name in list_entries(&dir)?.difference(except) {
        chownat(&dir, name, Some(owner.0), Some(owner.1), AtFlags::SYMLINK_NOFOLLOW)?;
        match openat(&dir, name, OPEN_DIR_FLAGS | OFlags::NOFOLLOW, Mode::empty()) {
            Ok(inside) => chown_recursively(inside, owner, &BTreeSet::new())?,
            Err(Errno::NOTDIR | Errno::LOOP) => {}
            Err(error) => return Err(error.into()),
        }
    }
    Ok(())
}

fn list_entries(dir: impl AsFd) -> io::Result<BTreeSet<CString>> {
    let names = Dir::read_from(dir)?.map(|entry| Ok(entry?.file_name().to_owned()));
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
        let temp_dir = tempfile::tempdir().unwrap();
        let dir = temp_dir.path().join("service");
        fs::create_dir(&dir).unwrap();
        fs::write(dir.join("old"), "").unwrap();
        if geteuid().is_root() {
            chown(&dir, Some(65_532), Some(65_533)).unwrap();
        }
        let owners = [owner(&dir), owner(&dir.join("old"))];
        (temp_dir, dir, owners)
    }

    fn owner(path: &Path) -> (u32, u32) {
        let metadata = fs::symlink_metadata(path).unwrap();
        (metadata.uid(), metadata.gid())
    }

    fn create_files(dir: &Path) -> io::Result<()> {
        let create_files = || {
            fs::create_dir_all(dir.join("log"))?;
            fs::write(dir.join("log/1"), "")
        };
        create_for_owner(dir, |error| error, create_files)
    }

    #[test]
    fn files_created_by_root_belong_to_the_owner_of_the_directory() {
        let (_temp_dir, dir, [service, root]) = service();
        create_files(&dir).unwrap();
        create_files(&dir.join("a/b")).unwrap();
        for new in ["log", "log/1", "a", "a/b", "a/b/log/1"] {
            assert_eq!(owner(&dir.join(new)), service, "{new}");
        }
        assert_eq!(owner(&dir.join("old")), root, "an existing file keeps its owner");
        chown_to_owner(&dir).unwrap();
        assert_eq!(owner(&dir.join("old")), service);
    }

    #[test]
    fn the_target_of_a_symlink_keeps_its_owner() {
        let (temp_dir, dir, [service, root]) = service();
        let elsewhere = temp_dir.path().join("elsewhere");
        create_files(&elsewhere).unwrap();
        symlink(&elsewhere, dir.join("link")).unwrap();
        chown_to_owner(&dir).unwrap();
        assert_eq!(owner(&dir.join("link")), service);
        assert_eq!([owner(&elsewhere), owner(&elsewhere.join("log/1"))], [root; 2]);
    }

    #[test]
    fn files_created_before_a_failure_are_transferred_too() {
        let (_temp_dir, dir, [service, _]) = service();
        let create_files = || {
            fs::write(dir.join("half"), "")?;
            Err::<(), _>(io::Error::other("no"))
        };
        assert_eq!(create_for_owner(&dir, |error| error, create_files).unwrap_err().to_string(), "no");
        assert_eq!(owner(&dir.join("half")), service);
    }
}
