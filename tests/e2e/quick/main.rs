//! The end-to-end tests of `cargo xtask test`: real clusters with the demo target, and no other server or tool.

mod break_glass;
mod contributing;
mod readme;
mod revocation;
mod rotation;
