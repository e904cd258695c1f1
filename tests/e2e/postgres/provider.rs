//! Tests the PostgreSQL provider against a real server: what each step does to roles, sessions and logins, and how it handles a
//! lost reply, a missing privilege, and a server that does not check passwords.

mod admin;
mod failover;
mod faults;
mod login_tests;
mod places;
mod retirement;
mod rotation;
mod second_user;
mod shared_tests;
mod stage;
mod store_proxy;
mod temporary_users;
mod tls;
mod versions;
