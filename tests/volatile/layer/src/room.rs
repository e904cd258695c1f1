//! Intercepts the calls that query free space or allocate it.

use std::ffi::{c_char, c_int};

use libc::off64_t;
use volatile::journal::Record;
use volatile::orders::Call;

use crate::disk::{Disk, set_errno, size_of};
use crate::watch::abort_with;
use crate::{real, watched};

/// # Safety
/// As `fallocate(2)`.
#[unsafe(no_mangle)]
pub unsafe extern "C" fn fallocate64(fd: c_int, mode: c_int, offset: off64_t, length: off64_t) -> c_int {
    if let Some(error) = Disk::get().and_then(|disk| disk.injected_error(fd, Call::Allocate)) {
        set_errno(error);
        return -1;
    }
    let end = offset.saturating_add(length);
    let is_supported = matches!(mode, 0 | libc::FALLOC_FL_KEEP_SIZE);
    if is_supported && !Disk::get().is_none_or(|disk| disk.reserve_for_allocate(fd, end)) {
        set_errno(libc::ENOSPC);
        return -1;
    }
    // SAFETY: the caller upholds this function's contract.
    let allocate = || unsafe { real::fallocate64(fd, mode, offset, length) };
    let Some((watch, inode)) = watched(fd) else { return allocate() };
    if !is_supported {
        abort_with(c"unsupported fallocate mode");
    }
    let mut journal = watch.journal();
    let result = allocate();
    if result == 0 && mode == 0 {
        journal.append(&Record::Resize { inode, length: size_of(fd).unsigned_abs() });
    }
    result
}

/// # Safety
/// As `fallocate(2)`; on 64 bits it is the same as `fallocate64`.
#[unsafe(no_mangle)]
pub unsafe extern "C" fn fallocate(fd: c_int, mode: c_int, offset: off64_t, length: off64_t) -> c_int {
    // SAFETY: the caller upholds this function's contract.
    unsafe { fallocate64(fd, mode, offset, length) }
}

/// # Safety
/// As `statvfs(3)`.
#[unsafe(no_mangle)]
pub unsafe extern "C" fn statvfs64(path: *const c_char, stats: *mut libc::statvfs64) -> c_int {
    // SAFETY: the caller upholds this function's contract.
    let result = unsafe { real::statvfs64(path, stats) };
    if let Some(disk) = Disk::get().filter(|disk| result == 0 && disk.contains_path(path)) {
        // SAFETY: the successful call initialized `stats`.
        apply_space_limit(disk, unsafe { &mut *stats });
    }
    result
}

/// # Safety
/// As `statvfs(3)`; on 64 bits it is the same as `statvfs64`.
#[unsafe(no_mangle)]
pub unsafe extern "C" fn statvfs(path: *const c_char, stats: *mut libc::statvfs64) -> c_int {
    // SAFETY: the caller upholds this function's contract.
    unsafe { self::statvfs64(path, stats) }
}

/// # Safety
/// As `fstatvfs(3)`.
#[unsafe(no_mangle)]
pub unsafe extern "C" fn fstatvfs64(fd: c_int, stats: *mut libc::statvfs64) -> c_int {
    // SAFETY: the caller upholds this function's contract.
    let result = unsafe { real::fstatvfs64(fd, stats) };
    if let Some(disk) = Disk::get().filter(|disk| result == 0 && disk.contains_fd(fd)) {
        // SAFETY: the successful call initialized `stats`.
        apply_space_limit(disk, unsafe { &mut *stats });
    }
    result
}

/// # Safety
/// As `fstatvfs(3)`; on 64 bits it is the same as `fstatvfs64`.
#[unsafe(no_mangle)]
pub unsafe extern "C" fn fstatvfs(fd: c_int, stats: *mut libc::statvfs64) -> c_int {
    // SAFETY: the caller upholds this function's contract.
    unsafe { fstatvfs64(fd, stats) }
}

fn apply_space_limit(disk: &Disk, stats: &mut libc::statvfs64) {
    if let Some(left) = disk.bytes_left() {
        let blocks = left / stats.f_frsize.max(1);
        stats.f_bavail = blocks;
        stats.f_bfree = blocks;
    }
}
