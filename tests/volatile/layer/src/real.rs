//! The original libc functions that this library intercepts.

use std::ffi::{CStr, c_char, c_int, c_uint, c_void};
use std::sync::OnceLock;

use libc::{iovec, mode_t, off64_t, size_t, ssize_t};

macro_rules! real {
    ($($name:ident($($argument:ident: $type:ty),*) -> $output:ty;)*) => {$(
        /// Calls the libc function of the same name.
        pub(crate) unsafe fn $name($($argument: $type),*) -> $output {
            static ADDRESS: OnceLock<usize> = OnceLock::new();
            let name = concat!(stringify!($name), "\0");
            let address = *ADDRESS.get_or_init(|| next_symbol(name));
            // SAFETY: libc defines the name with this signature.
            let function: unsafe extern "C" fn($($type),*) -> $output = unsafe { std::mem::transmute(address) };
            // SAFETY: the caller of the intercepting function upholds the same contract.
            unsafe { function($($argument),*) }
        }
    )*};
}

real! {
    copy_file_range(from: c_int, from_offset: *mut off64_t, to: c_int, to_offset: *mut off64_t, length: size_t, flags: c_uint) -> ssize_t;
    fallocate64(fd: c_int, mode: c_int, offset: off64_t, length: off64_t) -> c_int;
    fdatasync(fd: c_int) -> c_int;
    fstatvfs64(fd: c_int, stats: *mut libc::statvfs64) -> c_int;
    fsync(fd: c_int) -> c_int;
    ftruncate64(fd: c_int, length: off64_t) -> c_int;
    mkdir(path: *const c_char, mode: mode_t) -> c_int;
    open64(path: *const c_char, flags: c_int, mode: mode_t) -> c_int;
    openat64(folder: c_int, path: *const c_char, flags: c_int, mode: mode_t) -> c_int;
    pwrite64(fd: c_int, data: *const c_void, length: size_t, offset: off64_t) -> ssize_t;
    rename(from: *const c_char, to: *const c_char) -> c_int;
    rmdir(path: *const c_char) -> c_int;
    sendfile64(to: c_int, from: c_int, offset: *mut off64_t, length: size_t) -> ssize_t;
    statvfs64(path: *const c_char, stats: *mut libc::statvfs64) -> c_int;
    unlink(path: *const c_char) -> c_int;
    unlinkat(folder: c_int, path: *const c_char, flags: c_int) -> c_int;
    write(fd: c_int, data: *const c_void, length: size_t) -> ssize_t;
    writev(fd: c_int, parts: *const iovec, count: c_int) -> ssize_t;
}

/// Looks up `name` in the libraries that were loaded after this one.
fn next_symbol(name: &str) -> usize {
    let name = CStr::from_bytes_with_nul(name.as_bytes()).expect("the macro should NUL-terminate the name");
    // SAFETY: the name is NUL-terminated.
    let address = unsafe { libc::dlsym(libc::RTLD_NEXT, name.as_ptr()) };
    if address.is_null() {
        crate::watch::abort_with(c"the C library lacks an intercepted function");
    }
    address as usize
}
