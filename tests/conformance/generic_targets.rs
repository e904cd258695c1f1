//! The kinds of target that need no server of another project.

mod demo;
mod exec;
mod http;
