//! Tests messages against the services' own limits, rather than against this crate's constants.

use provider_sdk::notify::{
    FindingNote, NotifierKind as _,
    text::{truncate_escaped, truncate_line},
};
use rand::{RngExt as _, SeedableRng as _, rngs::StdRng};
use serde_json::Value;
use types::time::Time;

use super::*;
use crate::{pagerduty, slack, smtp, teams, webhook};

const LINK: &str = "https://revolve.example:7800/ui/findings";
/// Includes characters that grow when they are escaped or encoded.
const LETTERS: [char; 12] = ['a', ' ', '&', '<', '>', '"', '\\', '\u{1}', '\n', 'ä', '語', '🔑'];

#[test]
fn truncation_never_splits_a_character_or_an_escape() {
    let escape = |c| (c == '&').then_some("&amp;");
    assert_eq!(
        [truncate_line("abcdef", 6), truncate_line("abcdefg", 6), truncate_line("äääää", 8)],
        ["abcdef", "abc…", "ää…"]
    );
    assert_eq!(
        [truncate_escaped("a&&", 11, escape), truncate_escaped("a&&", 8, escape)],
        ["a&amp;&amp;", "a…"]
    );
}

#[test]
fn every_message_is_within_the_limits_of_slack() {
    for (seed, message) in messages() {
        let body = slack::SLACK.render_body(&message);
        let blocks = body["blocks"].as_array().unwrap();
        assert!(blocks.len() <= 50 && body.to_string().len() <= 12_000, "seed {seed}");
        let contexts: Vec<&Vec<Value>> =
            blocks.iter().filter_map(|block| block["elements"].as_array()).collect();
        assert!(contexts.iter().all(|elements| (1..=10).contains(&elements.len())), "seed {seed}");
        let objects = blocks.iter().map(|block| &block["text"]).chain(contexts.iter().copied().flatten());
        for object in objects.filter(|object| object["type"] == "plain_text").chain([&body]) {
            let text = object["text"].as_str().unwrap();
            assert!((1..=3_000).contains(&text.len()), "seed {seed}");
            let bare = text.replace("&amp;", "").replace("&lt;", "").replace("&gt;", "");
            assert!(!bare.contains(['&', '<', '>']), "seed {seed}: {text}");
        }
        assert_complete(&message, &body["blocks"].to_string(), seed);
    }
}

#[test]
fn every_message_is_within_the_limits_of_teams() {
    for (seed, message) in messages() {
        let body = teams::TEAMS.render_body(&message);
        assert!(body.to_string().encode_utf16().count() * 2 <= 28_000, "seed {seed}");
        let card = &body["attachments"][0]["content"];
        assert_complete(&message, &format!("{}{}", card["body"], card["actions"]), seed);
    }
}

#[test]
fn every_event_is_within_the_limits_of_pagerduty() {
    for (seed, message) in messages() {
        let events = pagerduty::build_events(&message, "error");
        let keys: std::collections::BTreeSet<_> =
            events.iter().map(|event| event["dedup_key"].as_str()).collect();
        assert_eq!(keys.len(), message.notes.len(), "seed {seed}: shortened keys stay distinct");
        for event in &events {
            assert!(event["dedup_key"].as_str().unwrap().len() <= 255, "seed {seed}");
            assert!(event["payload"]["summary"].as_str().unwrap().len() <= 1_024, "seed {seed}");
            assert!(event.to_string().len() <= 512_000, "seed {seed}");
        }
    }
}

#[test]
fn a_mail_is_short_and_has_no_long_line() {
    for (seed, message) in messages() {
        let ada = || "ada@example.com".parse().unwrap();
        let mail = smtp::build_mail(ada(), [ada()], &message).unwrap().formatted();
        assert!(mail.len() <= 102_000 && mail.is_ascii(), "seed {seed}");
        assert!(mail.split(|byte| *byte == b'\n').all(|line| line.len() < 1_000), "seed {seed}");
        assert_complete(&message, &smtp::render_text(&message), seed);
    }
}

#[test]
fn a_webhook_body_stays_within_100_kib() {
    for (seed, mut message) in messages() {
        let note_count = webhook::WebhookNotifier.notes_per_message(&message);
        message.notes.truncate(note_count);
        assert!(note_count > 0 && webhook::render_body(&message).to_string().len() <= 102_400, "seed {seed}");
    }
}

/// The first notes are written out, and the others are counted and linked.
fn assert_complete(message: &NotificationMessage, body: &str, seed: u64) {
    let is_shown = |number: &usize| body.contains(&format!("#{number}#"));
    let shown = (0..message.notes.len()).take_while(is_shown).count();
    assert!(shown > 0 && !(shown..message.notes.len()).any(|number| is_shown(&number)), "seed {seed}");
    let rest = message.notes.len() - shown;
    assert_eq!(body.contains(LINK), rest > 0, "seed {seed}");
    assert!(rest == 0 || body.contains(&format!("and {rest} other")), "seed {seed}");
}

fn messages() -> impl Iterator<Item = (u64, NotificationMessage)> {
    (0..u64::from(fuzzing::cases(12))).map(|seed| {
        let random = &mut StdRng::seed_from_u64(seed);
        let mut message = NotificationMessage::test(&"ops".parse().unwrap(), "c".into(), Time(0));
        let (plain, long_key) = (message.notes.remove(0), text(random));
        for number in 0..[1, 2, 21, 40][random.random_range(0..4)] {
            let owners = vec![text(random); [0, 1, 4, 300][random.random_range(0..4)]];
            message.notes.push(FindingNote {
                key: format!("{long_key} {number}"),
                text: format!("#{number}#{}", text(random)),
                object: text(random),
                cause: text(random),
                next_command: text(random),
                owners,
                ..plain.clone()
            });
        }
        (seed, NotificationMessage { resolved: Vec::new(), link: Some(LINK.to_owned()), ..message })
    })
}

/// Generates a text of mixed characters, or of one repeated character.
fn text(random: &mut StdRng) -> String {
    let first = random.random_range(0..LETTERS.len());
    let letters = if random.random() { &LETTERS[..] } else { &LETTERS[first..=first] };
    let length = [0, 7, 60, 250, 3_100][random.random_range(0..5)];
    (0..length).map(|_| letters[random.random_range(0..letters.len())]).collect()
}
