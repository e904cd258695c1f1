//! Frozen rules of the feed. They only serve clusters and logs below feature level 6, and must keep their results.

mod instance;
mod interruption;
mod turn;
