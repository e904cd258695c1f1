//! Steady HTTP traffic to a Service of the test application.

use std::collections::BTreeMap;
use std::process::Stdio;

use tempfile::NamedTempFile;

use super::{KubeCluster, script_path};
use crate::surroundings;

/// Sends one request at a time and at most ten a second, each on a new connection and without retries, until it is stopped
/// or dropped.
pub struct Traffic {
    client: tokio::process::Child,
    results: NamedTempFile,
}

/// The results of the requests so far.
#[derive(Clone, Debug, Default)]
pub struct TrafficReport {
    pub successes: usize,
    /// The number of successes for each database user.
    pub users: BTreeMap<String, usize>,
    /// The database user of the latest success.
    pub last_user: Option<String>,
    /// The time and the error of each failed request.
    pub failures: Vec<String>,
}

impl Traffic {
    /// Starts requesting `/` from port 80 of a Service, which must have a ready pod.
    #[must_use]
    pub fn start(cluster: &KubeCluster, namespace: &str, service: &str) -> Self {
        let results = NamedTempFile::new_in(cluster.directory()).expect("the directory is writable");
        let output = || results.as_file().try_clone().expect("the file can be shared");
        let mut command = tokio::process::Command::from(cluster.command(surroundings::python()));
        command.arg(script_path("traffic.py")).arg(format!("{service}.{namespace}.svc.cluster.local"));
        command.stdin(Stdio::piped()).stdout(output()).stderr(output());
        Self { client: command.spawn().expect("the client can be started"), results }
    }

    #[must_use]
    pub fn report(&self) -> TrafficReport {
        let results = std::fs::read_to_string(&self.results).expect("the cluster is running");
        let mut report = TrafficReport::default();
        for line in results.split_inclusive('\n').filter_map(|line| line.strip_suffix('\n')) {
            if let Some(user) = line.strip_prefix("ok ") {
                report.successes += 1;
                *report.users.entry(user.to_owned()).or_default() += 1;
                report.last_user = Some(user.to_owned());
            } else {
                report.failures.push(line.to_owned());
            }
        }
        report
    }

    /// Waits for the request in progress, and returns the final report.
    pub async fn stop(mut self) -> TrafficReport {
        drop(self.client.stdin.take());
        let status = self.client.wait().await.expect("the client can be waited for");
        assert!(status.success(), "the traffic client failed with {status}: {:#?}", self.report());
        self.report()
    }
}
