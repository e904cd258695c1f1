//! A value is found wherever a line break falls in it.

use super::*;

const VALUES: [&str; 3] = ["rv1sEn82fHYOxhMeDP717amUtbicuLMGfqAiSUd0", VALUE, "k8Zq;T7m \"w2&for.tests"];

fn fold(text: &str, width: usize) -> Vec<&str> {
    text.as_bytes().chunks(width).map(|line| str::from_utf8(line).unwrap()).collect()
}

/// Starts the value in every column, and expects the line on which it starts.
#[track_caller]
fn assert_joined(value: &str, width: usize, wrap: impl Fn(Vec<&str>) -> String) {
    for offset in 0..width {
        let text = wrap(fold(&format!("{} {value} and more", "~".repeat(offset)), width));
        let report = search(&text, &[value]).unwrap();
        let index = position_of(&report, value).unwrap_or_else(|| panic!("{text}"));
        let listed = report.scrubber([index]).locations(&[index]).listed;
        assert!(listed.contains(&format!("input:{}", 1 + (offset + 1) / width)), "{listed:?}\n{text}");
    }
}

#[test]
fn folded_lines_are_joined_in_plain_text_and_in_logs() {
    let coloured: fn(usize, &str) -> String = |_, line| format!("\x1b[31m{line}\x1b[0m\n");
    for frame in [LINE_FRAMES[0], LINE_FRAMES[4], LINE_FRAMES[6], coloured] {
        for (value, width) in VALUES.into_iter().flat_map(|value| [(value, 8), (value, 16), (value, 60)]) {
            assert_joined(value, width, |lines| framed(&lines.join("\n"), frame));
        }
    }
}

#[test]
fn soft_breaks_are_joined_without_a_mail_header() {
    for (value, ending) in VALUES.into_iter().flat_map(|value| [(value, "=\n"), (value, "=\r\n")]) {
        assert_joined(value, 75, |lines| lines.join(ending));
    }
    let report = search(format!("{:>75}=\n=BC=C3=9Fe-2027", "Gr=C3"), &["Grüße-2027"]).unwrap();
    assert!(position_of(&report, "Grüße-2027").is_some());
}

#[test]
fn cells_that_psql_has_wrapped_are_joined() {
    for (start, between) in [("  1 | ", ".| some\n    |."), (" ", ".\n."), ("  1 │ ", "…\n    │…")] {
        for (value, width) in VALUES.into_iter().flat_map(|value| [(value, 10), (value, 26)]) {
            assert_joined(value, width, |lines| format!("{start}{}\n", lines.join(between)));
        }
    }
}
