//! Misuse: the survey of targets, from which the state machine derives its findings.

pub(crate) mod target_survey;
