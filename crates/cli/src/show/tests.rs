//! Compares every view, with all fields set and with none, against a golden file. `TRYCMD=overwrite` regenerates it.

use std::{fmt::Write as _, path::Path};

use api::{
    document::{
        AuditChain, AuditRecord, Certificate, Change, Cluster, Finding, Fire, Grant, Hex, IssuedCertificate,
        IssuedToken, JoinToken, Keys, Lease, LedgerHead, Login, NotificationTest, Obstacle, PolicySimulation,
        Receipt, Resource, Revocation, RevocationResult, RevocationStatus, Rotation, Status, Task, Timestamp,
        Token,
    },
    v1,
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
fn filled<M: Message + Default>() -> M {
    let keeps = |bytes: &[u8]| M::decode(bytes).is_ok_and(|message| message.encoded_len() == bytes.len());
    M::decode(&*fields(&keeps)).unwrap()
}

fn fields(keeps: &dyn Fn(&[u8]) -> bool) -> Vec<u8> {
    let mut bytes = Vec::new();
    for tag in 1..=40 {
        let with = |field: &[u8]| [bytes.as_slice(), field].concat();
        let number = |value| [varint(tag << 3), varint(value)].concat();
        let nested =
            |value: &[u8]| [varint(tag << 3 | 2), varint(value.len() as u64), value.to_vec()].concat();
        let plain = [number(NOW - tag * HOUR), number(tag), nested(format!("text-{tag}").as_bytes())];
        let field = plain.into_iter().find(|field| keeps(&with(field)));
        let field = field.or_else(|| {
            let is_message = keeps(&with(&nested(&[])));
            is_message.then(|| nested(&fields(&|value| keeps(&with(&nested(value))))))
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

struct Book {
    text: String,
    output: Output,
}

impl Book {
    fn data(&mut self, head: &str, value: &impl Serialize) {
        let json = serde_json::to_string_pretty(value).unwrap();
        writeln!(self.text, "==== {head}\n{json}").unwrap();
    }

    fn screen(&mut self, head: &str, value: &impl Serialize, screen: &str) {
        self.data(head, value);
        writeln!(self.text, "---\n{screen}").unwrap();
    }

    fn whole(&mut self, head: &str, value: &impl TextView) {
        let screen = value.render_text(&self.output);
        self.screen(head, value, &screen);
    }

    fn row<T: TableRow>(&mut self, head: &str, value: &T) {
        let table = self.output.render_table(std::slice::from_ref(value));
        let named = format!("{table}{}", value.name());
        self.screen(head, value, &named);
    }
}

macro_rules! both {
    ($book:ident.$add:ident $($view:ident($message:ident))*) => {$(
        $book.$add(stringify!($view), &$view::from(&filled::<v1::$message>()));
        $book.$add(concat!(stringify!($view), ", empty"), &$view::from(&v1::$message::default()));
    )*};
}

macro_rules! resources {
    ($book:ident $($kind:ident)*) => {$(
        let resource = Resource::of(&filled::<v1::$kind>().into()).unwrap();
        $book.row(stringify!($kind), &resource);
        writeln!($book.text, "---\n{}", to_yaml(&resource).unwrap()).unwrap();
        $book.row(concat!(stringify!($kind), ", empty"), &Resource::of(&v1::$kind::default().into()).unwrap());
    )*};
}

#[test]
fn every_view_matches_the_golden_file() {
    let output = Output::new(OutputFormat::Wide, Time(NOW));
    let mut book = Book { text: String::new(), output };
    resources!(book Identity Target Store Credential Schedule Consumer Notification LeaseTemplate Policy SignIn Freeze);
    both!(book.row Rotation(Rotation) Revocation(Revocation) Receipt(ReceiptStanding)
        Grant(Grant) Token(Token) JoinToken(JoinToken) Certificate(Certificate)
        AuditRecord(AuditRecord) Fire(FireTime) Lease(Lease) Task(Task) Finding(Finding));
    for message in [filled(), v1::GetRevocationResponse::default()] {
        let status = RevocationStatus::from(&message);
        let (standing, unproven) =
            (revocation::summarize_acknowledgements(&status), revocation::summarize_unproven(&status));
        let lines = format!("{}\n{standing}\n{unproven}", status.render_text(&book.output));
        book.screen("RevocationStatus", &status, &lines);
    }
    both!(book.whole Cluster(GetClusterResponse) Status(GetStatusResponse));
    changes(&mut book);
    keys(&mut book);
    both!(book.whole AuditChain(VerifyAuditResponse) Obstacle(Obstacle) NotificationTest(TestNotificationResponse)
        PolicySimulation(SimulatePoliciesResponse));
    feed(&mut book);
    issued(&mut book);
    backups(&mut book);
    let golden =
        snapbox::Data::read_from(&Path::new(env!("CARGO_MANIFEST_DIR")).join("src/show/views.txt"), None);
    snapbox::Assert::new().action_env("TRYCMD").eq(book.text, golden.raw());
}

fn changes(book: &mut Book) {
    let resource = |name: &str| Some(v1::Target { name: name.into(), ..filled() }.into());
    for (action, before) in [(1, None), (2, resource("before")), (3, resource("after"))] {
        let message = v1::ResourceChange { action, before, after: resource("after"), ..filled() };
        let change = Change::from(&message);
        let remarks = change::prefixed_notes(&change).collect::<String>();
        book.screen(
            "Change",
            &change,
            &format!("{}{remarks}", change::render_diff(&change, Time(NOW)).unwrap()),
        );
        book.row("Change", &change);
    }
}

fn keys(book: &mut Book) {
    let mut keys = filled::<v1::GetKeyStatusResponse>();
    for state in ["active", "leaving", "held", "retired"] {
        keys.root_keys.push(v1::RootKey { state: state.into(), id: state.into(), ..filled() });
        keys.data_keys.push(v1::DataKey { state: "retiring".into(), ..filled() });
        book.whole("Keys", &key::with_next_steps(Keys::from(&keys)));
    }
}

fn feed(book: &mut Book) {
    for update in [
        client::Update::Event(filled()),
        client::Update::Event(v1::Event::default()),
        client::Update::Snapshot(filled()),
        client::Update::CaughtUp { revision: 4, at_ms: NOW },
    ] {
        let message = event::to_feed_message(&update);
        let cells: Vec<_> = message.cells(Time(NOW)).iter().map(|cell| cell.text().to_owned()).collect();
        book.screen("FeedMessage", &message, &cells.join("  "));
    }
}

fn issued(book: &mut Book) {
    book.row("Revoked", &RevocationResult { id: "rev-1".into(), revisions: vec![1, 2] });
    let login = Login {
        version: Some(1),
        username: "app".into(),
        password: "made up".to_owned().into(),
        secrets: std::collections::BTreeMap::new(),
        expires: Some(Timestamp(NOW)),
        connection: [("host".to_owned(), "db".to_owned())].into(),
    };
    book.whole("Login", &login);
    book.whole("Login", &Login { version: None, expires: None, ..login });
    let token = "t".to_owned().into();
    book.data("IssuedToken", &IssuedToken { name: "ci".into(), token, expires: Timestamp(0) });
    let (ca, certificate, key) = ("ca.pem".into(), "a.pem".into(), "a.key".into());
    let issued = IssuedCertificate { serial: "0a".into(), expires: Timestamp(NOW), ca, certificate, key };
    book.whole("IssuedCertificate", &issued);
    for revision in [None, Some(7)] {
        book.whole(
            "LedgerHead",
            &LedgerHead { public_key: None, sequence: 3, hash: Hex(vec![1, 2]), revision },
        );
    }
}

fn backups(book: &mut Book) {
    let about = BackupInfo {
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
        book.whole("Backup", &backup::describe_backup(Path::new("b.bak"), &about, opened));
    }
    let version = || vec![("orders-db".parse().unwrap(), 3)];
    let summary = model::ReplaySummary {
        entries: 1,
        from_consumers: 2,
        lost: version(),
        to_retire: version(),
        unproven: version(),
        temporary_users: vec!["bg_7".into()],
    };
    let done = RestoreReport {
        backup_info: about,
        ledger: Some("ledger".into()),
        summary,
        loss_accepted: true,
        revision: 9,
    };
    book.whole("Restored", &backup::describe_restore(&done, Path::new("data")));
}
