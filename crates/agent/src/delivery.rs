//! Tests on request whether the agent can write its files. The cluster does not change a password that cannot be delivered.

use std::{convert::Infallible, time::Duration};

use revolve_client::{
    Client, Error,
    proto::{ReportDeliveryRequest, WatchDeliveryChecksRequest},
};
use tokio::time::{Instant, sleep, sleep_until};

use crate::{
    AgentError, Connector, config::AgentConfig, follow::sanitize_detail, linked_copy::describe_linked_copy,
    pending::backoff, secret_file, state::read_state,
};

/// The pause after a stream that the cluster has ended at once, because it needs no reports.
const IDLE_INTERVAL: Duration = Duration::from_secs(30);

/// Calls `report` with the credentials of each request, until it is dropped.
pub async fn follow_delivery_checks(
    connect: impl Fn() -> Result<Client, AgentError>,
    request: WatchDeliveryChecksRequest,
    report: impl AsyncFn(&Client, String) -> Result<(), Error>,
) -> Infallible {
    let mut failures = 0;
    loop {
        let opened = Instant::now();
        let watch = async {
            let client = connect()?;
            let mut checks = client.watch_delivery_checks(request.clone()).await?;
            failures = 0;
            while let Some(credentials) = checks.next().await? {
                for credential in credentials {
                    report(&client, credential).await?;
                }
            }
            Ok::<(), AgentError>(())
        };
        match watch.await {
            Ok(()) => sleep_until(opened + IDLE_INTERVAL).await,
            Err(error) => {
                // The feed has the same failures and logs them, and a waiting rotation raises a finding.
                tracing::debug!(%error, "failed to answer the requests for trial deliveries");
                failures += 1;
                sleep(backoff(failures).min(IDLE_INTERVAL)).await;
            }
        }
    }
}

/// Files are tried only on request, because an application that watches their directory may reload each time.
pub(crate) async fn report_trial_writes(config: &AgentConfig, connector: &impl Connector) -> Infallible {
    let request = WatchDeliveryChecksRequest {
        instance: config.instance.clone(),
        credentials: config.credentials.iter().map(|credential| credential.name.clone()).collect(),
        identity: String::new(),
    };
    let report = async |client: &Client, credential: String| {
        let files = config.credentials.iter().filter(|it| it.name == credential).flat_map(|it| &it.files);
        let state_file = config.state_dir.join("trial");
        let mut paths = files.map(|file| &file.path).chain([&state_file]);
        let error = paths.find_map(|path| secret_file::check_writable(path).err());
        let problem =
            error.map(|error| error.to_string()).or_else(|| describe_current_copy(config, &credential));
        let problem = problem.map(|problem| sanitize_detail(&problem)).unwrap_or_default();
        let report = ReportDeliveryRequest {
            instance: config.instance.clone(),
            credential,
            problem,
            ..ReportDeliveryRequest::default()
        };
        client.report_delivery(report).await.map(drop)
    };
    follow_delivery_checks(|| connector.connect(), request, report).await
}

/// Describes a file behind a replaced link that holds the installed version, and would not get the next one.
fn describe_current_copy(config: &AgentConfig, credential: &str) -> Option<String> {
    let saved = read_state(&config.state_dir).ok()?.credentials.remove(credential)?;
    describe_linked_copy(&saved.linked_copies, |version| saved.version == Some(version))
}
