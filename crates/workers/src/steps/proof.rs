//! Judges whether tests prove that a version is refused. These rules hold for every kind of target:
//!
//! - A test that refuses everything proves nothing, so a refusal needs a *control* at the same place: the value that stays in
//!   use is accepted there now. If there is no such value, or it gets no response, the refused value must have been accepted
//!   there before. An independent place, such as an SSH host, gives the same response when it refuses everything, so only the
//!   test just before the retirement counts there.
//! - A recent verification of the new password serves as that control, if no step has changed the target since.
//! - If the target declares a delay, a refusal is provisional until that has passed and the tests have agreed for a while.

use std::{collections::BTreeMap, time::Duration};

use futures::future::{OptionFuture, join};
use model::{
    evidence::{PlaceTest, RefusalControl, RefusalExceptions},
    process::attempt::{FailureClass, PlaceObservation, PlaceStatus, StepOutcome, VersionObservation},
    time::{Span, Time},
};
use provider_sdk::{
    Fault, KeyRules, Login, PlaceKind, Probe, Provider, TargetPlace, ValueOrigin, rights::find_account_change,
};

use super::{
    StepTools, done, join_notes, open_sessions, own_keys,
    places::{to_observation, without_gaps},
    proxy,
    publish::is_replacement,
    retry_delay, revived, steady,
};
use crate::deadline;
use crate::task::{OpenedVersion, RotationContext, StepTask};

/// How long the test of a revoked value may delay its retirement.
pub(super) const LAST_TEST_TIMEOUT: Duration = Duration::from_secs(1);
/// How long a place that still accepts a revoked value, such as a lagging replica, may delay its replacement. From then on
/// it is retried like one that is down.
const MAX_LAG_WAIT: Span = Span::seconds(3);
/// How long a value is kept while its refusal has no control, and the bounds of the pause between its tests.
const MAX_CONTROL_WAIT: Span = Span::days(1);
const CONTROL_PAUSES: (Span, Span) = (Span(500), Span::minutes(15));
/// How old a verification may be to serve as the control.
const FRESH_VERIFICATION: Span = Span::seconds(10);
/// A target's only place has no name.
const ONLY_PLACE: &str = "";

pub(super) const NO_CONTROL: &str = "this test has not accepted any value here";

pub(super) type PlaceProbes = Vec<(String, Probe)>;

/// Whether a version has to be tested just before it is retired, because its refusal may get no other control, or because
/// it is not known to have started working.
pub(super) fn needs_last_test(
    task: &StepTask,
    rotation: &RotationContext,
    tools: &dyn StepTools,
    version: u32,
) -> bool {
    let (known, rules) = (rotation.proof.evidence_of(version), tools.key_rules(&task.target));
    // Independent places have no other control. If the step has failed there, they all still have the version.
    let may_be_retired = known.retired.is_some() || (task.failures > 0 && !rules.has_independent_places);
    if !rotation.proof.keeps_evidence || may_be_retired {
        return false;
    }
    let (was_accepted, gets_successor) = (!known.accepted.is_empty(), rotation.proof.expects_replacement);
    // An earlier acceptance alone is not enough, because a place may have been down or unknown then. Only databases end many
    // logins at once. Their replacements are quick, so a successor is enough there. Other targets need both.
    let has_control = gets_successor && (rules.ends_many_at_once || was_accepted);
    let may_lack_control = rotation.survivor.is_none() && (rules.has_independent_places || !has_control);
    may_lack_control || may_start_working_late(rotation, version, rules)
}

/// Whether each server that could be tested now has accepted the version before, so that a last test would add nothing.
pub(super) fn was_accepted_at_each(rotation: &RotationContext, version: u32, places: &[TargetPlace]) -> bool {
    let known = rotation.proof.evidence_of(version);
    let servers: Vec<_> = places.iter().filter(|place| place.kind == PlaceKind::Server).collect();
    let mut available = servers.iter().filter(|server| server.unavailable_reason.is_none());
    !known.accepted.is_empty()
        && available
            .all(|server| accepted_before(&known.accepted, &server.name, servers.len() == 1).is_some())
}

/// Runs the tests of [`needs_last_test`].
pub(super) async fn last_acceptances(
    task: &StepTask,
    rotation: &RotationContext,
    tools: &dyn StepTools,
    provider: &dyn Provider,
) -> Vec<VersionObservation> {
    let mut accepted = Vec::new();
    for version in rotation.retiring.iter().filter(|it| needs_last_test(task, rotation, tools, it.number)) {
        let probes = deadline::at_most(LAST_TEST_TIMEOUT, provider.probe_everywhere(&version.login))
            .await
            .unwrap_or_default();
        let working = probes.into_iter().filter(|(_, probe)| probe.is_accepted());
        accepted.extend(working.map(|(place, probe)| to_observation(version.number, place, probe)));
    }
    accepted
}

/// Tries each version at each place; all must refuse it. An unreachable place stays pending, provided that others answered.
pub(super) async fn prove_refused(
    task: &StepTask,
    rotation: &RotationContext,
    tools: &dyn StepTools,
    provider: &dyn Provider,
) -> Result<StepOutcome, Fault> {
    let rules = tools.key_rules(&task.target);
    let (tested, judge) = run_tests(task, rotation, tools, provider).await?;
    let (mut notes, mut places) = (Vec::new(), Vec::new());
    for (version, probes) in tested {
        let name = &version.login.principal;
        let mut observations = judge.judge(version.number, name, probes);
        Box::pin(doubt_kept_key(task, tools, provider, &judge, version, &mut observations)).await?;
        if let [first, ..] = &mut observations[..]
            && first.found == PlaceStatus::Refused
        {
            match revived::name_to_watch(task, rotation, tools, provider, &version.login).await {
                Ok(listed_as) => first.test.listed_as = listed_as,
                Err(fault) => {
                    notes.push(format!("Revolve will not notice if `{name}` is enabled again: {fault}"))
                }
            }
        }
        proxy::keep_missed_pooler(task, rotation, version.number, &mut observations);
        let is_refused_somewhere = observations.iter().any(|it| it.found == PlaceStatus::Refused);
        if is_refused_somewhere {
            let at_proxy = proxy::test_retired_login(task, rotation, provider, version, &observations).await;
            match at_proxy {
                Ok(place) => observations.extend(place),
                Err(note) => notes.push(note),
            }
        }
        observations.extend(open_sessions::recorded_exception(rotation, version.number));
        let delays_replacement =
            is_replacement(rotation) && judge.since_retirement(version.number) >= MAX_LAG_WAIT;
        // A place that still accepts the version normally fails the step. In these cases it only stays pending.
        let may_stay_pending = (delays_replacement && (is_refused_somewhere || rules.may_cache_keys))
            || (is_refused_somewhere && retry_closes_current_sessions(task, rotation, rules, name));
        for observation in observations {
            let mut observation = keep_pending_if_missed(rotation, rules, version.number, observation);
            let still_works =
                observation.found == PlaceStatus::Works && observation.test.repeat_after.is_none();
            if still_works && may_stay_pending {
                observation = PlaceObservation::new(
                    observation.place,
                    PlaceStatus::NotReached,
                    "it still logs in there",
                );
            } else if still_works {
                let message = describe_acceptance(task, version.number, name, &observation);
                return Ok(StepOutcome::StillLive {
                    message,
                    retry_after: retry_delay(task, tools, FailureClass::Retryable),
                });
            }
            notes.push(describe(name, &observation));
            places.push(VersionObservation { version: version.number, observation });
        }
    }
    // Revived logins are looked up instead of tried, because their values are erased. A test of the current value is
    // therefore no control for them.
    let without_current = RefusalJudge { current: None, ..judge };
    for (login, probe) in revived::probe_all(task, rotation, tools, provider).await? {
        for observation in
            without_current.judge(login.version, &login.principal, vec![(String::new(), probe)])
        {
            notes.push(describe(&login.principal, &observation));
            places.push(VersionObservation { version: login.version, observation });
        }
    }
    let note = summarize(notes, &places);
    Ok(if places.is_empty() { done(note) } else { StepOutcome::observed(note, places) })
}

/// Marks the refusals of a version as not proven while the target may still have its key, as after a lookup at another
/// account.
async fn doubt_kept_key(
    task: &StepTask,
    tools: &dyn StepTools,
    provider: &dyn Provider,
    judge: &RefusalJudge<'_>,
    version: &OpenedVersion,
    observations: &mut [PlaceObservation],
) -> Result<(), Fault> {
    let is_refusal = |status: PlaceStatus| matches!(status, PlaceStatus::Refused | PlaceStatus::RefusedSoFar);
    if !observations.iter().any(|it| is_refusal(it.found))
        || tools.capabilities(&task.target)?.origin != ValueOrigin::Issued
    {
        return Ok(());
    }
    let rotation = judge.rotation;
    let account_change = if task.target.profile().is_tested_by_lookup {
        let recorded = rotation.proof.recorded_rights.as_ref();
        find_account_change(provider.inspector(), &rotation.strategy, recorded).await
    } else {
        Ok(None)
    };
    let may_repeat = !matches!(account_change, Ok(Some(_)));
    let doubt = match account_change {
        Ok(None) => own_keys::reason_to_doubt_refusal(rotation, version, judge.rules, provider).await,
        Ok(Some(change)) => Ok(Some(format!("{change}, so delete the key at the former one"))),
        Err(fault) => Err(fault),
    };
    let reason = match doubt {
        Ok(None) => return Ok(()),
        Ok(Some(reason)) => reason,
        Err(fault) if fault.class.is_transient() && task.failures < open_sessions::MAX_RETRIES => {
            return Err(fault);
        }
        Err(fault) => format!("failed to check whether its key is gone: {fault}"),
    };
    for observation in observations.iter_mut().filter(|it| is_refusal(it.found)) {
        *observation = judge.unproven(version.number, observation.clone(), &reason);
        // The replacement records the id of the other account, so a later lookup would pass for a proof.
        if !may_repeat {
            observation.test.repeat_after = None;
        }
    }
    Ok(())
}

/// Joins the notes of a proof. Its exceptions come first, because the history and the audit log may shorten the text.
pub(super) fn summarize(notes: Vec<String>, places: &[VersionObservation]) -> String {
    let exceptions = RefusalExceptions::from_places(places.iter().map(|place| &place.observation));
    join_notes(exceptions.map(|it| it.to_string()).into_iter().chain(notes).collect())
}

/// Whether repeating a retirement at every place would also close the sessions of the value that stays in use.
fn retry_closes_current_sessions(
    task: &StepTask,
    rotation: &RotationContext,
    rules: KeyRules,
    user: &str,
) -> bool {
    rotation.proof.keeps_evidence
        && !rules.has_independent_places
        && !task.target.profile().has_key_ring
        && rotation.survivor.as_ref().is_some_and(|survivor| survivor.login.principal == user)
}

/// Tries the retiring versions, and their control.
async fn run_tests<'a>(
    task: &StepTask,
    rotation: &'a RotationContext,
    tools: &dyn StepTools,
    provider: &dyn Provider,
) -> Result<(Vec<(&'a OpenedVersion, PlaceProbes)>, RefusalJudge<'a>), Fault> {
    let rules = tools.key_rules(&task.target);
    let test_retiring = async {
        let mut all = Vec::new();
        for version in &rotation.retiring {
            let delay = refusal_delay(rotation, version.number, rules);
            all.push((
                version,
                steady::probe_for_refusal(task, tools, provider, &version.login, delay).await?,
            ));
        }
        Ok::<_, Fault>(all)
    };
    let run_control = RefusalJudge::new(rotation, rules, provider);
    let Some(judge) = RefusalJudge::from_verification(rotation, rules) else {
        let (tested, judge) = join(test_retiring, run_control).await;
        return Ok((tested?, judge));
    };
    let tested = test_retiring.await?;
    let is_single_place = tested.iter().all(|(_, probes)| probes.len() == 1);
    Ok((tested, if is_single_place { judge } else { run_control.await }))
}

/// An independent place at which the version could not be ended still accepts it. It is retried like one that is down.
fn keep_pending_if_missed(
    rotation: &RotationContext,
    rules: KeyRules,
    version: u32,
    observation: PlaceObservation,
) -> PlaceObservation {
    let mut earlier = rotation.places.get(&version).into_iter().flatten();
    let missed = earlier.find(|it| it.place == observation.place && it.found == PlaceStatus::NotReached);
    match missed {
        Some(missed) if rules.has_independent_places && observation.found == PlaceStatus::Works => {
            let note = format!("it still logs in there: {}", missed.note.describe());
            PlaceObservation { note: note.into(), ..missed.clone() }
        }
        Some(_) | None => observation,
    }
}

pub(super) struct RefusalJudge<'a> {
    rotation: &'a RotationContext,
    rules: KeyRules,
    /// The value that stays in use, and how each place has responded to it.
    current: Option<(&'a Login, PlaceProbes)>,
}

impl<'a> RefusalJudge<'a> {
    /// Runs the control.
    pub(super) async fn new(rotation: &'a RotationContext, rules: KeyRules, provider: &dyn Provider) -> Self {
        let survivor = if rotation.retiring.is_empty() { None } else { rotation.survivor.as_ref() };
        let probes =
            survivor.map(async |version| (&version.login, provider.probe_everywhere(&version.login).await));
        Self { rotation, rules, current: OptionFuture::from(probes).await }
    }

    /// Returns `None` unless the verification at a target's only place can serve as the control.
    fn from_verification(rotation: &'a RotationContext, rules: KeyRules) -> Option<Self> {
        if !rules.has_one_password {
            return None;
        }
        let survivor = rotation.survivor.as_ref()?;
        let accepted = &rotation.proof.evidence_of(survivor.number).accepted;
        let is_fresh = rotation.proof.now.since(*accepted.get(ONLY_PLACE)?) <= FRESH_VERIFICATION;
        let is_same_user =
            rotation.retiring.iter().all(|old| old.login.principal == survivor.login.principal);
        let current = Some((&survivor.login, vec![(String::new(), Probe::Live)]));
        (is_fresh && is_same_user && accepted.len() == 1).then_some(Self { rotation, rules, current })
    }

    /// Turns the responses to one version into its status at each place.
    pub(super) fn judge(&self, version: u32, principal: &str, probes: PlaceProbes) -> Vec<PlaceObservation> {
        let is_only_place = without_gaps(&probes).count() == 1;
        let delay = refusal_delay(self.rotation, version, self.rules);
        let judge_place = |(place, probe)| {
            let observation = to_observation(version, place, probe).observation;
            match observation.found {
                PlaceStatus::Refused => {
                    match self.find_control(version, principal, &observation.place, is_only_place) {
                        Ok(control) => self.controlled_refusal(version, observation, control, delay),
                        Err(reason) => self.unproven(version, observation, reason),
                    }
                }
                PlaceStatus::Works if self.since_retirement(version) < delay => {
                    self.early_acceptance(version, observation, delay)
                }
                PlaceStatus::Works
                | PlaceStatus::NotReached
                | PlaceStatus::CannotBeAsked
                | PlaceStatus::RefusedSoFar
                | PlaceStatus::NotProven => observation,
            }
        };
        probes.into_iter().map(judge_place).collect()
    }

    fn find_control(
        &self,
        version: u32,
        principal: &str,
        place: &str,
        is_only_place: bool,
    ) -> Result<RefusalControl, &'static str> {
        let current = self.current.as_ref().and_then(|(login, probes)| {
            // An account such as `app@10.%` is named after its user, so the current user's account has another name.
            let account = place.strip_prefix(principal).map(|rest| format!("{}{rest}", login.principal));
            probes.iter().find(|(name, _)| name == place || Some(name) == account.as_ref())
        });
        match current.map(|(_, probe)| probe) {
            Some(Probe::Live | Probe::Admitted(_)) => return Ok(RefusalControl::AcceptsCurrent),
            Some(Probe::Refused(_)) => return Err("the same test refuses the current value too"),
            Some(Probe::Unknown(_) | Probe::Untestable(_)) | None => {}
        }
        let known = self.rotation.proof.evidence_of(version);
        let control = accepted_before(&known.accepted, place, is_only_place).ok_or(NO_CONTROL)?;
        // The last test is recorded together with the retirement, so the two have the same time.
        let is_outdated = matches!(control, RefusalControl::AcceptedBefore(at) if known.retired.is_some_and(|end| at < end));
        if is_outdated && self.rules.has_independent_places {
            return Err(
                "this test did not accept it just before its removal, so every value may be refused here",
            );
        }
        Ok(control)
    }

    fn controlled_refusal(
        &self,
        version: u32,
        mut observation: PlaceObservation,
        control: RefusalControl,
        delay: Span,
    ) -> PlaceObservation {
        observation.test.control = Some(control);
        let is_steady = || {
            steady::is_steady(self.rotation, version, &observation.place, PlaceStatus::RefusedSoFar, delay)
        };
        if delay > Span(0) && !(self.since_retirement(version) >= delay && is_steady()) {
            observation.found = PlaceStatus::RefusedSoFar;
            let result = observation.note.describe();
            observation.note =
                format!("the target can take {delay} to refuse it everywhere; {result}").into();
            observation.test.repeat_after = Some(steady::pause(delay));
        }
        observation
    }

    /// The test is repeated while a value exists, or is about to exist, that can become its control.
    fn unproven(&self, version: u32, observation: PlaceObservation, reason: &str) -> PlaceObservation {
        let waited = self.since_retirement(version);
        let may_get_control = self.current.is_some() || self.rotation.proof.expects_replacement;
        let pause = Span(waited.0 / 4).clamp(CONTROL_PAUSES.0, CONTROL_PAUSES.1);
        let repeat_after = (may_get_control && waited < MAX_CONTROL_WAIT).then_some(pause);
        PlaceObservation {
            found: PlaceStatus::NotProven,
            note: format!("{reason}; {}", observation.note.describe()).into(),
            test: PlaceTest { repeat_after, ..PlaceTest::default() },
            ..observation
        }
    }

    fn early_acceptance(
        &self,
        version: u32,
        mut observation: PlaceObservation,
        delay: Span,
    ) -> PlaceObservation {
        // A target may report a new key as missing, and thus ignore its deletion. A pending place is retired again.
        if may_start_working_late(self.rotation, version, self.rules) {
            observation.found = PlaceStatus::NotReached;
            observation.note = "it works after its deletion, so it is deleted again".into();
        } else {
            observation.note = format!("the target can take {delay} to refuse the old value").into();
            observation.test.repeat_after = Some(steady::pause(delay));
        }
        observation
    }

    fn since_retirement(&self, version: u32) -> Span {
        let retired = self.rotation.proof.evidence_of(version).retired;
        retired.map_or(self.rotation.waited, |at| self.rotation.proof.now.since(at))
    }
}

pub(super) fn accepted_before(
    accepted: &BTreeMap<String, Time>,
    place: &str,
    is_only_place: bool,
) -> Option<RefusalControl> {
    let unnamed = if is_only_place { accepted.get(ONLY_PLACE) } else { None };
    accepted.get(place).or(unnamed).map(|at| RefusalControl::AcceptedBefore(*at))
}

/// Whether the version was retired before any test had accepted it, at a target where new values need time.
fn may_start_working_late(rotation: &RotationContext, version: u32, rules: KeyRules) -> bool {
    rules.usable_after > Span(0)
        && rotation.proof.keeps_evidence
        && rotation.proof.evidence_of(version).accepted.is_empty()
}

fn refusal_delay(rotation: &RotationContext, version: u32, rules: KeyRules) -> Span {
    let until_usable =
        if may_start_working_late(rotation, version, rules) { rules.usable_after } else { Span(0) };
    rules.refused_after.max(until_usable)
}

pub(super) fn describe(name: &str, PlaceObservation { place, found, note, .. }: &PlaceObservation) -> String {
    let status = if *found == PlaceStatus::Refused { String::new() } else { format!("{}, ", found.as_str()) };
    format!("`{name}`{}: {status}{}", place_suffix(place), note.describe())
}

pub(super) fn describe_acceptance(
    task: &StepTask,
    version: u32,
    name: &str,
    observation: &PlaceObservation,
) -> String {
    let place = place_suffix(&observation.place);
    match observation.note.describe().as_str() {
        "" if task.target.profile().has_key_ring => {
            format!("version {version} of `{name}` is still accepted{place}")
        }
        "" => format!("`{name}` still logs in{place}"),
        reason => format!("the password of `{name}` is still accepted{place}: {reason}"),
    }
}

fn place_suffix(place: &str) -> String {
    if place.is_empty() { String::new() } else { format!(" at {place}") }
}
