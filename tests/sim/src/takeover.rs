//! An operator who declares credentials for logins that are in use, without giving Revolve their passwords, and then aborts
//! their first rotations.

use std::{sync::Arc, time::Duration};

use cluster::sim::time;
use model::{
    command::{AbortRotation, Command, PutCredential, PutSchedule, TriggerSchedule},
    name::CredentialName,
    process::rotation::RotationStage,
    resource::credential::Strategy,
    time::Span,
    timing::Timing,
};

use crate::{
    client::SimClient,
    member::any_node,
    secrets::Secret,
    setup::{self, ADMIN},
    world::World,
};

/// The numbers of this operator's credentials follow those that other clients declare.
const CREDENTIAL_NUMBERS: std::ops::RangeInclusive<u64> = 10..=14;
/// The credential with this number names the administrative user by mistake.
const ADMIN_NUMBER: u64 = 11;
/// Higher than any fence or adopted secret.
const UNKNOWN_SECRET: Secret = 2_000_000;
const POLL_INTERVAL: Duration = Duration::from_millis(2);
const PREPARE_TIMEOUT: Duration = Duration::from_secs(3);

/// The credential of the administrative user. No rotation of it can succeed.
pub(crate) fn admin_credential() -> CredentialName {
    setup::credential_name(ADMIN_NUMBER)
}

/// Takes over one login after another until faults end.
pub(crate) async fn run(world: Arc<World>, mut operator: SimClient) {
    for number in CREDENTIAL_NUMBERS {
        let credential = prepare_login(&world, &mut operator, number);
        let timing = Timing::Every { period: Span::days(365), phase: Span(0) };
        let schedule = PutSchedule { timing, ..setup::schedule(number, &mut operator.rng) };
        let first_user = credential.strategy.next_username(None).to_owned();
        let (name, trigger) = (credential.name.clone(), TriggerSchedule { name: schedule.name.clone() });
        for command in [Command::from(credential), schedule.into()] {
            while !send(&world, &mut operator, command.clone()).await {
                time::sleep(operator.rng.millis(100..=500)).await;
                if world.have_faults_ended() {
                    return;
                }
            }
        }
        // The first rotation stops at a missing right. Once that is granted, the second abort races with the install.
        for lacks_right in [true, false] {
            world.target.set_protected(&first_user, lacks_right || first_user == ADMIN);
            send(&world, &mut operator, trigger.clone().into()).await;
            abort_after_prepare(&world, &mut operator, &name).await;
            time::sleep(operator.rng.millis(1_000..=6_000)).await;
        }
    }
}

/// Lets an application log in as one of the credential's users, and returns the credential.
fn prepare_login(world: &World, operator: &mut SimClient, number: u64) -> PutCredential {
    let user = |suffix| format!("unadopted_{number}{suffix}");
    let strategy = match number {
        ADMIN_NUMBER => Strategy::SingleUser { username: ADMIN.into() },
        _ if operator.rng.permille(300) => Strategy::SingleUser { username: user("") },
        _ => Strategy::AlternatingUsers { usernames: [user("_a"), user("_b")] },
    };
    if let Some(user) = operator.rng.one_of(&strategy.usernames()).filter(|user| **user != ADMIN) {
        world.target.add_unadopted_login(user, UNKNOWN_SECRET + number);
    }
    PutCredential { strategy, ..setup::credential(number, None) }
}

/// Aborts about when the candidate is on its way to the target, so that it may or may not arrive.
async fn abort_after_prepare(world: &World, operator: &mut SimClient, credential: &CredentialName) {
    let prepared = async {
        loop {
            let state = world.checker.reference();
            let id = state.credentials().get(credential).and_then(|row| row.rotation);
            match id.and_then(|id| state.rotations().get(&id)) {
                Some(rotation) if rotation.stage != RotationStage::Prepare => return rotation.id,
                Some(_) | None => time::sleep(POLL_INTERVAL).await,
            }
        }
    };
    let Some(id) = time::with_timeout(PREPARE_TIMEOUT, prepared).await else { return };
    if operator.rng.permille(500) {
        time::sleep(operator.rng.millis(1..=150)).await;
    }
    send(world, operator, AbortRotation { id, reason: "not yet".into() }.into()).await;
}

/// Returns whether the command is known to have succeeded. Sends nothing once faults have ended.
async fn send(world: &World, operator: &mut SimClient, command: Command) -> bool {
    let Some(node) = any_node(&world.members, &mut operator.rng) else { return false };
    if world.have_faults_ended() {
        return false;
    }
    operator.propose(&node, command).await
}
