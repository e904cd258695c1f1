//! Plain words for the released names that JSON, flags and stored data use. Unknown input is returned unchanged.

/// Phrases in stored rotation notes, and what is shown instead.
const NOTE_PHRASES: [(&str, &str); 13] = [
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
    ("retired all the same", "the rotation continues anyway"),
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

/// Rewords a note from a rotation's history, whose stored text cannot change.
#[must_use]
pub fn step_note(note: &str) -> String {
    NOTE_PHRASES.into_iter().fold(note.to_owned(), |text, (stored, shown)| text.replace(stored, shown))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_reworded_note_keeps_its_details() {
        assert_eq!(
            step_note("done: 2 sessions cut; not at b: down"),
            "done: 2 sessions closed; not at b: down"
        );
        assert_eq!(step_note("a note of a later release"), "a note of a later release");
    }
}
