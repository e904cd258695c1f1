//! Writers that keep running whatever happens to the nodes, and record which writes were acknowledged.

use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, Mutex};
use std::time::Duration;

use harness::eventually;
use revolve_client::{Client, v1};
use tokio::task::JoinHandle;
use tokio::time::MissedTickBehavior;

use super::WITHIN;

/// Every write is read back from every node, so unlimited writers would make the test several times as expensive.
const WRITE_INTERVAL: Duration = Duration::from_millis(100);

/// A set of running writers.
pub struct Writers {
    tasks: Vec<JoinHandle<()>>,
    shared: Arc<Shared>,
}

#[derive(Default)]
struct Shared {
    stopping: AtomicBool,
    written: Mutex<Vec<String>>,
}

impl Writers {
    /// Starts one writer for each client.
    pub fn start(clients: &[Client]) -> Self {
        let shared = Arc::new(Shared::default());
        let write = |(number, client): (usize, &Client)| {
            tokio::spawn(write(number, client.clone(), Arc::clone(&shared)))
        };
        Self { tasks: clients.iter().enumerate().map(write).collect(), shared }
    }

    /// Waits until `more` additional writes have been acknowledged.
    pub async fn wait_for_writes(&self, more: usize) {
        let initial = self.count();
        eventually(format!("{more} more writes"), WITHIN, async || {
            let count = self.count() - initial;
            if count >= more { Ok(()) } else { Err(count) }
        })
        .await;
    }

    /// Stops the writers, and returns the names of the acknowledged identities.
    pub async fn stop(self) -> Vec<String> {
        self.shared.stopping.store(true, Ordering::Relaxed);
        for task in self.tasks {
            task.await.unwrap();
        }
        self.shared.written.lock().unwrap().clone()
    }

    fn count(&self) -> usize {
        self.shared.written.lock().unwrap().len()
    }
}

async fn write(writer: usize, client: Client, shared: Arc<Shared>) {
    let mut number = 0_u64;
    let mut pace = tokio::time::interval(WRITE_INTERVAL);
    pace.set_missed_tick_behavior(MissedTickBehavior::Delay);
    while !shared.stopping.load(Ordering::Relaxed) {
        pace.tick().await;
        number += 1;
        let name = format!("w{writer}-{number}");
        let request = v1::ApplyRequest { resources: vec![identity(&name)], ..Default::default() };
        // A write that was not acknowledged may or may not have been applied.
        if client.apply(request).await.is_ok() {
            shared.written.lock().unwrap().push(name);
        }
    }
}

fn identity(name: &str) -> v1::Resource {
    let identity = v1::Identity {
        name: name.to_owned(),
        owner: "team-members".into(),
        purpose: "to be there at the end".into(),
        workload: "writers".into(),
        environment: "test".into(),
        review_by_ms: 4_102_444_800_000,
        ..Default::default()
    };
    v1::Resource { kind: Some(v1::resource::Kind::Identity(identity)) }
}
