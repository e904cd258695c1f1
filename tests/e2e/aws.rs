//! AWS Secrets Manager as a store, against the moto emulator.

mod no_leaks;
mod on_time;
mod secrets_manager;
