//! What a break-glass role may do, as its target says. The state has only fingerprints of rights, so the target is asked while
//! somebody has to decide, and its answer is kept for a minute. No page waits for it.

use std::{
    collections::{BTreeMap, BTreeSet},
    sync::{Arc, Mutex, MutexGuard, PoisonError},
    time::{Duration, Instant},
};

use model::name::TargetName;

use crate::{reconcile::task, service::context::ServiceContext};

const TTL: Duration = Duration::from_secs(60);
const TIMEOUT: Duration = Duration::from_secs(20);
/// After this long, an answer is not shown even while a new one is awaited.
const FORGOTTEN_AFTER: Duration = Duration::from_secs(120);

#[derive(Clone)]
pub(super) enum Answer {
    Awaited,
    Rights(Arc<BTreeSet<String>>),
    /// Targets of this kind do not say.
    Untold,
    Failed(String),
}

type Answers = BTreeMap<(TargetName, String), (Instant, Answer)>;

#[derive(Default)]
pub(crate) struct RoleRights(Mutex<Answers>);

impl RoleRights {
    /// The last answer. It asks again when that is too old.
    pub(super) fn of(context: &Arc<ServiceContext>, target: &TargetName, role: &str) -> Answer {
        let key = (target.clone(), role.to_owned());
        let mut answers = context.role_rights.lock();
        answers.retain(|_, (asked, _)| asked.elapsed() < FORGOTTEN_AFTER);
        let last = match answers.get(&key) {
            Some((asked, answer)) if asked.elapsed() < TTL => return answer.clone(),
            Some((_, answer)) => answer.clone(),
            None => Answer::Awaited,
        };
        answers.insert(key.clone(), (Instant::now(), last.clone()));
        let context = Arc::clone(context);
        tokio::spawn(async move {
            let answer = ask(&context, &key.0, &key.1).await.unwrap_or_else(Answer::Failed);
            context.role_rights.lock().insert(key, (Instant::now(), answer));
        });
        last
    }

    fn lock(&self) -> MutexGuard<'_, Answers> {
        self.0.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

async fn ask(context: &ServiceContext, target: &TargetName, role: &str) -> Result<Answer, String> {
    let state = context.consensus.local();
    if state.is_observing() {
        return Err("no target is asked until the restore is confirmed".to_owned());
    }
    let check = task::check(&state, &*context.keys, target, None).map_err(|error| error.to_string())?;
    let watched = Some([role.to_owned()].into());
    let survey = workers::survey(check, watched, Arc::clone(&context.tools), TIMEOUT).await;
    let accounts = survey.map_err(|fault| fault.message)?.and_then(|survey| survey.accounts);
    let rights = accounts.and_then(|mut accounts| accounts.rights.remove(role));
    Ok(rights.map_or(Answer::Untold, |rights| Answer::Rights(Arc::new(rights))))
}
