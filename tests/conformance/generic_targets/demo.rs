//! The demo service.

use harness::sweep::{SweptCalls, WireProtocol};
use model::resource::credential::Strategy;
use provider_sdk::{Login, NodeSettings};
use secrecy::SecretString;
use tokio::net::TcpListener;

use crate::exam::TestTarget;

#[tokio::test]
async fn demo_service_passes_the_conformance_suite_and_the_sweep() {
    let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
    let port = listener.local_addr().unwrap().port().to_string();
    let admin = Login::new("admin", SecretString::from("administrator"));
    let _service = provider_demo::DemoService::start(listener, &admin).unwrap();
    let subject = TestTarget {
        kind: "demo",
        params: [("host", "127.0.0.1".to_owned()), ("port", port)].into(),
        password: Some("administrator"),
        strategy: Strategy::Overlapping { username: "app".into() },
        role: Some("operators"),
        application: None,
        node: NodeSettings::default(),
        outage: None,
    };
    subject.run_suite().await;
    subject.sweep(&SweptCalls::default(), WireProtocol::Demo).run().await;
}
