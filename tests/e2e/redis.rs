//! Taking over a Redis login, and a workflow that uses Redis and PostgreSQL together.

mod adopt;
mod nightly_job;
mod restart;
