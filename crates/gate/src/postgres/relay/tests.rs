use super::*;
use crate::postgres::fuzz::{Forbidding, messages, resolve, take};
use crate::postgres::wire::{self, HEADER_BYTES};

const RUN: &str = "B||||||||, E|||||";

/// A relay whose two peers the test plays. Each step gives the tags of what has come out at the other end.
struct Play {
    relay: Relay<Forbidding>,
    requests: Buffer,
    stop: Stop,
}

impl Play {
    fn new(mode: Mode) -> Self {
        let relay = Relay::new(Forbidding::new("secret"), mode, false);
        let mut play = Self { relay, requests: Buffer::default(), stop: Stop::Waiting };
        play.upstream("Sclient_encoding|UTF8|, Sserver_encoding|UTF8|, Sstandard_conforming_strings|on|");
        play
    }

    fn caller(&mut self, text: &str) -> String {
        let mut sent = Buffer::default();
        self.requests.put(&messages(text));
        self.stop = take(&mut self.relay, &mut self.requests, &mut sent).unwrap();
        tags(sent)
    }

    fn upstream(&mut self, text: &str) -> String {
        let [mut answers, mut received] = <[Buffer; 2]>::default();
        answers.put(&messages(text));
        self.relay.answers(&mut answers, &mut received).unwrap();
        tags(received)
    }

    /// The error that ends the connection. Nothing may have reached the upstream.
    fn cut_by(&mut self, text: &str) -> SqlError {
        let mut sent = Buffer::default();
        self.requests.put(&messages(text));
        let error = take(&mut self.relay, &mut self.requests, &mut sent).unwrap_err();
        assert_eq!(tags(sent), "");
        error
    }

    fn apply_rules(&mut self) -> Result<(), Refusal> {
        let read =
            self.relay.statements_to_read().into_iter().map(|(statement, text)| (statement, resolve(&text)));
        self.relay.judge_again(read.collect())
    }

    fn outcomes(&self) -> Vec<String> {
        self.relay.guard.calls.take().iter().map(|call| format!("{} {:?}", call.what, call.outcome)).collect()
    }
}

/// An error has its code behind it, and the gate's own query is a `!`.
fn tags(mut buffer: Buffer) -> String {
    let mut tags = String::new();
    while let Some((tag, length)) = wire::header(buffer.bytes()).unwrap() {
        let body = &buffer.bytes()[HEADER_BYTES..length];
        tags.push(if tag == b'Q' && body.starts_with(b"refused") { '!' } else { tag.into() });
        if tag == b'E' {
            tags.push_str(&SqlError::read(body).code);
        }
        buffer.consume(length);
    }
    tags
}

#[test]
fn a_refusal_stands_in_its_place_in_a_pipeline_and_fails_the_batch_upstream() {
    let mut play = Play::new(Mode::Judged);
    assert_eq!(play.caller(&format!("P|a|||, {RUN}, P|secret|||, {RUN}, P|b|||, {RUN}, S, Qc|")), "PBECCDSQ");
    assert_eq!(play.upstream("1, 2, CINSERT 0 1|, 3, 3, EC34000||, ZI, CSET|, ZI"), "12CE42501ZCZ");
    assert_eq!(play.outcomes(), ["secret Refused(\"forbidden\")", "a Done", "c Done"]);
}

#[test]
fn an_earlier_error_of_the_batch_is_the_one_that_the_caller_gets() {
    let mut play = Play::new(Mode::Judged);
    assert_eq!(play.caller(&format!("P|a|||, {RUN}, Qsecret|, S")), "PBE!S");
    assert_eq!(play.upstream("1, 2, EC22012||, ZI"), "12E22012Z");
    assert!(!play.relay.is_running());
}

#[test]
fn a_statement_that_failed_to_replace_another_does_not_stand_in_for_it() {
    let mut play = Play::new(Mode::Judged);
    play.caller("Ps|old|||, S");
    play.upstream("1, ZI");
    play.relay.guard.word = "old";
    assert_eq!(play.caller("Ps|new|||, S, B|s|||||||, E|||||, S"), "PS");
    play.upstream("EC42P05||, ZI");
    assert_eq!(play.caller(""), "BCDS");
    assert_eq!(play.upstream("2, 3, EC34000||, ZI"), "2E42501Z");
}

#[test]
fn an_idle_caller_gets_the_parameters_of_a_move_with_its_next_response() {
    let mut play = Play::new(Mode::Recorded);
    for user in ["app_a", "app_b"] {
        let [mut said, mut received] = <[Buffer; 2]>::default();
        said.put(&messages(&format!("Sclient_encoding|UTF8|, Ssession_authorization|{user}|")));
        play.relay.moved(&mut said, &mut received).unwrap();
        assert_eq!(tags(received), "");
    }
    play.caller("Qa|");
    assert_eq!(play.upstream("CSET|, ZI"), "CSSZ");
    play.caller("Qa|");
    assert_eq!(play.upstream("CSET|, ZI"), "CZ");
}

#[test]
fn new_rules_are_held_against_what_runs() {
    let mut play = Play::new(Mode::Judged);
    play.caller("Qlong|");
    assert_eq!(play.apply_rules(), Ok(()));
    play.relay.guard.word = "long";
    assert!(play.apply_rules().is_err());
    play.relay.record_cut("why");
    assert_eq!(play.outcomes(), ["long Cut(\"why\")"]);
}

#[test]
fn a_backslash_waits_until_the_upstream_has_said_how_it_reads_one() {
    let show =
        |value: &str| format!("3, 1, 2, D|\x01|||{}{value}, CSHOW|, 3, 3", char::from(value.len() as u8));
    for (strings, then) in [("on", "PS"), ("off", "CCDS")] {
        let mut play = Play::new(Mode::Judged);
        assert_eq!(play.caller(&format!(r"P|a|||, {RUN}, P|'\'|||, S")), "PBECPBECCCPBECCH");
        assert_eq!(play.upstream(&format!("1, 2, CSET|, {}, {}", show("UTF8"), show(strings))), "12C");
        assert_eq!(play.caller(""), then);
    }
    let mut play = Play::new(Mode::Judged);
    assert_eq!(play.caller("Qa|, Qé|, Qb|"), "Q");
    play.upstream("CSET|, Sclient_encoding|SJIS|, ZI");
    assert_eq!(play.caller(""), "!Q");
}

#[test]
fn a_question_that_an_error_has_skipped_counts_as_no_answer() {
    let mut play = Play::new(Mode::Judged);
    play.caller(&format!(r"P|a|||, {RUN}, P|'\'|||, S, Q'\'|"));
    play.upstream("1, 2, EC22012||");
    assert_eq!(play.caller(""), "S");
    play.upstream("Sstandard_conforming_strings|off|, ZI");
    assert_eq!(play.caller(""), "!");
}

#[test]
fn the_sync_that_a_copy_ignores_is_not_waited_for() {
    for mode in [Mode::Judged, Mode::Recorded, Mode::Counted] {
        let mut play = Play::new(mode);
        assert_eq!(play.caller(&format!("P|copy t from stdin|||, {RUN}, S")), "PBEH");
        assert_eq!(play.upstream("1, 2, G|||"), "12G");
        assert_eq!(play.caller("dx, c, S"), "dcH");
        play.upstream("CCOPY 1|");
        assert_eq!(play.caller(""), "S");
        play.upstream("ZI");
        assert!(!play.relay.is_running());
    }
}

#[test]
fn a_pause_comes_between_transactions_also_of_a_caller_that_never_waits() {
    let mut play = Play::new(Mode::Recorded);
    play.caller("Qbegin|");
    play.relay.pause = Pause::ToMove;
    assert_eq!(play.caller("Qcommit|, Qinsert|"), "");
    play.upstream("CBEGIN|, ZT");
    assert_eq!(play.caller(""), "Q");
    play.upstream("CCOMMIT|, ZI");
    assert_eq!((play.caller("").as_str(), &play.stop), ("", &Stop::Paused));
}

#[test]
fn no_move_comes_between_an_insert_and_the_question_for_its_id() {
    let mut play = Play::new(Mode::Recorded);
    play.caller("Qinsert|");
    play.upstream("CINSERT 0 1|, ZI");
    play.relay.pause = Pause::ToMove;
    assert_eq!(play.caller("Qdeallocate s|"), "Q");
    play.upstream("CDEALLOCATE|, ZI");
    assert_eq!(play.caller("Qselect lastval()|"), "Q");
    play.upstream("CSELECT 1|, ZI");
    assert_eq!((play.caller("").as_str(), &play.stop), ("", &Stop::Paused));
}

#[test]
fn the_end_of_a_session_is_hidden_only_while_its_state_is_known() {
    for (request, end) in [("", None), ("Qa|", Some(ADMIN_SHUTDOWN))] {
        let mut play = Play::new(Mode::Recorded);
        play.relay.standing = Standing::AsMoved;
        play.caller(request);
        let [mut answers, mut received] = <[Buffer; 2]>::default();
        answers.put(&messages("EVFATAL|C57P01||"));
        let error = play.relay.answers(&mut answers, &mut received).err();
        assert_eq!(error.map(|error| error.code).as_deref(), end);
        assert!(received.is_empty());
    }
}

#[test]
fn what_cannot_be_judged_passes_only_where_nothing_is() {
    let text = format!("F||||, Q{}|", "x".repeat(crate::sql::MAX_TEXT_BYTES));
    assert_eq!(Play::new(Mode::Judged).caller(&text), "!!");
    assert_eq!(Play::new(Mode::Recorded).caller(&text), "FQ");
    assert_eq!(Play::new(Mode::Judged).caller("Ecursor|||||, S"), "CDS");
}

#[test]
fn an_answer_to_nothing_ends_the_connection() {
    let [mut answers, mut received] = <[Buffer; 2]>::default();
    answers.put(&messages("D||"));
    assert_eq!(Play::new(Mode::Judged).relay.answers(&mut answers, &mut received).unwrap_err().code, "08P01");
    assert!(received.is_empty());
}

#[test]
fn a_portal_whose_name_sql_has_taken_is_not_run_as_the_old_one() {
    for (text, then) in [
        ("close p; declare p cursor", "CDS"),
        ("declare P cursor", "CDS"),
        ("execute declaring", "CDS"),
        ("declare other cursor", "ES"),
    ] {
        let mut play = Play::new(Mode::Judged);
        assert_eq!(play.caller(&format!("P|a|||, Bp||||||||, Q{text}|, Ep|||||, S")), "PBQ");
        play.upstream("1, 2, CDECLARE CURSOR|, ZT");
        assert_eq!(play.caller(""), then, "{text}");
    }
}

#[test]
fn a_statement_whose_name_sql_has_taken_is_not_run_as_the_old_one() {
    for (text, tags, then) in [
        ("deallocate s; prepare s as b", "CDEALLOCATE|, CPREPARE|", "CDS"),
        ("prepare s as b", "CPREPARE|", "CDS"),
        ("select 1; prepare other as b", "CSELECT 1|, CPREPARE|", "BES"),
    ] {
        let mut play = Play::new(Mode::Judged);
        assert_eq!(play.caller(&format!("Ps|a|||, Q{text}|, B|s|||||||, E|||||, S")), "PQ");
        play.upstream(&format!("1, {tags}, ZI"));
        assert_eq!(play.caller(""), then, "{text}");
    }
}

#[test]
fn a_cursor_is_declared_and_described_by_the_extended_protocol() {
    let mut play = Play::new(Mode::Judged);
    assert_eq!(play.caller(&format!("P|declare c cursor|||, {RUN}, S, DPc|, S, Qfetch c|")), "PBEH");
    play.upstream("1, 2, CDECLARE CURSOR|");
    assert_eq!(play.caller(""), "SDSQ");
    assert_eq!(play.upstream("ZT, T||, ZT, T||, CFETCH 0|, ZT"), "ZTZTCZ");
}

#[test]
fn a_caller_that_no_longer_asks_for_ids_moves() {
    let mut play = Play::new(Mode::Recorded);
    play.caller("Qselect lastval()|, Qinsert|");
    play.upstream("CSELECT 1|, ZI, CINSERT 0 1|, ZI");
    play.relay.pause = Pause::ToMove;
    for _ in 1..Sequences::PATIENCE_AFTER_READ {
        assert_eq!(play.caller("Qinsert|"), "Q");
        play.upstream("CINSERT 0 1|, ZI");
    }
    assert_eq!((play.caller("Qinsert|").as_str(), &play.stop), ("", &Stop::Paused));
}

#[test]
fn new_rules_are_held_against_an_open_transaction_and_not_against_a_finished_one() {
    for mode in [Mode::Judged, Mode::Recorded] {
        for (requests, answers, is_cut) in [
            ("Qbegin|, Qdelete|, Qother|".to_owned(), "ZT, ZT, ZT", true),
            (format!("P|delete|||, {RUN}, H"), "1, 2, CDELETE 1|", true),
            (format!("P|delete|||, {RUN}, S"), "1, 2, CDELETE 1|, ZI", false),
            ("Qbegin|, Qdelete|, Qcommit and chain|".to_owned(), "ZT, ZT, CCOMMIT|, ZT", false),
            ("Qdelete|, Qbegin|".to_owned(), "ZI", false),
        ] {
            let mut play = Play::new(mode);
            play.caller(&requests);
            play.upstream(answers);
            play.relay.guard.word = "delete";
            assert_eq!(play.apply_rules().is_err(), is_cut, "{requests}");
        }
    }
}

#[test]
fn a_transaction_is_judged_again_before_anything_that_commits_it() {
    for (requests, answers, commit) in [
        ("Qbegin|, Qdelete|".to_owned(), "ZT, ZT", "Qcommit|"),
        ("Qbegin|, Qdelete|".to_owned(), "ZT, ZT", "Qprepare transaction|"),
        (format!("P|delete|||, {RUN}, H"), "1, 2, CDELETE 1|", "S"),
        (format!("P|delete|||, {RUN}, H"), "1, 2, CDELETE 1|", "Qother|"),
    ] {
        let mut play = Play::new(Mode::Judged);
        play.caller(&requests);
        play.upstream(answers);
        play.relay.guard.word = "delete";
        assert_eq!(play.cut_by(commit).message, "forbidden, which this connection has begun");
    }
}

#[test]
fn a_later_policy_applies_to_statements_that_were_prepared_before() {
    let mut play = Play::new(Mode::Recorded);
    assert_eq!(play.caller("Pa|secret|||, Pb|harmless|||, S"), "PPS");
    play.upstream("1, 1, ZI");
    assert_eq!(play.apply_rules(), Ok(()));
    assert_eq!(play.caller("B|b|||||||, E|||||, S, B|a|||||||, E|||||, S"), "BESBCDS");
}

#[test]
fn a_transaction_with_a_request_that_no_policy_can_judge_is_cut_by_the_first_policy() {
    let mut play = Play::new(Mode::Recorded);
    play.caller("Qbegin|, F||||");
    play.upstream("ZT, V||||, ZT");
    assert_eq!(play.outcomes(), ["begin Done", "FunctionCall 0… Done"]);
    assert!(play.apply_rules().is_err());
}

#[test]
fn a_connection_that_has_only_prepared_moves_without_a_sync() {
    for (requests, answers, moves) in [
        ("Ps|a|||, DSs|, H".to_owned(), "1, t||, n", true),
        (format!("P|a|||, {RUN}, Ps|b|||, H"), "1, 2, CDELETE 1|, 1", false),
    ] {
        let mut play = Play::new(Mode::Recorded);
        play.caller(&requests);
        play.upstream(answers);
        play.relay.pause = Pause::ToMove;
        play.caller("");
        assert_eq!((play.stop == Stop::Paused, play.relay.why_busy().is_none()), (moves, moves));
    }
}

#[test]
fn a_statement_that_is_missing_since_a_move_runs_only_with_its_old_result() {
    let columns = |kind: &str| format!("T|\x01a||||||||||{kind}||||||||");
    for (kind, sent, answers, received) in
        [("a", "CPBES", "3, 1, 2, CSELECT 0|, ZI", "2CZ"), ("b", "CDS", "3, EC34000||, ZI", "E0A000Z")]
    {
        let mut play = Play::new(Mode::Recorded);
        play.caller("Ps|select|||, DSs|, S");
        play.upstream(&format!("1, t||, {}, ZI", columns("a")));
        let (name, prepared) = play.relay.prepared_statements().next().unwrap();
        let missing = (*name, Prepared { is_missing: true, ..Prepared::clone(prepared) });
        play.relay.replace_statements(vec![missing]);

        assert_eq!(play.caller("B|s|||||||, E|||||, S"), "CPDCH");
        assert_eq!(play.upstream(&format!("3, 1, t||, {}, 3", columns(kind))), "");
        assert_eq!(play.caller(""), sent);
        assert_eq!(play.upstream(answers), received);
    }
}

#[test]
fn a_signal_for_another_connection_is_delivered_when_its_statement_has_run() {
    let mut play = Play::new(Mode::Judged);
    let call = "P|select pg_cancel_backend($1)|||, B|||||\x01|||\x017||, E|||||, S";
    assert_eq!(play.caller(call), "PCPBCES");
    assert_eq!(play.upstream("1, 3, 1, 2, 3"), "12");
    assert!(play.relay.signals.is_empty());
    play.upstream("D||, CSELECT 1|, ZI");
    assert_eq!(play.relay.signals, [Signal { kind: SignalKind::Cancel, connection: [7; 8] }]);

    assert_eq!(play.caller(&call.replace('7', "8")), "PBES");
    play.upstream("1, 2, D||, CSELECT 1|, ZI");
    assert_eq!(play.relay.signals.len(), 1);
    assert_eq!(play.cut_by("Qselect pg_terminate_backend(pg_backend_pid())|"), terminated());
}

#[test]
fn a_request_that_was_cancelled_during_a_move_does_not_run() {
    let mut play = Play::new(Mode::Recorded);
    play.relay.is_cancelled = true;
    assert_eq!(play.caller("Qinsert|, Qnext|"), "!Q");
    assert_eq!(play.upstream("EC42601||, ZI"), "E57014Z");
}

#[test]
fn replication_streams_in_both_directions() {
    let mut play = Play::new(Mode::Recorded);
    play.caller("QSTART_REPLICATION|");
    assert_eq!(play.upstream("W|||, dw"), "Wd");
    assert_eq!(play.caller("dr, c"), "dc");
    assert_eq!(play.upstream("dw, c, CCOPY 0|, CSTART_REPLICATION|, ZI"), "dcCCZ");
    assert!(!play.relay.is_running());
}

#[test]
fn a_busy_connection_sums_up_its_successful_calls_and_loses_none() {
    let mut play = Play::new(Mode::Recorded);
    let mut singles = 0;
    while !play.relay.is_summing() {
        play.caller("Qselect 1|");
        play.upstream("ZI");
        singles += 1;
    }
    assert_eq!(play.outcomes().len(), singles);
    play.caller("Qselect 2|, Qselect 3|, Qselect 4|");
    play.upstream("ZI, EC22012||, ZI, ZI");
    play.relay.record_sums();
    assert_eq!(play.outcomes(), ["select 1 Failed(\"22012\")", "select 1 Summed(2)"]);
    assert!(!play.relay.is_summing());
}
