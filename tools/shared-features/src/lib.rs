//! Has no code. Its manifest enables the features of dependencies that only the full build or the tests would enable.
//!
//! Cargo compiles a crate again, with everything that depends on it, whenever its features differ. With this crate the
//! slim build, the full build and the tests have the same features, and so share what they have compiled. A test of
//! `xtask` names the features that are missing here. Features that are meant for tests must not be listed, because this crate
//! is part of the released binary.
