//! Every kind of target and store, held against the real server: one examination for all of them, and what else is particular to each.
//! Run them with `cargo xtask test -- --test kinds`.
#![expect(clippy::print_stdout, reason = "each finding is shown when a check fails")]
#![expect(clippy::unwrap_used, reason = "in the functions that tests share, as in the tests themselves")]

mod kinds {
    mod all_data;
    mod aws_iam;
    mod demo;
    mod exam;
    mod exec;
    mod http;
    mod ldap;
    mod mysql;
    mod mysql_itself;
    mod mysql_topologies;
    mod postgres;
    mod rabbitmq;
    mod redis;
    mod redis_servers;
    mod stores;
    mod topologies;
}
