//! A binding with `dryRun`: shows what it would do, without declaring a consumer or writing anything.

use std::collections::BTreeSet;

use agent::CredentialValue;
use k8s_openapi::jiff::Timestamp;
use revolve_client::proto::GetSecretRequest;

use super::{
    consumer::{authorized_credential, no_version_error},
    reconcile::BindingPass,
    report::MAX_LISTED_WORKLOADS,
    rollout::{SecretRollout, obstacles},
    secret::{BoundSecret, SecretRevision},
    spec::{BindingPreview, WorkloadAction, WorkloadPreview},
    users::{PodSummary, SecretUsers, WorkloadId},
};
use crate::error::ReconcileError;

impl BindingPass<'_> {
    pub(super) async fn preview(&mut self) -> Result<BindingPreview, ReconcileError> {
        let (credential, _) = authorized_credential(self.context, self.binding, None).await?;
        if credential.current_version == 0 {
            return Err(no_version_error(&credential.name));
        }
        let request = GetSecretRequest { credential: credential.name.clone() };
        let value = CredentialValue::new(&credential.name, self.context.revolve().get_secret(request).await?);
        let secret = self.read_secret(&value).await?;
        self.remember_secret(&secret);
        let (all_users, keys) = (self.all_users(), secret.bound_keys());
        let users = all_users.clone().of_keys(&keys);
        self.context.clock.refresh(&self.context.kube).await?;
        let rollout = self.rollout(&value, revision_after_write(&secret, self.context.clock.now()))?;

        // A rotation does not change the name of a single user.
        let source_of = |key: &String| self.binding.spec.keys.get(key).unwrap_or(key).clone();
        let is_fixed = |key: &String| credential.strategy == "single-user" && source_of(key) == "username";
        let rotated_users = users_of_rotated_keys(&users, &keys, is_fixed);

        let mut problems = Vec::from_iter(secret.external_obstacle());
        if secret.is_external && !secret.is_right() {
            problems
                .push(format!("Secret `{}` does not hold the current version", self.binding.secret_name()));
        }
        let checks = [
            secret.check_other_writers(|_| false, &self.other_field_managers()),
            self.check_kubelet_cache(&secret),
            self.check_unbound_keys(&value, &secret),
            self.check_username_is_read(&credential, &value, &secret),
            self.check_shadowed_keys(&credential, &value).await,
            secret.try_write(&self.secrets()).await,
            self.restarter(&rollout).try_restarts(&users).await.map_err(ReconcileError::from),
        ];
        for error in checks.into_iter().filter_map(Result::err) {
            if error.is_transient() {
                return Err(error);
            }
            problems.push(error.to_string());
        }
        self.status.unbound_keys.clear();
        problems.extend(obstacles(&users).into_iter().take(MAX_LISTED_WORKLOADS));
        Ok(BindingPreview {
            written_keys: if secret.is_external {
                Vec::new()
            } else {
                secret.wrong_keys().cloned().collect()
            },
            workloads: preview_workloads(&rollout, &all_users, &users, &rotated_users),
            obstacles: problems,
        })
    }
}

/// Empty `keys` stand for all keys of the Secret.
fn users_of_rotated_keys(
    users: &SecretUsers,
    keys: &[String],
    is_fixed: impl Fn(&String) -> bool,
) -> SecretUsers {
    let mut rotated_keys = keys.to_vec();
    rotated_keys.retain(|key| !is_fixed(key));
    let has_only_fixed_keys = rotated_keys.is_empty() && !keys.is_empty();
    if has_only_fixed_keys { SecretUsers::default() } else { users.clone().of_keys(&rotated_keys) }
}

fn revision_after_write(secret: &BoundSecret<'_>, now: Timestamp) -> SecretRevision {
    let wrong = Vec::from_iter(secret.wrong_keys().cloned());
    let kept = Vec::from_iter(secret.keys().into_iter().filter(|key| !wrong.contains(key)));
    let mut revision =
        secret.revision_of(&kept).unwrap_or(SecretRevision { updated: now, ..SecretRevision::default() });
    for key in wrong {
        revision.key_times.insert(key, now);
        revision.updated = now;
    }
    revision
}

/// Lists the workloads that a rotation affects first.
fn preview_workloads(
    rollout: &SecretRollout,
    all_users: &SecretUsers,
    users: &SecretUsers,
    rotated_users: &SecretUsers,
) -> Vec<WorkloadPreview> {
    let (plan, bound) = (rollout.plan(users), rotated_users.pods_by_workload());
    let describe = |(id, pods): (&WorkloadId, Vec<&PodSummary>)| {
        let template = all_users.workloads.get(id).into_iter().flat_map(|workload| &workload.references);
        let references = pods.iter().flat_map(|pod| &pod.references).chain(template);
        let keys: BTreeSet<String> =
            references.flat_map(|it| it.keys.clone().unwrap_or_else(|| ["*".to_owned()].into())).collect();
        let summary = users.workloads.get(id);
        let at_rotation = match bound.get(id) {
            None => WorkloadAction::None,
            Some(pods) if pods.iter().any(|pod| pod.is_job) || id.kind.ends_with("Job") => {
                WorkloadAction::Wait
            }
            Some(pods) if summary.is_some_and(|it| it.opts_out) || pods.iter().any(|pod| pod.opts_out) => {
                WorkloadAction::Reload
            }
            Some(_) if summary.is_some() => WorkloadAction::Restart,
            Some(_) => WorkloadAction::Wait,
        };
        let mut restarted = plan.workloads_to_roll.iter().chain(&plan.workloads_awaiting_canary);
        let is_rolled = restarted.any(|workload| workload.id == *id);
        WorkloadPreview {
            name: id.to_string(),
            keys: Vec::from_iter(keys),
            restarts_now: is_rolled,
            at_rotation,
        }
    };
    let mut workloads = Vec::from_iter(all_users.pods_by_workload().into_iter().map(describe));
    workloads.sort_by_key(|workload| workload.at_rotation == WorkloadAction::None);
    workloads.truncate(MAX_LISTED_WORKLOADS);
    workloads
}

#[cfg(test)]
mod tests {
    use super::{PodSummary, SecretUsers, users_of_rotated_keys};
    use crate::binding::references::SecretReference;

    #[test]
    fn a_rotation_affects_no_pod_if_only_a_fixed_user_name_is_bound() {
        let pod = PodSummary { references: vec![SecretReference::default()], ..PodSummary::default() };
        let users = SecretUsers { pods: vec![pod], ..SecretUsers::default() };
        for (keys, expected_pods) in [(vec!["username"], 0), (vec!["username", "password"], 1), (vec![], 1)] {
            let keys: Vec<String> = keys.into_iter().map(str::to_owned).collect();
            let rotated = users_of_rotated_keys(&users, &keys, |key| key == "username");
            assert_eq!(rotated.pods.len(), expected_pods, "{keys:?}");
        }
    }
}
