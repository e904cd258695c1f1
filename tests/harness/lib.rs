//! Real servers and processes for the end-to-end tests. Each has its own port and temporary directory, and is stopped by
//! process id when it is dropped. A test whose server is missing fails instead of being skipped, and tests wait for a
//! state with [`eventually()`] instead of sleeping.

mod answer;
pub mod bad_disk;
pub mod break_in;
pub mod canary;
pub mod certificates;
pub mod chaos;
pub mod cluster;
pub mod console;
pub mod dev;
pub mod ds389;
mod eventually;
pub mod false_clock;
pub mod gate;
pub mod hold;
pub mod hook;
pub mod http;
pub mod kube_cluster;
pub mod kubernetes;
pub mod linear;
pub mod machines;
pub mod mail;
pub mod moto;
pub mod mysql;
pub mod nemesis;
pub mod network;
pub mod openbao;
pub mod pgbouncer;
pub mod port;
pub mod postgres;
pub mod power;
pub mod private_network;
pub mod process;
pub mod proxy;
pub mod rabbitmq;
pub mod receiver;
pub mod recorder;
pub mod redis;
pub mod samba;
pub mod siem;
pub mod slapd;
#[allow(clippy::unwrap_used, reason = "a failure here is a failure of the test")]
pub mod stage;
pub mod surroundings;
#[allow(clippy::unwrap_used, reason = "a failure here is a failure of the test")]
pub mod sweep;
pub mod tinyproxy;
pub mod tls_front;

pub use answer::{refusal_code, retry_expecting_success, retry_until_response};
pub use cluster::{Cluster, Setup};
pub use ds389::DirectoryServer;
pub use eventually::{CheckResult, eventually, sample_until};
pub use hook::Hook;
pub use kubernetes::Kubernetes;
pub use machines::Machines;
pub use mail::MailServer;
pub use moto::Moto;
pub use mysql::MySql;
pub use openbao::Openbao;
pub use pgbouncer::PgBouncer;
pub use postgres::Postgres;
pub use process::Child;
pub use proxy::Proxy;
pub use rabbitmq::RabbitMq;
pub use receiver::Receiver;
pub use redis::Redis;
pub use samba::Samba;
pub use slapd::Slapd;
