//! A workflow that uses Redis and PostgreSQL together.

mod nightly_job;
