//! Injects the faults that a test has ordered: calls on files in the watched directory fail, stall or run out of space.

use std::ffi::{CString, OsStr, c_char, c_int};
use std::fs::Metadata;
use std::os::unix::ffi::{OsStrExt as _, OsStringExt as _};
use std::os::unix::fs::MetadataExt as _;
use std::path::{Path, PathBuf};
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Mutex, OnceLock, PoisonError};

use libc::off64_t;
use volatile::orders::{Call, Fate, Orders};

use crate::real;
use crate::watch::{abort_with, absolute, path_of, status};

/// How often a stalled call checks whether it may continue.
const POLL_INTERVAL_NS: i64 = 5_000_000;

/// The simulated disk of the watched directory. It exists only if the process was given an orders file.
pub(crate) struct Disk {
    directory: PathBuf,
    orders: CString,
    space: Mutex<FreeSpace>,
    /// Whether the previous matching call was interrupted, in which case its retry succeeds.
    interrupted: AtomicBool,
}

/// The space that remains of the most recent limit.
#[derive(Default)]
struct FreeSpace {
    number: Option<u64>,
    bytes: u64,
}

impl Disk {
    pub(crate) fn get() -> Option<&'static Self> {
        static DISK: OnceLock<Option<Disk>> = OnceLock::new();
        DISK.get_or_init(|| {
            let directory = std::env::var_os(volatile::FOLDER_VARIABLE)?;
            let orders = CString::new(std::env::var_os(volatile::ORDERS_VARIABLE)?.into_vec()).ok()?;
            let space = Mutex::default();
            Some(Self { directory: directory.into(), orders, space, interrupted: AtomicBool::new(false) })
        })
        .as_ref()
    }

    /// Whether `fd` refers to a file or directory on this disk.
    pub(crate) fn contains_fd(&self, fd: c_int) -> bool {
        self.path(fd).is_some()
    }

    /// Blocks while the call is ordered to stall, and returns the error that it must fail with, if any.
    pub(crate) fn injected_error(&self, fd: c_int, call: Call) -> Option<c_int> {
        let path = self.path(fd)?;
        loop {
            match self.orders().fate(call, &path) {
                None => return None,
                Some(Fate::Fails) => return Some(libc::EIO),
                Some(Fate::IsInterrupted) => {
                    let was_interrupted = self.interrupted.fetch_xor(true, Ordering::Relaxed);
                    return (!was_interrupted).then_some(libc::EINTR);
                }
                Some(Fate::Stalls) => {
                    let pause = libc::timespec { tv_sec: 0, tv_nsec: POLL_INTERVAL_NS };
                    // SAFETY: `pause` outlives the call, and the pointer for the remaining time may be null.
                    unsafe { libc::nanosleep(&pause, std::ptr::null_mut()) };
                }
            }
        }
    }

    /// Reserves space for a write at `offset` or at the file position, and returns how many of `length` bytes fit.
    pub(crate) fn reserve_for_write(
        &self,
        fd: c_int,
        offset: Option<off64_t>,
        length: usize,
    ) -> Option<usize> {
        if !self.contains_fd(fd) {
            return Some(length);
        }
        let size = size_of(fd);
        // SAFETY: both calls only query the descriptor.
        let offset = offset.unwrap_or_else(|| unsafe {
            let appends = libc::fcntl(fd, libc::F_GETFL) & libc::O_APPEND != 0;
            if appends { size } else { libc::lseek64(fd, 0, libc::SEEK_CUR) }
        });
        let end = offset.saturating_add_unsigned(length as u64);
        let growth = u64::try_from(end.saturating_sub(occupied_bytes(fd))).unwrap_or(0);
        let shortfall = growth - self.reserve(growth);
        let writable = length.saturating_sub(usize::try_from(shortfall).unwrap_or(usize::MAX));
        (writable > 0 || length == 0).then_some(writable)
    }

    /// Reserves or releases the space for resizing a file to `length`. Returns whether there was enough.
    pub(crate) fn reserve_for_resize(&self, fd: c_int, length: off64_t) -> bool {
        if !self.contains_fd(fd) {
            return true;
        }
        let occupied = occupied_bytes(fd);
        if length < size_of(fd) {
            self.release_space(u64::try_from(occupied - length).unwrap_or(0));
            return true;
        }
        let growth = u64::try_from(length.saturating_sub(occupied)).unwrap_or(0);
        let reserved = self.reserve(growth);
        if reserved < growth {
            self.release_space(reserved);
        }
        reserved == growth
    }

    /// Reserves the space for allocating a file up to `end`. Returns whether there was enough.
    pub(crate) fn reserve_for_allocate(&self, fd: c_int, end: off64_t) -> bool {
        self.reserve_for_resize(fd, end.max(size_of(fd)))
    }

    /// The number of bytes that removing the file at `path` frees.
    pub(crate) fn freed_by(&self, dir_fd: c_int, path: *const c_char) -> u64 {
        let Some(path) = absolute(dir_fd, path).filter(|path| path.starts_with(&self.directory)) else {
            return 0;
        };
        std::fs::symlink_metadata(path)
            .map_or(0, |stat| if stat.is_file() { occupied_size(&stat) } else { 0 })
    }

    pub(crate) fn release_space(&self, bytes: u64) {
        self.free_space().bytes += bytes;
    }

    /// The free space of the simulated file system, if it is limited.
    pub(crate) fn bytes_left(&self) -> Option<u64> {
        let left = self.free_space();
        left.number.map(|_| left.bytes)
    }

    /// Whether a path is on this disk.
    pub(crate) fn contains_path(&self, path: *const c_char) -> bool {
        absolute(libc::AT_FDCWD, path).is_some_and(|path| path.starts_with(&self.directory))
    }

    /// Reserves up to `bytes` of the free space, and returns the amount reserved.
    fn reserve(&self, bytes: u64) -> u64 {
        let mut left = self.free_space();
        if left.number.is_none() {
            return bytes;
        }
        let reserved = bytes.min(left.bytes);
        left.bytes -= reserved;
        reserved
    }

    /// The remaining space under the current orders.
    fn free_space(&self) -> std::sync::MutexGuard<'_, FreeSpace> {
        let mut left = self.space.lock().unwrap_or_else(PoisonError::into_inner);
        match self.orders().room {
            Some(room) if left.number == Some(room.number) => {}
            Some(room) => *left = FreeSpace { number: Some(room.number), bytes: room.bytes },
            None => *left = FreeSpace::default(),
        }
        left
    }

    fn path(&self, fd: c_int) -> Option<String> {
        let (kind, _, _) = status(fd)?;
        if kind != libc::S_IFREG && kind != libc::S_IFDIR {
            return None;
        }
        let path = path_of(fd)?;
        Some(path.strip_prefix(&self.directory).ok()?.to_string_lossy().into_owned())
    }

    fn orders(&self) -> Orders {
        // SAFETY: the path is NUL-terminated.
        let fd = unsafe { real::open64(self.orders.as_ptr(), libc::O_RDONLY | libc::O_CLOEXEC, 0) };
        if fd < 0 {
            return Orders::default();
        }
        let mut text = vec![0_u8; 4_096];
        // SAFETY: the buffer has the stated length, and this function owns the descriptor.
        let length = unsafe {
            let length = libc::read(fd, text.as_mut_ptr().cast(), text.len());
            libc::close(fd);
            length
        };
        text.truncate(usize::try_from(length).unwrap_or(0));
        match Orders::parse(&String::from_utf8_lossy(&text)) {
            Ok(orders) => orders,
            Err(_) => abort_with(c"failed to parse the orders"),
        }
    }
}

pub(crate) fn size_of(fd: c_int) -> off64_t {
    fd_metadata(fd).map_or(0, |stat| off64_t::try_from(stat.len()).unwrap_or(off64_t::MAX))
}

/// The space that a file occupies in bytes, which exceeds its size if space was preallocated.
fn occupied_bytes(fd: c_int) -> off64_t {
    fd_metadata(fd).map_or(0, |stat| off64_t::try_from(occupied_size(&stat)).unwrap_or(off64_t::MAX))
}

fn fd_metadata(fd: c_int) -> Option<Metadata> {
    let path = format!("/proc/self/fd/{fd}");
    std::fs::metadata(Path::new(OsStr::from_bytes(path.as_bytes()))).ok()
}

fn occupied_size(stat: &Metadata) -> u64 {
    // A partly used last block does not count as preallocated.
    let allocated = stat.blocks() * 512;
    if allocated > stat.len().next_multiple_of(stat.blksize()) { allocated } else { stat.len() }
}

pub(crate) fn set_errno(error: c_int) {
    // SAFETY: `errno` is thread-local.
    unsafe { *libc::__errno_location() = error };
}
