//! The watched directory and the journal of its changes.

use std::collections::BTreeSet;
use std::ffi::{CStr, CString, OsString, c_char, c_int};
use std::mem::MaybeUninit;
use std::os::unix::ffi::{OsStrExt as _, OsStringExt as _};
use std::path::{Path, PathBuf};
use std::sync::{Mutex, MutexGuard, OnceLock, PoisonError};

use volatile::journal::Record;

use crate::real;

/// The watched directory. If the process was not given one, every call is passed through unchanged.
pub(crate) struct Watch {
    directory: PathBuf,
    journal: Mutex<Journal>,
}

/// The journal. Its lock keeps other intercepted calls from changing the directory, so records are in the kernel's order.
pub(crate) struct Journal {
    fd: c_int,
    records: u64,
    /// The device and inode of everything in the directory that has been opened.
    known: BTreeSet<(u64, u64)>,
}

impl Watch {
    pub(crate) fn get() -> Option<&'static Self> {
        static WATCH: OnceLock<Option<Watch>> = OnceLock::new();
        WATCH.get_or_init(Self::from_env).as_ref()
    }

    fn from_env() -> Option<Self> {
        let directory = std::env::var_os(volatile::FOLDER_VARIABLE)?;
        let journal = std::env::var_os(volatile::JOURNAL_VARIABLE)?;
        let journal = CString::new(journal.into_vec()).ok()?;
        let flags = libc::O_WRONLY | libc::O_CREAT | libc::O_APPEND | libc::O_CLOEXEC;
        // SAFETY: the path is NUL-terminated.
        let fd = unsafe { real::open64(journal.as_ptr(), flags, 0o600) };
        if fd < 0 {
            abort_with(c"the journal cannot be opened");
        }
        let journal = Journal { fd, records: 0, known: BTreeSet::new() };
        Some(Self { directory: directory.into(), journal: Mutex::new(journal) })
    }

    pub(crate) fn journal(&self) -> MutexGuard<'_, Journal> {
        self.journal.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// Whether a path is inside the watched directory.
    pub(crate) fn contains_path(&self, path: &Path) -> bool {
        path.starts_with(&self.directory)
    }

    /// The inode of `fd`, if it is a watched file or directory.
    pub(crate) fn inode(&self, fd: c_int) -> Option<u64> {
        let (kind, device, inode) = status(fd)?;
        // Check this before taking the lock, because most of a server's writes go to sockets and pipes.
        let file = kind == libc::S_IFREG || kind == libc::S_IFDIR;
        (file && self.journal().known.contains(&(device, inode))).then_some(inode)
    }
}

impl Journal {
    /// How many records were written.
    pub(crate) const fn records(&self) -> u64 {
        self.records
    }

    /// Appends a record. Aborts on failure, because a journal with a gap would describe a disk state that never existed.
    pub(crate) fn append(&mut self, record: &Record<'_>) {
        let bytes = record.encode();
        // SAFETY: the buffer outlives the call.
        let written = unsafe { real::write(self.fd, bytes.as_ptr().cast(), bytes.len()) };
        if usize::try_from(written) != Ok(bytes.len()) {
            abort_with(c"the journal cannot be written");
        }
        self.records += 1;
    }

    /// Records that a file or directory was opened.
    pub(crate) fn record_open(&mut self, watch: &Watch, fd: c_int, created: bool, truncated: bool) {
        let (Some((_, device, inode)), Some(path)) = (status(fd), path_of(fd)) else { return };
        if !watch.contains_path(&path) {
            // A freed inode may be reused outside the watched directory.
            self.known.remove(&(device, inode));
            return;
        }
        self.known.insert((device, inode));
        self.append(&Record::Open { inode, created, path: &path });
        if truncated && !created {
            self.append(&Record::Resize { inode, length: 0 });
        }
    }
}

/// The file type, device and inode of `fd`.
pub(crate) fn status(fd: c_int) -> Option<(libc::mode_t, u64, u64)> {
    let mut status = MaybeUninit::<libc::stat64>::uninit();
    // SAFETY: `status` is large enough for the result.
    if unsafe { libc::fstat64(fd, status.as_mut_ptr()) } != 0 {
        return None;
    }
    // SAFETY: the successful call initialized `status`.
    let status = unsafe { status.assume_init() };
    Some((status.st_mode & libc::S_IFMT, status.st_dev, status.st_ino))
}

/// Whether `path` exists.
pub(crate) fn exists(dir_fd: c_int, path: *const c_char) -> bool {
    let mut status = MaybeUninit::<libc::stat64>::uninit();
    // SAFETY: the caller provides a valid path, and `status` is large enough for the result.
    unsafe { libc::fstatat64(dir_fd, path, status.as_mut_ptr(), libc::AT_SYMLINK_NOFOLLOW) == 0 }
}

/// The path of an open file or directory.
pub(crate) fn path_of(fd: c_int) -> Option<PathBuf> {
    let link = CString::new(format!("/proc/self/fd/{fd}")).ok()?;
    let mut path = vec![0_u8; libc::PATH_MAX as usize];
    // SAFETY: the buffer has the stated length.
    let length = unsafe { libc::readlink(link.as_ptr(), path.as_mut_ptr().cast(), path.len()) };
    path.truncate(usize::try_from(length).ok()?);
    Some(OsString::from_vec(path).into())
}

/// Resolves a path relative to `dir_fd` to an absolute one without symbolic links. The last component need not exist.
pub(crate) fn absolute(dir_fd: c_int, path: *const c_char) -> Option<PathBuf> {
    // SAFETY: the caller of the libc function passes a NUL-terminated path.
    let path = unsafe { CStr::from_ptr(path) };
    let path = Path::new(std::ffi::OsStr::from_bytes(path.to_bytes()));
    let base = if path.is_absolute() || dir_fd == libc::AT_FDCWD { PathBuf::new() } else { path_of(dir_fd)? };
    let path = base.join(path);
    let parent = match path.parent()? {
        empty if empty.as_os_str().is_empty() => Path::new("."),
        parent => parent,
    };
    let parent = CString::new(parent.as_os_str().as_bytes()).ok()?;
    let mut resolved = vec![0_u8; libc::PATH_MAX as usize];
    // SAFETY: the path is NUL-terminated, and the buffer can hold the longest result.
    if unsafe { libc::realpath(parent.as_ptr(), resolved.as_mut_ptr().cast()) }.is_null() {
        return None;
    }
    let resolved = CStr::from_bytes_until_nul(&resolved).ok()?;
    Some(Path::new(std::ffi::OsStr::from_bytes(resolved.to_bytes())).join(path.file_name()?))
}

/// Prints a message to standard error and aborts the process, whose further changes could not be tracked.
pub(crate) fn abort_with(reason: &CStr) -> ! {
    let message = [b"volatile-layer: ", reason.to_bytes(), b"\n"].concat();
    // SAFETY: the buffer outlives the call.
    unsafe { libc::syscall(libc::SYS_write, libc::STDERR_FILENO, message.as_ptr(), message.len()) };
    std::process::abort()
}
