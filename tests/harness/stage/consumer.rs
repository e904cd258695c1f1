//! Consumers that follow the event feed.

use std::sync::{Arc, Mutex, PoisonError};

use revolve_client::{Client, Error, ReceiptStage, SubscribeOptions, Subscriber, Update, v1};
use secrecy::SecretString;
use tokio::task::JoinHandle;

use super::{CREDENTIAL, Deployment};

/// A consumer that follows the feed and acknowledges every event as enforced. It stops when dropped.
#[derive(Debug)]
pub struct Consumer {
    received: Arc<Mutex<Vec<v1::Event>>>,
    task: JoinHandle<()>,
}

impl Deployment {
    /// Registers a required consumer of the credential, and returns a client with its token. Nothing is acknowledged yet.
    pub async fn consumer(&self, name: &str) -> Client {
        self.cluster.client(self.consumer_token(name).await)
    }

    /// Registers a required consumer that does not use gRPC, and returns its token.
    pub async fn consumer_token(&self, name: &str) -> SecretString {
        let subscription =
            v1::Subscription { credentials: vec![CREDENTIAL.into()], ..v1::Subscription::default() };
        let consumer = v1::Consumer {
            name: name.into(),
            owner: format!("team-{name}"),
            subscription: Some(subscription),
            required: true,
            ..v1::Consumer::default()
        };
        self.apply(vec![consumer.into()]).await;
        self.cluster.consumer_token(name).await
    }
}

impl Consumer {
    /// Follows the feed from its beginning with the client of a registered consumer.
    pub fn follow(client: &Client) -> Self {
        let received = Arc::new(Mutex::new(Vec::new()));
        let feed = client.subscribe(SubscribeOptions::default());
        let task = tokio::spawn(follow(feed, Arc::clone(&received)));
        Self { received, task }
    }

    /// The events received so far, in order of arrival.
    ///
    /// # Panics
    ///
    /// Panics if the consumer has stopped following the feed.
    pub fn received_events(&self) -> Vec<v1::Event> {
        assert!(!self.task.is_finished(), "the consumer has stopped following the feed");
        self.received.lock().unwrap_or_else(PoisonError::into_inner).clone()
    }
}

impl Drop for Consumer {
    fn drop(&mut self) {
        self.task.abort();
    }
}

async fn follow(mut feed: Subscriber, received: Arc<Mutex<Vec<v1::Event>>>) {
    loop {
        let update = feed.next().await.expect("failed to read the feed");
        if let Update::Event(event) = update {
            acknowledge(&feed, event.revision).await.expect("failed to acknowledge a delivered event");
            received.lock().unwrap_or_else(PoisonError::into_inner).push(event);
        }
    }
}

/// Retries while the outcome is unknown, which is safe because acknowledgements are idempotent.
async fn acknowledge(feed: &Subscriber, revision: u64) -> Result<(), Error> {
    loop {
        match feed.acknowledge(ReceiptStage::Enforced, [revision..=revision]).await {
            Err(error) if error.is_transient() => tokio::task::yield_now().await,
            response => return response.map(drop),
        }
    }
}
