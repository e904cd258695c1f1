//! AWS as a store and as a target, against the moto emulator.

mod accounts;
mod no_leaks;
mod on_time;
mod secrets_manager;
