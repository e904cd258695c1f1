use super::*;
use crate::postgres::fuzz::{Forbidding, messages, take};
use crate::postgres::wire::{self, HEADER_BYTES};

const RUN: &str = "B||||||||, E|||||";

/// A relay whose two peers the test plays. Each step gives the tags of what has come out at the other end.
struct Play {
    relay: Relay<Forbidding>,
    requests: Buffer,
    stop: Stop,
}

impl Play {
    fn new(judges: bool) -> Self {
        let relay = Relay::new(Forbidding::new("secret"), judges, false);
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
    let mut play = Play::new(true);
    assert_eq!(play.caller(&format!("P|a|||, {RUN}, P|secret|||, {RUN}, P|b|||, {RUN}, S, Qc|")), "PBECCDSQ");
    assert_eq!(play.upstream("1, 2, CINSERT 0 1|, 3, 3, EC34000||, ZI, CSET|, ZI"), "12CE42501ZCZ");
    assert_eq!(play.outcomes(), ["secret Refused(\"forbidden\")", "a Done", "c Done"]);
}

#[test]
fn an_earlier_error_of_the_batch_is_the_one_that_the_caller_gets() {
    let mut play = Play::new(true);
    assert_eq!(play.caller(&format!("P|a|||, {RUN}, Qsecret|, S")), "PBE!S");
    assert_eq!(play.upstream("1, 2, EC22012||, ZI"), "12E22012Z");
    assert!(!play.relay.is_running());
}

#[test]
fn a_statement_that_failed_to_replace_another_does_not_stand_in_for_it() {
    let mut play = Play::new(true);
    play.caller("Ps|old|||, S");
    play.upstream("1, ZI");
    play.relay.guard.word = "old";
    assert_eq!(play.caller("Ps|new|||, S, B|s|||||||, E|||||, S"), "PS");
    play.upstream("EC42P05||, ZI");
    assert_eq!(play.caller(""), "BCDS");
    assert_eq!(play.upstream("2, 3, EC34000||, ZI"), "2E42501Z");
}

#[test]
fn new_rules_are_held_against_what_runs() {
    let mut play = Play::new(true);
    play.caller("Qlong|");
    assert_eq!(play.relay.judge_again(), Ok(()));
    play.relay.guard.word = "long";
    assert!(play.relay.judge_again().is_err());
    play.relay.record_cut("why");
    assert_eq!(play.outcomes(), ["long Cut(\"why\")"]);
}

#[test]
fn a_backslash_waits_until_the_upstream_has_said_how_it_reads_one() {
    let show =
        |value: &str| format!("3, 1, 2, D|\x01|||{}{value}, CSHOW|, 3, 3", char::from(value.len() as u8));
    for (strings, then) in [("on", "PS"), ("off", "CCDS")] {
        let mut play = Play::new(true);
        assert_eq!(play.caller(&format!(r"P|a|||, {RUN}, P|'\'|||, S")), "PBECPBECCCPBECCH");
        assert_eq!(play.upstream(&format!("1, 2, CSET|, {}, {}", show("UTF8"), show(strings))), "12C");
        assert_eq!(play.caller(""), then);
    }
    let mut play = Play::new(true);
    assert_eq!(play.caller("Qa|, Qé|, Qb|"), "Q");
    play.upstream("CSET|, Sclient_encoding|SJIS|, ZI");
    assert_eq!(play.caller(""), "!Q");
}

#[test]
fn a_question_that_an_error_has_skipped_counts_as_no_answer() {
    let mut play = Play::new(true);
    play.caller(&format!(r"P|a|||, {RUN}, P|'\'|||, S, Q'\'|"));
    play.upstream("1, 2, EC22012||");
    assert_eq!(play.caller(""), "S");
    play.upstream("Sstandard_conforming_strings|off|, ZI");
    assert_eq!(play.caller(""), "!");
}

#[test]
fn the_sync_that_a_copy_ignores_is_not_waited_for() {
    for judges in [true, false] {
        let mut play = Play::new(judges);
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
    let mut play = Play::new(false);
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
    let mut play = Play::new(false);
    play.caller("Qinsert|");
    play.upstream("CINSERT 0 1|, ZI");
    play.relay.pause = Pause::ToMove;
    assert_eq!(play.caller("Qselect lastval()|"), "Q");
    play.upstream("CSELECT 1|, ZI");
    assert_eq!((play.caller("").as_str(), &play.stop), ("", &Stop::Paused));
}

#[test]
fn the_end_of_a_session_is_hidden_only_while_its_state_is_known() {
    for (request, end) in [("", None), ("Qa|", Some(ADMIN_SHUTDOWN))] {
        let mut play = Play::new(false);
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
    assert_eq!(Play::new(true).caller(&text), "!!");
    assert_eq!(Play::new(false).caller(&text), "FQ");
    assert_eq!(Play::new(true).caller("Ecursor|||||, S"), "CDS");
}

#[test]
fn an_answer_to_nothing_ends_the_connection() {
    let [mut answers, mut received] = <[Buffer; 2]>::default();
    answers.put(&messages("D||"));
    assert_eq!(Play::new(true).relay.answers(&mut answers, &mut received).unwrap_err().code, "08P01");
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
        let mut play = Play::new(true);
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
        let mut play = Play::new(true);
        assert_eq!(play.caller(&format!("Ps|a|||, Q{text}|, B|s|||||||, E|||||, S")), "PQ");
        play.upstream(&format!("1, {tags}, ZI"));
        assert_eq!(play.caller(""), then, "{text}");
    }
}

#[test]
fn a_cursor_is_declared_and_described_by_the_extended_protocol() {
    let mut play = Play::new(true);
    assert_eq!(play.caller(&format!("P|declare c cursor|||, {RUN}, S, DPc|, S, Qfetch c|")), "PBEH");
    play.upstream("1, 2, CDECLARE CURSOR|");
    assert_eq!(play.caller(""), "SDSQ");
    assert_eq!(play.upstream("ZT, T||, ZT, T||, CFETCH 0|, ZT"), "ZTZTCZ");
}

#[test]
fn a_caller_that_no_longer_asks_for_ids_moves() {
    let mut play = Play::new(false);
    play.caller("Qselect lastval()|, Qinsert|");
    play.upstream("CSELECT 1|, ZI, CINSERT 0 1|, ZI");
    play.relay.pause = Pause::ToMove;
    for _ in 1..Sequences::PATIENCE_AFTER_READ {
        assert_eq!(play.caller("Qinsert|"), "Q");
        play.upstream("CINSERT 0 1|, ZI");
    }
    assert_eq!((play.caller("Qinsert|").as_str(), &play.stop), ("", &Stop::Paused));
}
