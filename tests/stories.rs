//! The stories: each file under stories/ is one promise of the product, shown with real processes and real
//! servers. Run them with `cargo xtask test`, which finds what they need.
#![expect(clippy::unwrap_used, reason = "in the functions that tests share, as in the tests themselves")]

mod stories {
    mod agent;
    mod break_glass;
    mod clocks;
    mod clocks_together;
    mod contributing;
    mod crash;
    mod dashboard;
    mod daylight_saving;
    mod declared_tasks;
    mod deploy;
    mod diagnose;
    mod disk_faults;
    mod doors;
    mod drain;
    mod envelopes;
    mod external_secrets;
    mod gate;
    mod generated_clients;
    mod harness;
    mod http_api;
    mod issued_values;
    mod jobs;
    mod keys;
    mod leases;
    mod least_privilege;
    mod legacy_keys;
    mod linearizable;
    mod lost_reply;
    mod members;
    mod mixed_versions;
    mod nightly_job;
    mod no_leaks;
    mod notifications;
    mod on_time;
    mod operate;
    mod operate_docs;
    mod outbound;
    mod own_logins;
    mod pipelines;
    mod power_loss;
    mod provider_postgres;
    mod reach;
    mod readme;
    mod released;
    mod remote_workers;
    mod restore;
    mod restore_observes;
    mod revocation;
    mod rolling_restart;
    mod service;
    mod shared_signals;
    mod sign_in;
    mod split;
    mod stage;
    mod store_aws;
    mod target_down;
    mod task_receipts;
    mod templates;
    mod tls;
    mod volatile;
    mod webhooks;
    mod windows;
}
