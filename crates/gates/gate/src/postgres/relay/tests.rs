use super::*;
use crate::postgres::fuzz::{KeywordGuard, encode_messages, fake_analysis, relay_available_requests};
use crate::postgres::wire::{self, HEADER_BYTES};

const BIND_EXECUTE: &str = "B||||||||, E|||||";

/// A relay whose two peers are simulated. Each step returns the tags of the messages that reach the other side.
struct SimulatedPeers {
    relay: ProtocolRelay<KeywordGuard>,
    requests: MessageBuffer,
    stop: StopReason,
}

impl SimulatedPeers {
    fn new(mode: RelayMode) -> Self {
        let relay = ProtocolRelay::new(KeywordGuard::new("secret"), mode, false);
        let mut peers = Self { relay, requests: MessageBuffer::default(), stop: StopReason::Waiting };
        peers.upstream("Sclient_encoding|UTF8|, Sserver_encoding|UTF8|, Sstandard_conforming_strings|on|");
        peers
    }

    fn caller(&mut self, text: &str) -> String {
        let mut sent = MessageBuffer::default();
        self.requests.put(&encode_messages(text));
        self.stop = relay_available_requests(&mut self.relay, &mut self.requests, &mut sent).unwrap();
        tags(sent)
    }

    fn upstream(&mut self, text: &str) -> String {
        let [mut responses, mut received] = <[MessageBuffer; 2]>::default();
        responses.put(&encode_messages(text));
        self.relay.relay_responses(&mut responses, &mut received).unwrap();
        tags(received)
    }

    /// Returns the error that ends the connection, and asserts that nothing reached the upstream.
    fn expect_close(&mut self, text: &str) -> SqlError {
        let mut sent = MessageBuffer::default();
        self.requests.put(&encode_messages(text));
        let error = relay_available_requests(&mut self.relay, &mut self.requests, &mut sent).unwrap_err();
        assert_eq!(tags(sent), "");
        error
    }

    fn apply_rules(&mut self) -> Result<(), Refusal> {
        let analyses = self
            .relay
            .statements_to_analyze()
            .into_iter()
            .map(|(statement, text)| (statement, fake_analysis(&text)));
        self.relay.reauthorize(analyses.collect())
    }

    fn outcomes(&self) -> Vec<String> {
        self.relay.guard.calls.take().iter().map(|call| format!("{} {:?}", call.text, call.outcome)).collect()
    }
}

/// Returns the message tags. An error is followed by its code, and the query that replaces a refused one is shown as
/// `!`.
fn tags(mut buffer: MessageBuffer) -> String {
    let mut tags = String::new();
    while let Some((tag, length)) = wire::parse_header(buffer.bytes()).unwrap() {
        let body = &buffer.bytes()[HEADER_BYTES..length];
        tags.push(if tag == b'Q' && body.starts_with(b"refused") { '!' } else { tag.into() });
        if tag == b'E' {
            tags.push_str(&SqlError::parse(body).code);
        }
        buffer.consume(length);
    }
    tags
}

#[test]
fn a_refusal_keeps_its_position_in_a_pipeline_and_fails_the_batch_upstream() {
    let mut peers = SimulatedPeers::new(RelayMode::Checked);
    assert_eq!(
        peers.caller(&format!(
            "P|a|||, {BIND_EXECUTE}, P|secret|||, {BIND_EXECUTE}, P|b|||, {BIND_EXECUTE}, S, Qc|"
        )),
        "PBECCDSQ"
    );
    assert_eq!(peers.upstream("1, 2, CINSERT 0 1|, 3, 3, EC34000||, ZI, CSET|, ZI"), "12CE42501ZCZ");
    assert_eq!(peers.outcomes(), ["secret Refused(\"forbidden\")", "a Done", "c Done"]);
}

#[test]
fn an_earlier_error_in_the_batch_takes_precedence_over_a_refusal() {
    let mut peers = SimulatedPeers::new(RelayMode::Checked);
    assert_eq!(peers.caller(&format!("P|a|||, {BIND_EXECUTE}, Qsecret|, S")), "PBE!S");
    assert_eq!(peers.upstream("1, 2, EC22012||, ZI"), "12E22012Z");
    assert!(!peers.relay.is_running());
}

#[test]
fn after_a_failed_parse_the_existing_statement_is_authorized() {
    let mut peers = SimulatedPeers::new(RelayMode::Checked);
    peers.caller("Ps|old|||, S");
    peers.upstream("1, ZI");
    peers.relay.guard.word = "old";
    assert_eq!(peers.caller("Ps|new|||, S, B|s|||||||, E|||||, S"), "PS");
    peers.upstream("EC42P05||, ZI");
    assert_eq!(peers.caller(""), "BCDS");
    assert_eq!(peers.upstream("2, 3, EC34000||, ZI"), "2E42501Z");
}

#[test]
fn an_idle_caller_gets_the_parameters_of_a_move_with_its_next_response() {
    let mut peers = SimulatedPeers::new(RelayMode::Recorded);
    for user in ["app_a", "app_b"] {
        let [mut startup, mut received] = <[MessageBuffer; 2]>::default();
        startup.put(&encode_messages(&format!("Sclient_encoding|UTF8|, Ssession_authorization|{user}|")));
        peers.relay.handle_new_upstream(&mut startup, &mut received).unwrap();
        assert_eq!(tags(received), "");
    }
    peers.caller("Qa|");
    assert_eq!(peers.upstream("CSET|, ZI"), "CSSZ");
    peers.caller("Qa|");
    assert_eq!(peers.upstream("CSET|, ZI"), "CZ");
}

#[test]
fn new_rules_apply_to_running_statements() {
    let mut peers = SimulatedPeers::new(RelayMode::Checked);
    peers.caller("Qlong|");
    assert_eq!(peers.apply_rules(), Ok(()));
    peers.relay.guard.word = "long";
    assert!(peers.apply_rules().is_err());
    peers.relay.record_cut("closed");
    assert_eq!(peers.outcomes(), ["long Aborted(\"closed\")"]);
}

#[test]
fn a_backslash_waits_until_the_upstream_reports_its_string_settings() {
    let show =
        |value: &str| format!("3, 1, 2, D|\x01|||{}{value}, CSHOW|, 3, 3", char::from(value.len() as u8));
    for (strings, expected) in [("on", "PS"), ("off", "CCDS")] {
        let mut peers = SimulatedPeers::new(RelayMode::Checked);
        assert_eq!(peers.caller(&format!(r"P|a|||, {BIND_EXECUTE}, P|'\'|||, S")), "PBECPBECCCPBECCH");
        assert_eq!(peers.upstream(&format!("1, 2, CSET|, {}, {}", show("UTF8"), show(strings))), "12C");
        assert_eq!(peers.caller(""), expected);
    }
    let mut peers = SimulatedPeers::new(RelayMode::Checked);
    assert_eq!(peers.caller("Qa|, Qé|, Qb|"), "Q");
    peers.upstream("CSET|, Sclient_encoding|SJIS|, ZI");
    assert_eq!(peers.caller(""), "!Q");
}

#[test]
fn a_show_skipped_by_an_error_leaves_the_settings_unknown() {
    let mut peers = SimulatedPeers::new(RelayMode::Checked);
    peers.caller(&format!(r"P|a|||, {BIND_EXECUTE}, P|'\'|||, S, Q'\'|"));
    peers.upstream("1, 2, EC22012||");
    assert_eq!(peers.caller(""), "S");
    peers.upstream("Sstandard_conforming_strings|off|, ZI");
    assert_eq!(peers.caller(""), "!");
}

#[test]
fn a_sync_sent_during_copy_expects_no_response() {
    for mode in [RelayMode::Checked, RelayMode::Recorded, RelayMode::Counted] {
        let mut peers = SimulatedPeers::new(mode);
        assert_eq!(peers.caller(&format!("P|copy t from stdin|||, {BIND_EXECUTE}, S")), "PBEH");
        assert_eq!(peers.upstream("1, 2, G|||"), "12G");
        assert_eq!(peers.caller("dx, c, S"), "dcH");
        peers.upstream("CCOPY 1|");
        assert_eq!(peers.caller(""), "S");
        peers.upstream("ZI");
        assert!(!peers.relay.is_running());
    }
}

#[test]
fn a_pipelining_caller_is_paused_between_transactions() {
    let mut peers = SimulatedPeers::new(RelayMode::Recorded);
    peers.caller("Qbegin|");
    peers.relay.pause = PauseRequest::ToMove;
    assert_eq!(peers.caller("Qcommit|, Qinsert|"), "");
    peers.upstream("CBEGIN|, ZT");
    assert_eq!(peers.caller(""), "Q");
    peers.upstream("CCOMMIT|, ZI");
    assert_eq!((peers.caller("").as_str(), &peers.stop), ("", &StopReason::Paused));
}

#[test]
fn a_connection_does_not_move_between_an_insert_and_lastval() {
    let mut peers = SimulatedPeers::new(RelayMode::Recorded);
    peers.caller("Qinsert|");
    peers.upstream("CINSERT 0 1|, ZI");
    peers.relay.pause = PauseRequest::ToMove;
    assert_eq!(peers.caller("Qdeallocate s|"), "Q");
    peers.upstream("CDEALLOCATE|, ZI");
    assert_eq!(peers.caller("Qselect lastval()|"), "Q");
    peers.upstream("CSELECT 1|, ZI");
    assert_eq!((peers.caller("").as_str(), &peers.stop), ("", &StopReason::Paused));
}

#[test]
fn upstream_termination_is_hidden_only_if_unused_since_a_move() {
    for (request, expected_code) in [("", None), ("Qa|", Some(ADMIN_SHUTDOWN))] {
        let mut peers = SimulatedPeers::new(RelayMode::Recorded);
        peers.relay.upstream_status = UpstreamStatus::UnusedSinceMove;
        peers.caller(request);
        let [mut responses, mut received] = <[MessageBuffer; 2]>::default();
        responses.put(&encode_messages("EVFATAL|C57P01||"));
        let error = peers.relay.relay_responses(&mut responses, &mut received).err();
        assert_eq!(error.map(|error| error.code).as_deref(), expected_code);
        assert!(received.is_empty());
    }
}

#[test]
fn uncheckable_requests_are_forwarded_only_without_a_policy() {
    let text = format!("F||||, Q{}|", "x".repeat(crate::sql::MAX_TEXT_BYTES));
    assert_eq!(SimulatedPeers::new(RelayMode::Checked).caller(&text), "!!");
    assert_eq!(SimulatedPeers::new(RelayMode::Recorded).caller(&text), "FQ");
    assert_eq!(SimulatedPeers::new(RelayMode::Checked).caller("Ecursor|||||, S"), "CDS");
}

#[test]
fn an_unexpected_response_ends_the_connection() {
    let [mut responses, mut received] = <[MessageBuffer; 2]>::default();
    responses.put(&encode_messages("D||"));
    assert_eq!(
        SimulatedPeers::new(RelayMode::Checked)
            .relay
            .relay_responses(&mut responses, &mut received)
            .unwrap_err()
            .code,
        "08P01"
    );
    assert!(received.is_empty());
}

#[test]
fn a_portal_is_refused_after_declare_reuses_its_name() {
    for (text, expected) in [
        ("close p; declare p cursor", "CDS"),
        ("declare P cursor", "CDS"),
        ("execute declaring", "CDS"),
        ("declare other cursor", "ES"),
    ] {
        let mut peers = SimulatedPeers::new(RelayMode::Checked);
        assert_eq!(peers.caller(&format!("P|a|||, Bp||||||||, Q{text}|, Ep|||||, S")), "PBQ");
        peers.upstream("1, 2, CDECLARE CURSOR|, ZT");
        assert_eq!(peers.caller(""), expected, "{text}");
    }
}

#[test]
fn a_statement_is_refused_after_prepare_reuses_its_name() {
    for (text, tags, expected) in [
        ("deallocate s; prepare s as b", "CDEALLOCATE|, CPREPARE|", "CDS"),
        ("prepare s as b", "CPREPARE|", "CDS"),
        ("select 1; prepare other as b", "CSELECT 1|, CPREPARE|", "BES"),
    ] {
        let mut peers = SimulatedPeers::new(RelayMode::Checked);
        assert_eq!(peers.caller(&format!("Ps|a|||, Q{text}|, B|s|||||||, E|||||, S")), "PQ");
        peers.upstream(&format!("1, {tags}, ZI"));
        assert_eq!(peers.caller(""), expected, "{text}");
    }
}

#[test]
fn a_cursor_is_declared_and_described_by_the_extended_protocol() {
    let mut peers = SimulatedPeers::new(RelayMode::Checked);
    assert_eq!(
        peers.caller(&format!("P|declare c cursor|||, {BIND_EXECUTE}, S, DPc|, S, Qfetch c|")),
        "PBEH"
    );
    peers.upstream("1, 2, CDECLARE CURSOR|");
    assert_eq!(peers.caller(""), "SDSQ");
    assert_eq!(peers.upstream("ZT, T||, ZT, T||, CFETCH 0|, ZT"), "ZTZTCZ");
}

#[test]
fn a_connection_moves_after_enough_inserts_without_lastval() {
    let mut peers = SimulatedPeers::new(RelayMode::Recorded);
    peers.caller("Qselect lastval()|, Qinsert|");
    peers.upstream("CSELECT 1|, ZI, CINSERT 0 1|, ZI");
    peers.relay.pause = PauseRequest::ToMove;
    for _ in 1..SequenceTracker::INSERTS_AFTER_READ {
        assert_eq!(peers.caller("Qinsert|"), "Q");
        peers.upstream("CINSERT 0 1|, ZI");
    }
    assert_eq!((peers.caller("Qinsert|").as_str(), &peers.stop), ("", &StopReason::Paused));
}

#[test]
fn new_rules_apply_to_an_open_transaction_but_not_to_a_finished_one() {
    for mode in [RelayMode::Checked, RelayMode::Recorded] {
        for (requests, responses, is_refused) in [
            ("Qbegin|, Qdelete|, Qother|".to_owned(), "ZT, ZT, ZT", true),
            (format!("P|delete|||, {BIND_EXECUTE}, H"), "1, 2, CDELETE 1|", true),
            (format!("P|delete|||, {BIND_EXECUTE}, S"), "1, 2, CDELETE 1|, ZI", false),
            ("Qbegin|, Qdelete|, Qcommit and chain|".to_owned(), "ZT, ZT, CCOMMIT|, ZT", false),
            ("Qdelete|, Qbegin|".to_owned(), "ZI", false),
        ] {
            let mut peers = SimulatedPeers::new(mode);
            peers.caller(&requests);
            peers.upstream(responses);
            peers.relay.guard.word = "delete";
            assert_eq!(peers.apply_rules().is_err(), is_refused, "{requests}");
        }
    }
}

#[test]
fn a_transaction_is_authorized_again_before_anything_that_commits_it() {
    for (requests, responses, commit) in [
        ("Qbegin|, Qdelete|".to_owned(), "ZT, ZT", "Qcommit|"),
        ("Qbegin|, Qdelete|".to_owned(), "ZT, ZT", "Qprepare transaction|"),
        (format!("P|delete|||, {BIND_EXECUTE}, H"), "1, 2, CDELETE 1|", "S"),
        (format!("P|delete|||, {BIND_EXECUTE}, H"), "1, 2, CDELETE 1|", "Qother|"),
    ] {
        let mut peers = SimulatedPeers::new(RelayMode::Checked);
        peers.caller(&requests);
        peers.upstream(responses);
        peers.relay.guard.word = "delete";
        assert_eq!(peers.expect_close(commit).message, "forbidden, which this connection has begun");
    }
}

#[test]
fn a_later_policy_applies_to_statements_that_were_prepared_before() {
    let mut peers = SimulatedPeers::new(RelayMode::Recorded);
    assert_eq!(peers.caller("Pa|secret|||, Pb|harmless|||, S"), "PPS");
    peers.upstream("1, 1, ZI");
    assert_eq!(peers.apply_rules(), Ok(()));
    assert_eq!(peers.caller("B|b|||||||, E|||||, S, B|a|||||||, E|||||, S"), "BESBCDS");
}

#[test]
fn a_transaction_with_an_uncheckable_request_is_cut_by_the_first_policy() {
    let mut peers = SimulatedPeers::new(RelayMode::Recorded);
    peers.caller("Qbegin|, F||||");
    peers.upstream("ZT, V||||, ZT");
    assert_eq!(peers.outcomes(), ["begin Done", "FunctionCall 0… Done"]);
    assert!(peers.apply_rules().is_err());
}

#[test]
fn a_connection_that_has_only_prepared_moves_without_a_sync() {
    for (requests, responses, can_move) in [
        ("Ps|a|||, DSs|, H".to_owned(), "1, t||, n", true),
        (format!("P|a|||, {BIND_EXECUTE}, Ps|b|||, H"), "1, 2, CDELETE 1|, 1", false),
    ] {
        let mut peers = SimulatedPeers::new(RelayMode::Recorded);
        peers.caller(&requests);
        peers.upstream(responses);
        peers.relay.pause = PauseRequest::ToMove;
        peers.caller("");
        assert_eq!(
            (peers.stop == StopReason::Paused, peers.relay.busy_reason().is_none()),
            (can_move, can_move)
        );
    }
}

#[test]
fn a_statement_that_is_missing_since_a_move_runs_only_with_its_old_result() {
    let columns = |kind: &str| format!("T|\x01a||||||||||{kind}||||||||");
    for (kind, sent, responses, received) in
        [("a", "CPBES", "3, 1, 2, CSELECT 0|, ZI", "2CZ"), ("b", "CDS", "3, EC34000||, ZI", "E0A000Z")]
    {
        let mut peers = SimulatedPeers::new(RelayMode::Recorded);
        peers.caller("Ps|select|||, DSs|, S");
        peers.upstream(&format!("1, t||, {}, ZI", columns("a")));
        let (name, prepared) = peers.relay.prepared_statements().next().unwrap();
        let missing = (*name, PreparedStatement { is_missing: true, ..PreparedStatement::clone(prepared) });
        peers.relay.replace_statements(vec![missing]);

        assert_eq!(peers.caller("B|s|||||||, E|||||, S"), "CPDCH");
        assert_eq!(peers.upstream(&format!("3, 1, t||, {}, 3", columns(kind))), "");
        assert_eq!(peers.caller(""), sent);
        assert_eq!(peers.upstream(responses), received);
    }
}

#[test]
fn a_signal_for_another_connection_is_delivered_when_its_statement_has_run() {
    let mut peers = SimulatedPeers::new(RelayMode::Checked);
    let call = "P|select pg_cancel_backend($1)|||, B|||||\x01|||\x017||, E|||||, S";
    assert_eq!(peers.caller(call), "PCPBCES");
    assert_eq!(peers.upstream("1, 3, 1, 2, 3"), "12");
    assert!(peers.relay.signals.is_empty());
    peers.upstream("D||, CSELECT 1|, ZI");
    assert_eq!(peers.relay.signals, [BackendSignal { kind: SignalKind::Cancel, connection: [7; 8] }]);

    assert_eq!(peers.caller(&call.replace('7', "8")), "PBES");
    peers.upstream("1, 2, D||, CSELECT 1|, ZI");
    assert_eq!(peers.relay.signals.len(), 1);
    assert_eq!(peers.expect_close("Qselect pg_terminate_backend(pg_backend_pid())|"), terminated_error());
}

#[test]
fn a_request_that_was_cancelled_during_a_move_does_not_run() {
    let mut peers = SimulatedPeers::new(RelayMode::Recorded);
    peers.relay.is_cancelled = true;
    assert_eq!(peers.caller("Qinsert|, Qnext|"), "!Q");
    assert_eq!(peers.upstream("EC42601||, ZI"), "E57014Z");
}

#[test]
fn replication_streams_in_both_directions() {
    let mut peers = SimulatedPeers::new(RelayMode::Recorded);
    peers.caller("QSTART_REPLICATION|");
    assert_eq!(peers.upstream("W|||, dw"), "Wd");
    assert_eq!(peers.caller("dr, c"), "dc");
    assert_eq!(peers.upstream("dw, c, CCOPY 0|, CSTART_REPLICATION|, ZI"), "dcCCZ");
    assert!(!peers.relay.is_running());
}

#[test]
fn a_busy_connection_aggregates_its_successful_calls_and_loses_none() {
    let mut peers = SimulatedPeers::new(RelayMode::Recorded);
    let mut individual_calls = 0;
    while !peers.relay.is_aggregating() {
        peers.caller("Qselect 1|");
        peers.upstream("ZI");
        individual_calls += 1;
    }
    assert_eq!(peers.outcomes().len(), individual_calls);
    peers.caller("Qselect 2|, Qselect 3|, Qselect 4|");
    peers.upstream("ZI, EC22012||, ZI, ZI");
    peers.relay.record_aggregates();
    assert_eq!(peers.outcomes(), ["select 1 Failed(\"22012\")", "select 1 Aggregated(2)"]);
    assert!(!peers.relay.is_aggregating());
}

#[test]
fn the_name_of_a_setting_is_tracked_after_a_long_parameter() {
    let mut peers = SimulatedPeers::new(RelayMode::Recorded);
    let long = "x".repeat(0x1400);
    let bind = format!("B|||||\x02||\x14|{long}|||\x03a.b||");
    assert_eq!(peers.caller(&format!("P|select set_config($2,$1,false)|||, {bind}, S")), "PBS");
    assert!(peers.relay.custom_settings.names.contains(b"a.b".as_slice()));
}

#[test]
fn a_setting_name_that_cannot_be_read_is_remembered_as_missing() {
    for (text, is_incomplete) in [
        ("select set_config($64,$1,false)".to_owned(), false),
        ("select set_config($65,$1,false)".to_owned(), true),
        ("select set_config($$a.b$$,$1,false)".to_owned(), true),
        ("x".repeat(crate::sql::MAX_TEXT_BYTES), true),
    ] {
        let mut peers = SimulatedPeers::new(RelayMode::Recorded);
        assert_eq!(peers.caller(&format!("Q{text}|")), "Q");
        assert_eq!(peers.relay.custom_settings.is_incomplete, is_incomplete, "{text:.40}");
    }
}

#[test]
fn a_prepared_date_moves_only_under_the_time_zone_in_which_it_was_read() {
    for (text, has_date) in
        [("select '2030-01-02 03:04'::timestamptz", true), ("select 'a' limit 100", false)]
    {
        let mut peers = SimulatedPeers::new(RelayMode::Recorded);
        peers.upstream("STimeZone|UTC|");
        peers.caller(&format!("Qprepare p as {text}|"));
        peers.upstream("CPREPARE|, ZI");
        peers.caller(&format!("Ps|{text}|||, S"));
        peers.upstream("1, ZI");
        for (zone, can_move) in [("Asia/Tokyo", !has_date), ("UTC", true)] {
            peers.upstream(&format!("STimeZone|{zone}|"));
            let (_, prepared) = peers.relay.prepared_statements().next().unwrap();
            assert_eq!(peers.relay.can_move(prepared), can_move, "{text} in {zone}");
            assert_eq!(peers.relay.can_repeat_sql(text.as_bytes()), can_move, "{text} in {zone}");
        }
    }
}
