//! The spans of a call nest from the request to the commit, name the actor and the object, and contain no secret.
#![expect(clippy::unwrap_used, reason = "in the functions that tests share, as in the tests themselves")]

mod common;

use std::{
    collections::BTreeMap,
    fmt::{Debug, Write as _},
    sync::{Arc, Mutex},
    time::Duration,
};

use api::v1::{self, admin_service_client::AdminServiceClient};
use common::start_node;
use server::init::ADMIN_TOKEN_FILE;
use tonic::{Request, transport::Channel};
use tonic_types::StatusExt as _;
use tracing::{
    Subscriber,
    field::{Field, Visit},
    span::{Attributes, Id, Record},
};
use tracing_subscriber::{
    Layer, filter::Targets, layer::Context, layer::SubscriberExt as _, registry::LookupSpan,
};

const CANARY: &str = "the-canary-of-the-administrator";
const TIMEOUT: Duration = Duration::from_secs(60);

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn the_spans_of_a_call_nest_down_to_the_commit_and_contain_no_secret() {
    let recorder = SpanRecorder::default();
    let layer = recorder
        .clone()
        .with_filter(Targets::new().with_target(cluster::trace::TARGET, tracing::Level::DEBUG));
    tracing::subscriber::set_global_default(tracing_subscriber::registry().with(layer)).unwrap();
    let dir = tempfile::tempdir().unwrap();
    let (address, server) = start_node(dir.path()).await;
    let token = std::fs::read_to_string(dir.path().join(ADMIN_TOKEN_FILE)).unwrap().trim().to_owned();
    let mut admin =
        AdminServiceClient::new(Channel::from_shared(format!("http://{address}")).unwrap().connect_lazy());
    let request = |token: &str, id: &'static str| {
        let resource = v1::Resource::from(target());
        let mut request = Request::new(v1::ApplyRequest { resources: vec![resource], ..Default::default() });
        request.metadata_mut().insert("authorization", format!("Bearer {token}").parse().unwrap());
        request.metadata_mut().insert("x-request-id", id.parse().unwrap());
        request
    };

    let deadline = tokio::time::Instant::now() + TIMEOUT;
    let response = loop {
        match admin.apply(request(&token, "job-17")).await {
            // An entry belongs to the first proposal in it, and the node has some of its own when it starts.
            Ok(response) => match find_missing_stage(&recorder.all()) {
                Some(missing) => assert!(tokio::time::Instant::now() < deadline, "{missing}"),
                None => break response,
            },
            Err(status) => {
                assert!(tokio::time::Instant::now() < deadline, "{status:?}");
                assert_ne!(status.code(), tonic::Code::InvalidArgument, "{status:?}");
                tokio::task::yield_now().await;
            }
        }
    };
    assert_eq!(response.metadata().get("x-request-id").unwrap(), "job-17");
    let error = admin.apply(request("rvlt_nobody.AAAA", "job-18")).await.unwrap_err();
    let info = error.get_details_error_info().unwrap();
    assert_eq!(info.metadata["request_id"], "job-18");

    let spans = recorder.all();
    let call = spans
        .values()
        .find(|span| span.fields.contains("request_id=job-17") && span.fields.contains("object="));
    let fields = &call.unwrap_or_else(|| panic!("{spans:?}")).fields;
    for part in ["method=/revolve.v1.AdminService/Apply", "actor=admin", "object=target/orders", "trace_id="]
    {
        assert!(fields.contains(part), "{fields}");
    }
    let everything = format!("{spans:?}");
    let secret = token.rsplit('.').next().unwrap();
    assert!(!everything.contains(CANARY) && !everything.contains(secret), "{everything}");
    server.stop().await;
}

/// Returns the first stage of an entry that has no span under a call, with the span paths that it does have.
fn find_missing_stage(spans: &BTreeMap<u64, OpenSpan>) -> Option<String> {
    ["append", "commit", "apply"].into_iter().find_map(|stage| {
        let expected = format!("call > propose > entry > {stage}");
        let paths = spans.values().filter(|span| span.name == stage).map(|leaf| path_of(spans, leaf));
        let paths: Vec<String> = paths.collect();
        (!paths.contains(&expected)).then(|| format!("{stage}: {paths:?}"))
    })
}

fn target() -> v1::Target {
    v1::Target {
        name: "orders".into(),
        provider: "demo".into(),
        params: [("host".into(), "127.0.0.1".into()), ("port".into(), "1".into())].into(),
        admin_password: CANARY.into(),
        ..v1::Target::default()
    }
}

#[derive(Clone, Debug, Default)]
struct OpenSpan {
    name: &'static str,
    parent: Option<u64>,
    fields: String,
}

/// Records every span under a sequence number, because span ids are reused.
#[derive(Clone, Default)]
struct SpanRecorder(Arc<Mutex<BTreeMap<u64, OpenSpan>>>);

impl SpanRecorder {
    fn all(&self) -> BTreeMap<u64, OpenSpan> {
        self.0.lock().unwrap().clone()
    }
}

struct SpanNumber(u64);

impl<S: Subscriber + for<'a> LookupSpan<'a>> Layer<S> for SpanRecorder {
    fn on_new_span(&self, attributes: &Attributes<'_>, id: &Id, context: Context<'_, S>) {
        let span = context.span(id).unwrap();
        let parent = span.parent().and_then(|parent| Some(parent.extensions().get::<SpanNumber>()?.0));
        let mut opened = OpenSpan { name: attributes.metadata().name(), parent, fields: String::new() };
        attributes.record(&mut Fields(&mut opened.fields));
        let mut all = self.0.lock().unwrap();
        let number = all.len() as u64;
        span.extensions_mut().insert(SpanNumber(number));
        all.insert(number, opened);
    }

    fn on_record(&self, id: &Id, values: &Record<'_>, context: Context<'_, S>) {
        let span = context.span(id).unwrap();
        let number = span.extensions().get::<SpanNumber>().map(|number| number.0);
        let mut all = self.0.lock().unwrap();
        if let Some(opened) = number.and_then(|number| all.get_mut(&number)) {
            values.record(&mut Fields(&mut opened.fields));
        }
    }
}

struct Fields<'a>(&'a mut String);

impl Visit for Fields<'_> {
    fn record_str(&mut self, field: &Field, value: &str) {
        write!(self.0, " {}={value}", field.name()).unwrap();
    }

    fn record_debug(&mut self, field: &Field, value: &dyn Debug) {
        write!(self.0, " {}={value:?}", field.name()).unwrap();
    }
}

fn path_of(spans: &BTreeMap<u64, OpenSpan>, leaf: &OpenSpan) -> String {
    match leaf.parent.and_then(|parent| spans.get(&parent)) {
        Some(parent) => format!("{} > {}", path_of(spans, parent), leaf.name),
        None => leaf.name.to_owned(),
    }
}
