//! An `LD_PRELOAD` library that journals a process's changes to one directory. From the journal, the `volatile` package
//! computes what a disk would hold after a power cut. Journaling is invisible to the process, which is aborted if the journal
//! cannot be written. The library can also inject disk faults, so that calls fail, stall or run out of space.
//!
//! Only the functions that Rust's standard library and sled call are intercepted. A missed call is still detected, because the
//! directory is compared with the journal after each cut. `sync_file_range` is passed through without being recorded because it
//! makes nothing durable, neither a file's length nor the data in the drive's cache.

mod disk;
mod real;
mod room;
mod watch;

use std::ffi::{c_char, c_int, c_uint, c_void};
use std::slice;

use libc::{AT_FDCWD, iovec, mode_t, off64_t, size_t, ssize_t};
use volatile::journal::Record;
use volatile::orders::Call;

use disk::{Disk, set_errno};
use watch::{Watch, abort_with, absolute, exists};

/// # Safety
/// As `open(2)`. C declares the mode as a variadic argument, which is passed like a fixed one on the Linux platforms that Rust
/// supports. If it is absent, whatever value is in its place is forwarded without being inspected.
#[unsafe(no_mangle)]
pub unsafe extern "C" fn open64(path: *const c_char, flags: c_int, mode: mode_t) -> c_int {
    // SAFETY: the caller upholds this function's contract.
    record_open(AT_FDCWD, path, flags, || unsafe { real::open64(path, flags, mode) })
}

/// # Safety
/// As `open(2)`; on 64 bits it is the same as `open64`.
#[unsafe(no_mangle)]
#[expect(invalid_runtime_symbol_definitions, reason = "see `open64`")]
pub unsafe extern "C" fn open(path: *const c_char, flags: c_int, mode: mode_t) -> c_int {
    // SAFETY: the caller upholds this function's contract.
    unsafe { open64(path, flags, mode) }
}

/// # Safety
/// As `openat(2)`.
#[unsafe(no_mangle)]
pub unsafe extern "C" fn openat64(dir_fd: c_int, path: *const c_char, flags: c_int, mode: mode_t) -> c_int {
    // SAFETY: the caller upholds this function's contract.
    record_open(dir_fd, path, flags, || unsafe { real::openat64(dir_fd, path, flags, mode) })
}

/// # Safety
/// As `openat(2)`; on 64 bits it is the same as `openat64`.
#[unsafe(no_mangle)]
pub unsafe extern "C" fn openat(dir_fd: c_int, path: *const c_char, flags: c_int, mode: mode_t) -> c_int {
    // SAFETY: the caller upholds this function's contract.
    unsafe { openat64(dir_fd, path, flags, mode) }
}

/// # Safety
/// As `write(2)`.
#[unsafe(no_mangle)]
pub unsafe extern "C" fn write(fd: c_int, data: *const c_void, length: size_t) -> ssize_t {
    let Some(length) = permitted_length(fd, None, length) else { return -1 };
    // SAFETY: the caller upholds this function's contract.
    let write = || unsafe { real::write(fd, data, length) };
    // SAFETY: `count` is at most `length`.
    record_write(fd, None, write, |count| unsafe { slice::from_raw_parts(data.cast(), count) }.to_vec())
}

/// # Safety
/// As `writev(2)`.
#[unsafe(no_mangle)]
pub unsafe extern "C" fn writev(fd: c_int, parts: *const iovec, count: c_int) -> ssize_t {
    if Disk::get().is_some_and(|disk| disk.contains_fd(fd)) {
        // SAFETY: the caller upholds this function's contract.
        let data = unsafe { concat_iovecs(parts, count) };
        // SAFETY: `data` outlives the call.
        return unsafe { write(fd, data.as_ptr().cast(), data.len()) };
    }
    // SAFETY: the caller upholds this function's contract.
    let write = || unsafe { real::writev(fd, parts, count) };
    record_write(fd, None, write, |length| {
        // SAFETY: the caller upholds this function's contract.
        let mut data = unsafe { concat_iovecs(parts, count) };
        data.truncate(length);
        data
    })
}

/// # Safety
/// `parts` must point to `count` entries, each of which is valid for its stated length.
unsafe fn concat_iovecs(parts: *const iovec, count: c_int) -> Vec<u8> {
    let mut data = Vec::new();
    for part in 0..usize::try_from(count).unwrap_or(0) {
        // SAFETY: the caller upholds this function's contract.
        let part = unsafe {
            let part = *parts.add(part);
            slice::from_raw_parts(part.iov_base.cast::<u8>(), part.iov_len)
        };
        data.extend_from_slice(part);
    }
    data
}

/// # Safety
/// As `pwrite(2)`.
#[unsafe(no_mangle)]
pub unsafe extern "C" fn pwrite64(
    fd: c_int,
    data: *const c_void,
    length: size_t,
    offset: off64_t,
) -> ssize_t {
    let Some(length) = permitted_length(fd, Some(offset), length) else { return -1 };
    // SAFETY: the caller upholds this function's contract.
    let write = || unsafe { real::pwrite64(fd, data, length, offset) };
    record_write(fd, Some(offset), write, |count| {
        // SAFETY: `count` is at most `length`.
        unsafe { slice::from_raw_parts(data.cast(), count) }.to_vec()
    })
}

/// # Safety
/// As `copy_file_range(2)`. A copy into the watched directory fails as it would on a kernel without this call, so that the
/// caller falls back to reads and writes, which are recorded.
#[unsafe(no_mangle)]
pub unsafe extern "C" fn copy_file_range(
    from: c_int,
    from_offset: *mut off64_t,
    to: c_int,
    to_offset: *mut off64_t,
    length: size_t,
    flags: c_uint,
) -> ssize_t {
    // SAFETY: the caller upholds this function's contract.
    let copy = || unsafe { real::copy_file_range(from, from_offset, to, to_offset, length, flags) };
    copy_unless_watched(to, copy)
}

/// # Safety
/// As `sendfile(2)`. It fails in the same cases as `copy_file_range`.
#[unsafe(no_mangle)]
pub unsafe extern "C" fn sendfile64(to: c_int, from: c_int, offset: *mut off64_t, length: size_t) -> ssize_t {
    // SAFETY: the caller upholds this function's contract.
    copy_unless_watched(to, || unsafe { real::sendfile64(to, from, offset, length) })
}

/// # Safety
/// As `ftruncate(2)`.
#[unsafe(no_mangle)]
pub unsafe extern "C" fn ftruncate64(fd: c_int, length: off64_t) -> c_int {
    if !Disk::get().is_none_or(|disk| disk.reserve_for_resize(fd, length)) {
        set_errno(libc::ENOSPC);
        return -1;
    }
    // SAFETY: the caller upholds this function's contract.
    let resize = || unsafe { real::ftruncate64(fd, length) };
    let Some((watch, inode)) = watched(fd) else { return resize() };
    let mut journal = watch.journal();
    let result = resize();
    if result == 0 {
        journal.append(&Record::Resize { inode, length: length.unsigned_abs() });
    }
    result
}

/// # Safety
/// As `fsync(2)`.
#[unsafe(no_mangle)]
pub unsafe extern "C" fn fsync(fd: c_int) -> c_int {
    // SAFETY: the caller upholds this function's contract.
    record_sync(fd, || unsafe { real::fsync(fd) })
}

/// # Safety
/// As `fdatasync(2)`. It also makes the file's length durable, because that is needed to read the data back.
#[unsafe(no_mangle)]
pub unsafe extern "C" fn fdatasync(fd: c_int) -> c_int {
    // SAFETY: the caller upholds this function's contract.
    record_sync(fd, || unsafe { real::fdatasync(fd) })
}

/// # Safety
/// As `rename(2)`.
#[unsafe(no_mangle)]
pub unsafe extern "C" fn rename(from: *const c_char, to: *const c_char) -> c_int {
    // SAFETY: the caller upholds this function's contract.
    let rename = || with_space_released(AT_FDCWD, to, || unsafe { real::rename(from, to) });
    let Some(watch) = Watch::get() else { return rename() };
    let mut journal = watch.journal();
    let paths = absolute(AT_FDCWD, from).zip(absolute(AT_FDCWD, to));
    let result = rename();
    if let (0, Some((from, to))) = (result, paths) {
        match (watch.contains_path(&from), watch.contains_path(&to)) {
            (true, true) => journal.append(&Record::Rename { from: &from, to: &to }),
            (false, false) => {}
            (true, false) | (false, true) => abort_with(c"a rename into or out of the watched directory"),
        }
    }
    result
}

/// # Safety
/// As `mkdir(2)`.
#[unsafe(no_mangle)]
pub unsafe extern "C" fn mkdir(path: *const c_char, mode: mode_t) -> c_int {
    // SAFETY: the caller upholds this function's contract.
    let create = || unsafe { real::mkdir(path, mode) };
    record_name_change(AT_FDCWD, path, create, |path| Record::MakeFolder { path })
}

/// # Safety
/// As `rmdir(2)`.
#[unsafe(no_mangle)]
pub unsafe extern "C" fn rmdir(path: *const c_char) -> c_int {
    // SAFETY: the caller upholds this function's contract.
    let remove = || unsafe { real::rmdir(path) };
    record_name_change(AT_FDCWD, path, remove, |path| Record::Unlink { path })
}

/// # Safety
/// As `unlink(2)`.
#[unsafe(no_mangle)]
pub unsafe extern "C" fn unlink(path: *const c_char) -> c_int {
    // SAFETY: the caller upholds this function's contract.
    let remove = || with_space_released(AT_FDCWD, path, || unsafe { real::unlink(path) });
    record_name_change(AT_FDCWD, path, remove, |path| Record::Unlink { path })
}

/// # Safety
/// As `unlinkat(2)`.
#[unsafe(no_mangle)]
pub unsafe extern "C" fn unlinkat(dir_fd: c_int, path: *const c_char, flags: c_int) -> c_int {
    // SAFETY: the caller upholds this function's contract.
    let remove = || with_space_released(dir_fd, path, || unsafe { real::unlinkat(dir_fd, path, flags) });
    record_name_change(dir_fd, path, remove, |path| Record::Unlink { path })
}

fn watched(fd: c_int) -> Option<(&'static Watch, u64)> {
    let watch = Watch::get()?;
    watch.inode(fd).map(|inode| (watch, inode))
}

fn copy_unless_watched(fd: c_int, copy: impl FnOnce() -> ssize_t) -> ssize_t {
    if watched(fd).is_none() && !Disk::get().is_some_and(|disk| disk.contains_fd(fd)) {
        return copy();
    }
    set_errno(libc::ENOSYS);
    -1
}

/// How many of `length` bytes may be written. Returns `None` and sets `errno` if the call must fail.
fn permitted_length(fd: c_int, offset: Option<off64_t>, length: size_t) -> Option<size_t> {
    let Some(disk) = Disk::get() else { return Some(length) };
    if let Some(error) = disk.injected_error(fd, Call::Write) {
        set_errno(error);
        return None;
    }
    let permitted = disk.reserve_for_write(fd, offset, length);
    if permitted.is_none() {
        set_errno(libc::ENOSPC);
    }
    permitted
}

/// Runs `change`, which removes the file at `path`, and releases the file's space if it succeeds.
fn with_space_released(dir_fd: c_int, path: *const c_char, change: impl FnOnce() -> c_int) -> c_int {
    let Some(disk) = Disk::get() else { return change() };
    let freed = disk.freed_by(dir_fd, path);
    let result = change();
    if result == 0 {
        disk.release_space(freed);
    }
    result
}

fn record_open(dir_fd: c_int, path: *const c_char, flags: c_int, open: impl FnOnce() -> c_int) -> c_int {
    let truncates = flags & libc::O_TRUNC != 0;
    let freed = match Disk::get() {
        Some(disk) if truncates => disk.freed_by(dir_fd, path),
        Some(_) | None => 0,
    };
    let open = || {
        let fd = open();
        if let (0.., Some(disk), 1..) = (fd, Disk::get(), freed) {
            disk.release_space(freed);
        }
        fd
    };
    let Some(watch) = Watch::get() else { return open() };
    let mut journal = watch.journal();
    let new = flags & libc::O_CREAT != 0 && !exists(dir_fd, path);
    let fd = open();
    if fd >= 0 {
        journal.record_open(watch, fd, new, flags & libc::O_TRUNC != 0);
    }
    fd
}

/// Performs a write and records it at `offset`, or else at the file position.
fn record_write(
    fd: c_int,
    offset: Option<off64_t>,
    write: impl FnOnce() -> ssize_t,
    data: impl FnOnce(usize) -> Vec<u8>,
) -> ssize_t {
    let Some((watch, inode)) = watched(fd) else { return write() };
    let mut journal = watch.journal();
    let count = write();
    if let Ok(length @ 1..) = usize::try_from(count) {
        // SAFETY: this only queries the position. After an append, the position is the end of the appended data.
        let offset =
            offset.unwrap_or_else(|| unsafe { libc::lseek64(fd, 0, libc::SEEK_CUR) } - count as off64_t);
        journal.append(&Record::Write { inode, offset: offset.unsigned_abs(), data: &data(length) });
    }
    count
}

/// Performs a sync and records it once it has returned. Concurrent writes by other threads may or may not be covered, so they
/// count as not covered.
fn record_sync(fd: c_int, sync: impl FnOnce() -> c_int) -> c_int {
    if let Some(error) = Disk::get().and_then(|disk| disk.injected_error(fd, Call::Sync)) {
        set_errno(error);
        return -1;
    }
    let Some((watch, inode)) = watched(fd) else { return sync() };
    let covered = watch.journal().records();
    let result = sync();
    if result == 0 {
        watch.journal().append(&Record::Sync { inode, covered });
    }
    result
}

fn record_name_change(
    dir_fd: c_int,
    path: *const c_char,
    change: impl FnOnce() -> c_int,
    record: impl FnOnce(&std::path::Path) -> Record<'_>,
) -> c_int {
    let Some(watch) = Watch::get() else { return change() };
    let mut journal = watch.journal();
    let path = absolute(dir_fd, path).filter(|path| watch.contains_path(path));
    let result = change();
    if let (0, Some(path)) = (result, path) {
        journal.append(&record(&path));
    }
    result
}
