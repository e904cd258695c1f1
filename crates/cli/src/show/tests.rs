//! Compares every view, with all fields set and with none, against a golden file. `TRYCMD=overwrite` regenerates it.

use std::{fmt::Write as _, path::Path};

use api::v1;
use document::{
    AuditChain, AuditRecord, Certificate, Change, Cluster, Finding, Fire, Grant, Hex, IssuedCertificate,
    IssuedToken, JoinToken, Keys, Lease, LedgerHead, Login, NotificationTest, Obstacle, PolicySimulation,
    Receipt, Resource, Revocation, RevocationResult, RevocationStatus, Rotation, Status, Task, Timestamp,
    Token,
};
use model::{ledger, time::Time};
use prost::Message;
use serde::Serialize;
use server::{backup::BackupInfo, restore::RestoreReport};

use super::{backup, change, event, key, revocation};
use crate::output::{Output, OutputFormat, TableRow, TextView, to_yaml};

/// 2026-09-21T14:13:20Z.
const NOW: u64 = 1_790_000_000_000;
const HOUR: u64 = 3_600_000;

/// Builds a message with every field set. Its fields are found by trial, because decoding drops unknown ones.
fn populated<M: Message + Default>() -> M {
    let is_retained =
        |bytes: &[u8]| M::decode(bytes).is_ok_and(|message| message.encoded_len() == bytes.len());
    M::decode(&*fields(&is_retained)).unwrap()
}

/// Encodes one value for each field number that `is_retained` accepts.
fn fields(is_retained: &dyn Fn(&[u8]) -> bool) -> Vec<u8> {
    let mut bytes = Vec::new();
    for tag in 1..=40 {
        let with = |field: &[u8]| [bytes.as_slice(), field].concat();
        let number = |value| [varint(tag << 3), varint(value)].concat();
        let nested =
            |value: &[u8]| [varint(tag << 3 | 2), varint(value.len() as u64), value.to_vec()].concat();
        let plain = [number(NOW - tag * HOUR), number(tag), nested(format!("text-{tag}").as_bytes())];
        let field = plain.into_iter().find(|field| is_retained(&with(field)));
        let field = field.or_else(|| {
            let is_message = is_retained(&with(&nested(&[])));
            is_message.then(|| nested(&fields(&|value| is_retained(&with(&nested(value))))))
        });
        bytes.extend(field.unwrap_or_default());
    }
    bytes
}

fn varint(mut value: u64) -> Vec<u8> {
    let mut bytes = Vec::new();
    while value > 0x7f {
        bytes.push(value.to_le_bytes()[0] | 0x80);
        value >>= 7;
    }
    bytes.push(value.to_le_bytes()[0]);
    bytes
}

/// Collects the rendered views for comparison with the golden file.
struct GoldenText {
    text: String,
    output: Output,
}

impl GoldenText {
    fn add_json(&mut self, title: &str, value: &impl Serialize) {
        let json = serde_json::to_string_pretty(value).unwrap();
        writeln!(self.text, "==== {title}\n{json}").unwrap();
    }

    fn add_text(&mut self, title: &str, value: &impl Serialize, text: &str) {
        self.add_json(title, value);
        writeln!(self.text, "---\n{text}").unwrap();
    }

    fn add_view(&mut self, title: &str, value: &impl TextView) {
        let text = value.render_text(&self.output);
        self.add_text(title, value, &text);
    }

    fn add_row<T: TableRow>(&mut self, title: &str, value: &T) {
        let table = self.output.render_table(std::slice::from_ref(value));
        let named = format!("{table}{}", value.name());
        self.add_text(title, value, &named);
    }
}

/// Adds each view twice: with all fields set, and with none.
macro_rules! add_full_and_empty {
    ($rendered:ident.$add:ident $($view:ident($message:ident))*) => {$(
        $rendered.$add(stringify!($view), &$view::from(&populated::<v1::$message>()));
        $rendered.$add(concat!(stringify!($view), ", empty"), &$view::from(&v1::$message::default()));
    )*};
}

macro_rules! resources {
    ($rendered:ident $($kind:ident)*) => {$(
        let resource = Resource::of(&populated::<v1::$kind>().into()).unwrap();
        $rendered.add_row(stringify!($kind), &resource);
        writeln!($rendered.text, "---\n{}", to_yaml(&resource).unwrap()).unwrap();
        $rendered.add_row(concat!(stringify!($kind), ", empty"), &Resource::of(&v1::$kind::default().into()).unwrap());
    )*};
}

#[test]
fn every_view_matches_the_golden_file() {
    let output = Output::new(OutputFormat::Wide, Time(NOW)).without_terminal();
    let mut rendered = GoldenText { text: String::new(), output };
    resources!(rendered Identity Target Store Credential Schedule Consumer Notification LeaseTemplate Policy SignIn Freeze);
    add_full_and_empty!(rendered.add_row Rotation(Rotation) Revocation(Revocation) Receipt(ReceiptStanding)
        Grant(Grant) Token(Token) JoinToken(JoinToken) Certificate(Certificate)
        AuditRecord(AuditRecord) Fire(FireTime) Lease(Lease) Task(Task) Finding(Finding));
    for message in [populated(), v1::GetRevocationResponse::default()] {
        let status = RevocationStatus::from(&message);
        let (acknowledgements, unproven) =
            (revocation::summarize_acknowledgements(&status), revocation::summarize_unproven(&status));
        let lines = format!("{}\n{acknowledgements}\n{unproven}", status.render_text(&rendered.output));
        rendered.add_text("RevocationStatus", &status, &lines);
    }
    add_full_and_empty!(rendered.add_view Cluster(GetClusterResponse) Status(GetStatusResponse));
    add_changes(&mut rendered);
    add_keys(&mut rendered);
    add_full_and_empty!(rendered.add_view AuditChain(VerifyAuditResponse) Obstacle(Obstacle) NotificationTest(TestNotificationResponse)
        PolicySimulation(SimulatePoliciesResponse));
    add_feed(&mut rendered);
    add_issued(&mut rendered);
    add_backups(&mut rendered);
    let golden =
        snapbox::Data::read_from(&Path::new(env!("CARGO_MANIFEST_DIR")).join("src/show/views.txt"), None);
    snapbox::Assert::new().action_env("TRYCMD").eq(rendered.text, golden.raw());
}

fn add_changes(rendered: &mut GoldenText) {
    let resource = |name: &str| Some(v1::Target { name: name.into(), ..populated() }.into());
    for (action, before) in [(1, None), (2, resource("before")), (3, resource("after"))] {
        let message = v1::ResourceChange { action, before, after: resource("after"), ..populated() };
        let change = Change::from(&message);
        let notes = change::prefixed_notes(&change).collect::<String>();
        rendered.add_text(
            "Change",
            &change,
            &format!("{}{notes}", change::render_diff(&change, Time(NOW)).unwrap()),
        );
        rendered.add_row("Change", &change);
    }
}

fn add_keys(rendered: &mut GoldenText) {
    let mut keys = populated::<v1::GetKeyStatusResponse>();
    for state in ["active", "leaving", "held", "retired"] {
        keys.root_keys.push(v1::RootKey { state: state.into(), id: state.into(), ..populated() });
        keys.data_keys.push(v1::DataKey { state: "retiring".into(), ..populated() });
        rendered.add_view("Keys", &key::with_next_steps(Keys::from(&keys)));
    }
}

fn add_feed(rendered: &mut GoldenText) {
    for update in [
        revolve_client::Update::Event(populated()),
        revolve_client::Update::Event(v1::Event::default()),
        revolve_client::Update::Snapshot(populated()),
        revolve_client::Update::CaughtUp { revision: 4, at_ms: NOW },
    ] {
        let message = event::to_feed_message(&update);
        let cells: Vec<_> = message.cells(Time(NOW)).iter().map(|cell| cell.text().to_owned()).collect();
        rendered.add_text("FeedMessage", &message, &cells.join("  "));
    }
}

fn add_issued(rendered: &mut GoldenText) {
    rendered.add_row("Revoked", &RevocationResult { id: "rev-1".into(), revisions: vec![1, 2] });
    let login = Login {
        version: Some(1),
        username: "app".into(),
        password: "made up".to_owned().into(),
        secrets: std::collections::BTreeMap::new(),
        expires: Some(Timestamp(NOW)),
        connection: [("host".to_owned(), "db".to_owned())].into(),
    };
    rendered.add_view("Login", &login);
    rendered.add_view("Login", &Login { version: None, expires: None, ..login });
    let token = "t".to_owned().into();
    rendered.add_json("IssuedToken", &IssuedToken { name: "ci".into(), token, expires: Timestamp(0) });
    let (ca, certificate, key) = ("ca.pem".into(), "a.pem".into(), "a.key".into());
    let issued = IssuedCertificate { serial: "0a".into(), expires: Timestamp(NOW), ca, certificate, key };
    rendered.add_view("IssuedCertificate", &issued);
    for revision in [None, Some(7)] {
        rendered.add_view(
            "LedgerHead",
            &LedgerHead { public_key: None, sequence: 3, hash: Hex(vec![1, 2]), revision },
        );
    }
}

fn add_backups(rendered: &mut GoldenText) {
    let backup_info = BackupInfo {
        cluster: "c1".into(),
        created_at: Time(NOW),
        applied: 5,
        revision: 4,
        ledger: ledger::LedgerHead { sequence: 3, hash: [7; 32] },
        data_key: Some(2),
        digest: [9; 32],
        records: 11,
    };
    for opened in [true, false] {
        rendered.add_view("Backup", &backup::describe_backup(Path::new("b.bak"), &backup_info, opened));
    }
    let version = || vec![("orders-db".parse().unwrap(), 3)];
    let summary = model::ReplaySummary {
        entries: 1,
        from_consumers: 2,
        lost: version(),
        to_retire: version(),
        unproven: version(),
        temporary_users: vec!["bg_7".into()],
        declarations: ["identity/deployer".to_owned()].into(),
        ..Default::default()
    };
    let report = RestoreReport {
        node: model::name::NodeId(1),
        unused_sources: Vec::new(),
        complete_until: Some(backup_info.created_at),
        archive: None,
        survivor: None,
        undo: None,
        unchecked_pipelines: vec!["deployer".into()],
        backup_info,
        ledger: Some("ledger".into()),
        summary,
        loss_accepted: true,
        revision: 9,
    };
    rendered.add_view("Restored", &backup::describe_restore(&report, Path::new("data")));
}
