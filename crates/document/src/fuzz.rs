//! The fuzz entry point: decodes arbitrary bytes as a request and converts it to the model's types. It must never panic
//! or hang. The test below runs it briefly, and the targets in `fuzz/` run it for hours.

use model::{
    command::{
        CreateRevocation, PutConsumer, PutCredential, PutIdentity, PutLeaseTemplate, PutNotification,
        PutPolicy, PutSignIn, PutStore, PutTarget, RequestGrant, StartTask,
    },
    feed::event::RevocationSubject,
    time::{Span, Time},
};
use prost::Message;

use crate::{FromRequest, ResourceExt as _, kind::Kind, schedule};
use api::v1;

/// The first byte chooses the message.
pub fn requests(bytes: &[u8]) {
    let Some((kind, bytes)) = bytes.split_first() else { return };
    match kind % 15 {
        0 => decode_and_convert::<v1::Identity, PutIdentity>(bytes),
        1 => decode_and_convert::<v1::Target, PutTarget>(bytes),
        2 => decode_and_convert::<v1::Store, PutStore>(bytes),
        3 => decode_and_convert::<v1::Credential, PutCredential>(bytes),
        4 => decode_and_convert::<v1::Consumer, PutConsumer>(bytes),
        5 => decode_and_convert::<v1::RequestGrantRequest, RequestGrant>(bytes),
        6 => decode_and_convert::<v1::CreateRevocationRequest, CreateRevocation>(bytes),
        7 => decode_and_convert::<v1::RevocationSubject, RevocationSubject>(bytes),
        8 => {
            if let Ok(wire) = v1::Schedule::decode(bytes) {
                drop(schedule::declared(&wire, None, Span::minutes(1), Time(1_700_000_000_000)));
            }
        }
        9 => decode_and_convert::<v1::Notification, PutNotification>(bytes),
        11 => decode_and_convert::<v1::LeaseTemplate, PutLeaseTemplate>(bytes),
        12 => decode_and_convert::<v1::Policy, PutPolicy>(bytes),
        13 => decode_and_convert::<v1::SignIn, PutSignIn>(bytes),
        14 => decode_and_convert::<v1::StartTaskRequest, StartTask>(bytes),
        _ => {
            for resource in v1::ApplyRequest::decode(bytes).unwrap_or_default().resources {
                let _ = resource.key().map(|(kind, name)| (Kind::as_str(kind), name.len()));
            }
        }
    }
}

fn decode_and_convert<M: Message + Default, T: FromRequest<M>>(bytes: &[u8]) {
    if let Ok(message) = M::decode(bytes) {
        drop(T::from_request(message));
    }
}

#[cfg(test)]
mod tests {
    use fuzzing::{INPUTS, survives};

    use super::*;
    use api::v1::revocation_subject::Subject;

    fn seed(kind: u8, message: &impl Message) -> Vec<u8> {
        [vec![kind], message.encode_to_vec()].concat()
    }

    #[test]
    fn decoding_arbitrary_requests_does_not_panic() {
        let text = String::from;
        let identity = v1::Identity {
            name: text("orders"),
            owner: text("team"),
            purpose: text("reads"),
            workload: text("orders"),
            environment: text("test"),
            review_by_ms: u64::MAX,
            ..Default::default()
        };
        let params = [(text("host"), text("db")), (text("port"), text("5432"))];
        let target = v1::Target {
            name: text("db"),
            provider: text("postgres"),
            params: params.clone().into(),
            ..Default::default()
        };
        let store =
            v1::Store { name: text("s"), kind: text("builtin"), params: params.into(), ..Default::default() };
        let keys = [(text("DB_PASSWORD"), text("password"))].into();
        let credential = v1::Credential {
            name: text("orders-db"),
            identity: text("orders"),
            target: text("db"),
            stores: vec![v1::Placement { store: text("s"), path: text("a/b"), keys }],
            ..Default::default()
        };
        let consumer = v1::Consumer { name: text("edge"), owner: text("team"), ..Default::default() };
        let grant = v1::RequestGrantRequest { reason: text("why"), ..Default::default() };
        let subject = v1::RevocationSubject { subject: Some(Subject::Credential(text("orders-db"))) };
        let revocation = v1::CreateRevocationRequest {
            subject: Some(subject.clone()),
            reason_code: text("key-compromise"),
            reason: text("found"),
            ack_within_ms: 1,
        };
        let timing =
            v1::Timing { cron: text("0 3 * * 1"), time_zone: text("Europe/Prague"), ..Default::default() };
        let schedule = v1::Schedule {
            name: text("weekly"),
            credential: text("orders-db"),
            timing: Some(timing),
            ..Default::default()
        };
        let notification = v1::Notification {
            name: text("ops"),
            events: vec![text("grant-waiting")],
            kind: text("smtp"),
            ..Default::default()
        };
        let apply = v1::ApplyRequest {
            resources: vec![identity.clone().into(), target.clone().into()],
            dry_run: true,
            brief: true,
            ..Default::default()
        };
        let seeds = vec![
            seed(0, &identity),
            seed(1, &target),
            seed(2, &store),
            seed(3, &credential),
            seed(4, &consumer),
            seed(5, &grant),
            seed(6, &revocation),
            seed(7, &subject),
            seed(8, &schedule),
            seed(9, &notification),
            seed(10, &apply),
        ];
        survives(INPUTS, seeds, requests);
    }
}
