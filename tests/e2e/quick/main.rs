//! The end-to-end tests of `cargo xtask test`: real clusters with the demo target, and no other server or tool.

mod break_glass;
mod contributing;
mod exec;
mod readme;
mod revocation;
mod rotation;
