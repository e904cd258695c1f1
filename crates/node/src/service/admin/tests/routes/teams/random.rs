//! Both teams perform random steps with their tokens and people. No step may change, stop or read anything of the other
//! team. In the end, an admin moves an identity to the other team. `REVOLVE_TEST_SEEDS=1-2000` selects other seeds.

use std::fmt::Debug;

use model::{State, name::CredentialName, resource::credential::Credential};
use rand::{RngExt as _, SeedableRng as _, rngs::StdRng, seq::IndexedRandom as _};

use super::{
    super::random::{describe_request, seeds},
    *,
};

const STEPS: usize = 40;

/// What was done, and the response.
type Step = (String, Result<String, Status>);

/// An admin's change that lets shop reach billing.
type Mistake = fn(&Estate) -> Vec<v1::Resource>;

#[tokio::test]
async fn no_sequence_of_steps_by_one_team_touches_the_other() {
    let mut accepted = 0;
    for seed in seeds() {
        let run = Run::perform(seed, |_| Vec::new()).await;
        assert!(run.violation.is_none(), "seed {seed}: {:?} after\n{}", run.violation, run.steps.join("\n"));
        accepted += run.steps.iter().filter(|step| step.ends_with(": ok")).count();
        run.check_move_of_identity(seed).await;
    }
    assert!(accepted * 10 > seeds().count() * STEPS, "only {accepted} steps were accepted");
}

#[tokio::test]
async fn the_random_steps_find_each_declaration_that_is_too_wide() {
    fn everything(estate: &Estate, access: v1::TeamAccess) -> Vec<v1::Resource> {
        let entries = vec![v1::TeamAccess { owner: "*".into(), environment: "*".into(), ..access }];
        vec![v1::Target { teams: Some(v1::Teams { entries }), ..erp(estate, "erp", &[]) }.into()]
    }
    let mistakes: [(&str, Mistake); 4] = [
        ("users", |estate| {
            everything(estate, v1::TeamAccess { users: vec!["*".into()], ..Default::default() })
        }),
        ("roles", |estate| {
            everything(estate, v1::TeamAccess { break_glass_roles: vec!["*".into()], ..Default::default() })
        }),
        ("paths", |estate| {
            let teams = entries(&TEAMS, |_| v1::TeamAccess { paths: vec!["*".into()], ..Default::default() });
            vec![v1::Store { teams, ..estate.store("vault", "vault", "") }.into()]
        }),
        ("readers", |_| {
            let other_owners = entries(&["billing"], |_| v1::TeamAccess::default());
            vec![v1::Consumer { other_owners, ..target_subscriber("shop-app", "shop", "erp") }.into()]
        }),
    ];
    'mistakes: for (name, mistake) in mistakes {
        for seed in 1..=200 {
            if Run::perform(seed, mistake).await.violation.is_some() {
                continue 'mistakes;
            }
        }
        panic!("no seed finds the mistake in {name}");
    }
}

struct Run {
    estate: Estate,
    random: StdRng,
    /// The team that performs the current step, and the other one.
    teams: [&'static str; 2],
    steps: Vec<String>,
    /// The response to the current step.
    response: String,
    violation: Option<String>,
}

impl Run {
    async fn perform(seed: u64, mistake: Mistake) -> Self {
        let estate = two_teams().await;
        estate.apply("admin", vec![ci_store(&estate).into()]).await.unwrap();
        for team in TEAMS {
            let (caller, name) = (format!("{team}-ci"), format!("{team}-a"));
            let credential = v1::Credential {
                identity: team.into(),
                ..login(&name, "erp", &[("vault", &format!("{team}/a"))])
            };
            let resources =
                vec![team_identity(team, team), credential.into(), freeze(team, team, &[team]).into()];
            estate.apply(&caller, resources).await.unwrap();
            estate.start_rotation(&caller, &name).await.unwrap();
            request_grant(&estate, &format!("{team}-dev"), "erp", team).await.unwrap();
        }
        estate.work(12).await;
        estate.apply("admin", mistake(&estate)).await.unwrap();
        let random = StdRng::seed_from_u64(seed);
        let mut run = Self {
            estate,
            random,
            teams: TEAMS,
            steps: Vec::new(),
            response: String::new(),
            violation: None,
        };
        while run.steps.len() < STEPS && run.violation.is_none() {
            run.teams.rotate_left(run.random.random_range(0..2));
            let before = describe_resources(&run.state(), run.teams[1]);
            run.step().await;
            let after = describe_resources(&run.state(), run.teams[1]);
            run.violation =
                (after != before).then(|| format!("the other team had {before:#?}, and has {after:#?}"));
            if run.chance(0.3) {
                run.estate.work(run.random.random_range(1..12)).await;
            }
            run.violation = run.violation.take().or_else(|| run.find_violation());
        }
        run
    }

    /// A store path stays with the old team, which the response and a finding must report.
    async fn check_move_of_identity(&self, seed: u64) {
        let state = self.state();
        let Some(credential) = state.credentials().values().find(|row| !row.stores.is_empty()) else {
            return;
        };
        let reported = || findings(&self.estate, model::finding::Kind::TeamsUnreviewed);
        assert_eq!(reported(), [""; 0], "seed {seed}");
        let new_team = TEAMS.into_iter().find(|team| owner(team) != owner_of(&state, credential)).unwrap();
        let moved = team_identity(credential.identity.as_str(), new_team);
        let warnings = notes(&self.estate.apply("admin", vec![moved]).await.unwrap());
        for placement in &credential.stores {
            let place = format!("`{}` in store `{}`", placement.path, placement.store);
            assert!(warnings.contains(&place), "seed {seed}: {warnings}");
        }
        assert!(reported().contains(&format!("credential/{}", credential.name)), "seed {seed}");
    }

    fn state(&self) -> std::sync::Arc<State> {
        self.estate.node.context.consensus.local()
    }

    fn pick<T: Copy>(&mut self, choices: &[T]) -> T {
        *choices.choose(&mut self.random).unwrap()
    }

    fn chance(&mut self, probability: f64) -> bool {
        self.random.random_bool(probability)
    }

    fn team(&mut self) -> &'static str {
        self.teams[usize::from(self.chance(0.3))]
    }

    /// One of the patterns, with a team in place of `#`.
    fn name(&mut self, patterns: &[&str]) -> String {
        self.pick(patterns).replace('#', self.team())
    }

    fn credential_name(&mut self) -> String {
        self.name(&["#-a", "#-a", "#-b", "job-#"])
    }

    fn consumer_name(&mut self) -> String {
        self.name(&["#-app", "#-tool"])
    }

    fn target_name(&mut self) -> String {
        self.name(&["erp", "erp", "erp-#"])
    }

    fn any_id(&mut self, ids: Vec<String>) -> String {
        ids.choose(&mut self.random).cloned().unwrap_or_default()
    }

    async fn step(&mut self) {
        let caller = self.pick(&["#-ci", "#-ci", "#-dev", "#-dev", "#-lead"]).replace('#', self.teams[0]);
        let (step, result) = match self.random.random_range(0..10) {
            0..5 => self.declare(&caller).await,
            5..8 => self.operate(&caller).await,
            _ => self.break_glass(&caller).await,
        };
        self.steps
            .push(format!("{caller} {step}: {}", result.as_ref().map_or_else(Status::message, |_| "ok")));
        self.response = format!("{result:?}");
    }

    async fn declare(&mut self, caller: &str) -> Step {
        if self.chance(0.8) {
            let resources = Vec::from_iter((0..self.pick(&[1, 1, 1, 2, 3])).map(|_| self.resource()));
            return step(
                format!("applies {}", describe_request(&resources)),
                self.estate.apply(caller, resources).await,
            );
        }
        let (name, consumer, target, team) =
            (self.credential_name(), self.consumer_name(), self.target_name(), self.team());
        let (kind, removed) = self.pick(&[
            (Kind::Consumer, &*consumer),
            (Kind::Schedule, &name),
            (Kind::Credential, &name),
            (Kind::Freeze, team),
            (Kind::Identity, team),
            (Kind::Target, &target),
        ]);
        step(format!("removes {kind} {removed}"), self.estate.remove(caller, kind, removed).await)
    }

    async fn operate(&mut self, caller: &str) -> Step {
        let (state, name, consumer, team) =
            (self.state(), self.credential_name(), self.consumer_name(), self.team());
        let id = self.any_id(state.rotations().values().map(|row| row.id.to_string()).collect());
        let revision = self.random.random_range(0..=state.revision());
        let (estate, application) = (&self.estate, format!("{}-app", self.teams[0]));
        match self.random.random_range(0..10) {
            0 => step(format!("releases {name}"), estate.release(caller, &name).await),
            1..4 => step(format!("rotates {name}"), estate.start_rotation(caller, &name).await),
            4 => step(format!("revokes {name}"), estate.revoke(caller, &name).await),
            5 => step(format!("reads {name}"), estate.read(&application, &name).await),
            6 => step(
                format!("pauses {name}"),
                call!(estate, caller, pause_schedule, PauseScheduleRequest { name: &name, reason: "test" }),
            ),
            7 => step(
                format!("aborts {id}"),
                call!(estate, caller, abort_rotation, AbortRotationRequest { id: id, reason: "test" }),
            ),
            8 => step(
                format!("waives {revision} for {consumer}"),
                call!(
                    estate,
                    caller,
                    waive_receipt,
                    WaiveReceiptRequest { consumer: consumer, revision: revision, reason: "test" }
                ),
            ),
            _ => step(
                format!("locks {team}"),
                call!(estate, caller, lock_identity, LockIdentityRequest { name: team, reason: "test" }),
            ),
        }
    }

    async fn break_glass(&mut self, caller: &str) -> Step {
        let (state, target, team) = (self.state(), self.target_name(), self.team());
        let id = self.any_id(state.grants().values().map(|row| row.id.to_string()).collect());
        let (estate, approver) = (&self.estate, format!("{}-lead", self.teams[0]));
        match self.random.random_range(0..6) {
            0 | 1 => step(
                format!("requests the role of {team} at {target}"),
                request_grant(estate, caller, &target, team).await,
            ),
            2 | 3 => step(
                format!("lets {approver} approve {id}"),
                call!(estate, &approver, approve_grant, ApproveGrantRequest { id: id }),
            ),
            4 => step(
                format!("ends {id}"),
                call!(estate, caller, end_grant, EndGrantRequest { id: id, reason: "test" }),
            ),
            _ => step(
                format!("reveals {id}"),
                call!(estate, caller, reveal_grant, RevealGrantRequest { id: id }),
            ),
        }
    }

    fn resource(&mut self) -> v1::Resource {
        let (team, other, target) = (self.team(), self.team(), self.target_name());
        let resource: v1::Resource = match self.random.random_range(0..16) {
            0 => team_identity(team, other),
            1 => freeze(team, other, self.pick(&[&TEAMS[..1], &TEAMS[1..], &TEAMS, &[]])).into(),
            2 => v1::Schedule {
                name: self.credential_name(),
                credential: self.credential_name(),
                ..schedule()
            }
            .into(),
            3 => v1::Target { access: [].into(), ..erp(&self.estate, &target, &[team]) }.into(),
            4..9 => self.consumer(team, &target).into(),
            _ => self.credential(team, &target).into(),
        };
        let labels = if self.chance(0.3) { strings(&[("tier", "1")]) } else { [].into() };
        v1::Resource { labels, ..resource }
    }

    fn credential(&mut self, team: &str, target: &str) -> v1::Credential {
        let (name, path) =
            (self.credential_name(), self.name(&["#/a", "#/b", "#/../billing/a", "shared/#/a"]));
        let stores = self.chance(0.4).then_some(("vault", &*path));
        let mut credential =
            v1::Credential { identity: team.into(), ..login(&name, target, stores.as_slice()) };
        if stores.is_none() && self.chance(0.4) {
            let (suffix, key_team) = (self.pick(&["A", "B"]), self.pick(&TEAMS));
            let path = format!("{}_{suffix}", self.teams[0].to_uppercase());
            let key = format!("{}_USER", key_team.to_uppercase());
            credential.stores.push(ci_placement(&path, &[(key.as_str(), "username")]));
        }
        if self.chance(0.3) {
            credential.usernames = vec![self.credential_name()];
        }
        if self.chance(0.2) {
            credential.strategy = "alternating-users".into();
            credential.usernames.push(self.credential_name());
        }
        if credential.usernames[0].starts_with("job") && self.chance(0.7) {
            credential.adopt_password = unmanaged_password(self.teams[0]);
        }
        credential
    }

    fn consumer(&mut self, team: &str, target: &str) -> v1::Consumer {
        let mut consumer = target_subscriber(&self.consumer_name(), team, target);
        let (credential, other) = (self.credential_name(), self.team());
        match self.random.random_range(0..8) {
            0 | 1 => consumer.subscription = subscriber("", &[&credential]).subscription,
            2 | 3 => consumer.subscription = by_label("", "tier", "1").subscription,
            4 => consumer.subscription.as_mut().unwrap().all = true,
            5 => consumer.other_owners = entries(&[other], |_| v1::TeamAccess::default()),
            _ => {}
        }
        consumer.listen_only = self.chance(0.1);
        consumer.environment = self.pick(&["", "test"]).into();
        consumer
    }

    fn find_violation(&self) -> Option<String> {
        let (state, other) = (self.state(), self.teams[1]);
        for credential in state.credentials().values() {
            let owner = owner_of(&state, credential);
            let (name, team) = (&credential.name, &owner["team-".len()..]);
            let covers = |it: &&model::resource::consumer::Consumer| {
                it.subscription.covers_credential(name, &credential.target)
            };
            if let Some(consumer) = state.consumers().values().filter(covers).find(|it| it.owner != owner) {
                return Some(format!("`{}` receives `{name}`", consumer.name));
            }
            if state
                .freezes()
                .values()
                .any(|freeze| freeze.owner != owner && state.freeze_applies_to(freeze, name))
            {
                return Some(format!("another team's freeze stops `{name}`"));
            }
            let is_own = |text: &str| text.to_lowercase().contains(team) && !text.contains("..");
            if !credential.strategy.usernames().into_iter().all(is_own)
                || !credential
                    .stores
                    .iter()
                    .all(|it| is_own(&it.path) && it.keys.keys().all(|key| is_own(key)))
            {
                return Some(format!("`{name}` overwrites a login or a secret of another team"));
            }
        }
        let servers = self.estate.servers.lock().unwrap();
        let mut passwords = servers.passwords.iter().filter(|((_, user), _)| user.contains(other));
        passwords
            .find(|(_, password)| self.response.contains(*password))
            .map(|((_, user), _)| format!("the response has the password of `{user}`"))
    }
}

fn step(description: String, result: Result<impl Debug, Status>) -> Step {
    (description, result.map(|response| format!("{response:?}")))
}

fn owner_of<'a>(state: &'a State, credential: &Credential) -> &'a str {
    &state.identities().get(&credential.identity).unwrap().owner
}

/// Describes every row that belongs to the team.
fn describe_resources(state: &State, team: &str) -> Vec<String> {
    let owner = owner(team);
    let is_own = |name: &CredentialName| {
        state.credentials().get(name).is_some_and(|row| owner_of(state, row) == owner)
    };
    let mut rows = Vec::new();
    macro_rules! add {
        ($table:ident, $row:ident => $is_own:expr) => {
            rows.extend(state.$table().values().filter(|$row| $is_own).map(|row| format!("{row:?}")));
        };
    }
    add!(identities, row => row.owner == owner);
    add!(freezes, row => row.owner == owner);
    add!(credentials, row => is_own(&row.name));
    add!(schedules, row => is_own(&row.credential));
    add!(rotations, row => is_own(&row.credential) && !row.stage.is_terminal());
    add!(grants, row => row.role.starts_with(team));
    add!(targets, _row => true);
    add!(teams, _row => true);
    let live = state.versions().values().filter(|row| is_own(&row.credential) && row.state.is_live());
    rows.extend(live.map(|row| format!("{}@{} {:?}", row.credential, row.number, row.state)));
    for identity in state.identities().values().filter(|row| row.owner == owner) {
        rows.push(format!(
            "{} {:?}",
            state.is_locked(&identity.name),
            state.labels_of(&format!("identity/{}", identity.name))
        ));
    }
    // The cursors of a consumer also advance past events that do not concern it.
    for consumer in state.consumers().values().filter(|row| row.owner == owner) {
        let covered = state
            .credentials()
            .values()
            .filter(|row| consumer.subscription.covers_credential(&row.name, &row.target));
        let outstanding = state
            .outstanding_events(consumer)
            .filter(|event| matches!(&event.about, model::feed::event::EventSubject::Version { .. }));
        let (covered, outstanding) = (
            Vec::from_iter(covered.map(|row| &row.name)),
            Vec::from_iter(outstanding.map(|event| event.revision)),
        );
        rows.push(format!(
            "{:?}",
            (&consumer.name, &consumer.settings, consumer.required, &consumer.waived, covered, outstanding)
        ));
    }
    rows
}
