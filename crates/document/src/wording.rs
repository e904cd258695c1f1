//! Plain words for the released names that JSON, flags and stored data use. Unknown input is returned unchanged.

/// How stored rotation notes begin, and what is shown instead.
const NOTE_OPENINGS: [(&str, &str); 13] = [
    // The refusal of a store has this class too, so that it is retried without a limit.
    ("failed (unreachable): store `", "held up by store `"),
    ("candidate sealed", "the new value was generated and stored encrypted"),
    ("every required consumer has moved", "every required consumer has acknowledged"),
    ("done: no stores beside `builtin`", "published; the credential has no external store"),
    (" session cut", " session closed"),
    (" sessions cut", " sessions closed"),
    ("the target does not tell who uses", "the target does not report who uses"),
    ("abort asked for: ", "rollback requested: "),
    ("asked to go on", "resumed on request"),
    ("waits for no job any more", "no longer waits for a job"),
    ("turned around by a revocation", "reversed by a revocation"),
    ("overlap over without ", "the overlap ended without an acknowledgement from "),
    (
        "it does not get better by itself: the version before is put back",
        "the failure persists, so the rotation rolls back",
    ),
];

/// Describes the stage of a rotation.
#[must_use]
pub fn stage(name: &str) -> &str {
    match name {
        "prepare" => "preparing",
        "install" => "setting the new value",
        "uncertain" => "checking whether it was set",
        "distribute" => "waiting for verifiers",
        "verify" => "testing the new value",
        "publish" => "publishing",
        "drain" => "waiting for applications",
        "retire" => "disabling the old value",
        "sever" => "closing old sessions",
        "prove-refused" => "testing the old value",
        "rollback" => "rolling back",
        "quarantined" => "stopped",
        "settled" => "completed",
        "aborted" => "rolled back",
        other => other,
    }
}

/// Describes why something was revoked.
#[must_use]
pub fn reason_code(name: &str) -> &str {
    match name {
        "unspecified" => "not specified",
        "key-compromise" => "leaked",
        "affiliation-changed" => "owner or workload changed",
        "superseded" => "replaced",
        "cessation-of-operation" => "no longer needed",
        "hold" => "on hold",
        "privilege-withdrawn" => "access withdrawn",
        "break-glass-ended" => "emergency access ended",
        other => other,
    }
}

/// Describes the state of a version. Only its evidence says whether the target accepts it.
#[must_use]
pub fn version_state(name: &str) -> &str {
    match name {
        "prepared" => "not published yet",
        "active" => "current",
        "tainted" => "being replaced",
        "destroyed" => "erased",
        other => other,
    }
}

/// Rewords a note from a rotation's history, whose stored text cannot change. A phrase matches only where Revolve
/// writes it, so that a user's reason or a target's error is left unchanged.
#[must_use]
pub fn step_note(note: &str) -> String {
    // The result of a step follows `done: `, and may begin with a count.
    let result = note.trim_start_matches("done: ").trim_start_matches(|c: char| c.is_ascii_digit());
    let lead = note.strip_suffix(result).unwrap_or_default();
    let text = replace_opening(note)
        .or_else(|| replace_opening(result).map(|shown| format!("{lead}{shown}")))
        .unwrap_or_else(|| note.to_owned());
    if note.starts_with("overlap over")
        && let Some(cause) = text.strip_suffix("retired all the same, as its policy says")
    {
        return format!("{cause}the rotation continues anyway, as its policy says");
    }
    text
}

fn replace_opening(text: &str) -> Option<String> {
    NOTE_OPENINGS
        .into_iter()
        .find_map(|(stored, shown)| text.strip_prefix(stored).map(|rest| format!("{shown}{rest}")))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_reason_is_never_reworded() {
        for (phrase, _) in NOTE_OPENINGS {
            let reason = format!("{phrase}: retired all the same, as its policy says");
            assert_eq!(
                step_note(&format!("abort asked for: {reason}")),
                format!("rollback requested: {reason}")
            );
        }
    }

    #[test]
    fn a_reworded_note_keeps_its_details() {
        assert_eq!(
            step_note("done: 2 sessions cut; not at b: down"),
            "done: 2 sessions closed; not at b: down"
        );
        assert_eq!(step_note("failed (unreachable): store `kv`: denied"), "held up by store `kv`: denied");
        assert_eq!(step_note("a note of a later release"), "a note of a later release");
    }
}
