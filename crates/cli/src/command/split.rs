//! `revolve credential split`: gives each consumer of a shared login its own, then revokes the shared one.
//!
//! The command keeps no state. Each step reads the declared resources and does only the missing work, so running the
//! command again resumes the split.

mod plan;

use std::{collections::BTreeMap, time::Duration};

use api::note::{NoteCode, coded_notes, is_fix_for_user};
use api::v1::{self, resource::Kind as Message};
use document::{Obstacle, Span, kind::Kind};
use model::feed::event::ReasonCode;
use revolve_client::{Client, Error};

use self::plan::{ConsumerMove, SplitInputs, SplitPlan};
use super::{non_empty, revocation};
use crate::{
    app::{self, App},
    confirm::confirm,
    exit::{CommandError, CommandResult, ExitKind},
    query::{self, unexpected_response},
    wait::{self, PollStatus},
};

const RESUME_HINT: &str = "run the same command again to continue";

#[derive(Debug, clap::Args)]
pub struct SplitArgs {
    /// The shared credential
    #[arg(value_parser = non_empty())]
    name: String,
    /// A consumer's users at the target; may be repeated [default: USER_CONSUMER]
    #[arg(long, value_name = "CONSUMER=USER[,USER]", value_parser = parse_consumer_users)]
    user: Vec<(String, Vec<String>)>,
    /// Rotate the new credentials at this interval [default: same as the shared one]
    #[arg(long, value_name = "SPAN", value_parser = Span::parse_nonzero)]
    every: Option<Span>,
    /// Show the plan and what is missing at the target, without changing anything
    #[arg(long)]
    dry_run: bool,
    /// Reason, for the audit log
    #[arg(long, value_parser = non_empty(), required_unless_present = "dry_run")]
    reason: Option<String>,
    /// How long the shared login keeps working after the last acknowledgement
    #[arg(long, default_value = "10s", value_name = "SPAN")]
    grace: Span,
    /// Maximum time to wait for each consumer
    #[arg(long, default_value = wait::DEFAULT_TIMEOUT, value_name = "SPAN")]
    timeout: Span,
    /// Skip confirmation
    #[arg(long)]
    yes: bool,
}

pub async fn run(app: &App, args: SplitArgs) -> CommandResult {
    let split = CredentialSplit { app, client: app.client()?, args };
    let mut plan = split.load_plan().await?;
    plan.missing = split.find_blockers(&plan).await?;
    app.output.print_text(&plan, &plan.render_text())?;
    if !plan.missing.is_empty() {
        app.output.print_note("nothing was changed");
        return Ok(ExitKind::Attention);
    }
    if split.args.dry_run {
        return Ok(ExitKind::Done);
    }
    let name = &split.args.name;
    confirm(&app.output, split.args.yes, &format!("splitting credential `{name}`"), name)?;
    for (index, migration) in plan.moves.iter().enumerate().filter(|(_, migration)| !migration.has_moved) {
        let progress = format!("{} of {}", index + 1, plan.moves.len());
        let mut has_triggered = false;
        split
            .poll_until_done(async || split.advance_move(migration, &progress, &mut has_triggered).await)
            .await?;
        app.output.print_note(&format!(
            "{progress}: `{}` has moved to `{}`",
            migration.consumer, migration.credential
        ));
    }
    split.revoke_shared().await
}

struct CredentialSplit<'a> {
    app: &'a App,
    client: Client,
    args: SplitArgs,
}

impl CredentialSplit<'_> {
    async fn load_plan(&self) -> Result<SplitPlan, CommandError> {
        let shared = self.fetch_resource(Kind::Credential, &self.args.name).await?;
        let mut resources = Vec::new();
        for kind in [Kind::Identity, Kind::Credential, Kind::Schedule, Kind::Consumer] {
            resources.extend(query::fetch_all_resources(&self.client, kind).await?);
        }
        let users: BTreeMap<_, _> = self.args.user.iter().cloned().collect();
        SplitPlan::new(&SplitInputs { shared, resources, users, every: self.args.every })
    }

    /// Returns the problems that would keep the new credentials from working. It applies their resources as a dry run, so
    /// that the cluster refuses invalid ones before anything has changed.
    async fn find_blockers(&self, plan: &SplitPlan) -> Result<Vec<String>, CommandError> {
        let resources: Vec<_> =
            plan.moves.iter().flat_map(|migration| migration.to_declare.clone()).collect();
        if resources.is_empty() {
            return Ok(Vec::new());
        }
        let request = v1::ApplyRequest { resources, dry_run: true, ..Default::default() };
        let changes = self.client.apply_resources(request).await?.changes;
        let users: Vec<&String> = plan.moves.iter().flat_map(|migration| &migration.usernames).collect();
        // Other notes are only advice, or also turn up in the check of the shared credential.
        let is_blocker = |(code, note): &(NoteCode, &str)| {
            *code == NoteCode::TargetUnchecked
                || (*code == NoteCode::FixNeeded && users.iter().any(|user| is_fix_for_user(note, user)))
        };
        let notes = changes.iter().flat_map(|change| coded_notes(&change.notes, &change.note_codes));
        let mut missing = self.blocking_issues(&self.args.name).await?;
        missing.extend(notes.filter(is_blocker).map(|(_, note)| note.to_owned()));
        missing.dedup();
        Ok(missing)
    }

    /// Advances one consumer's move as far as possible, and reports what it is waiting for.
    async fn advance_move(
        &self,
        migration: &ConsumerMove,
        progress: &str,
        has_triggered: &mut bool,
    ) -> Result<PollStatus<()>, CommandError> {
        let ConsumerMove { consumer, credential, .. } = migration;
        let pending = |status: String| Ok(PollStatus::Pending(format!("{progress}: {status}")));
        if !migration.to_declare.is_empty() && !*has_triggered {
            self.apply_resources(migration.to_declare.clone()).await?;
        }
        // Subscribe before the first version is published, so that these consumers receive its event.
        for name in migration.listeners.iter().chain([consumer]) {
            self.set_subscription(name, credential, true).await?;
        }
        let dedicated = self.fetch_credential(credential).await?;
        if dedicated.current_version == 0 {
            return pending(self.advance_first_rotation(&dedicated, has_triggered).await?);
        }
        if migration.must_read && !dedicated.readers.contains(consumer) {
            return pending(format!("waiting for `{consumer}` to read `{credential}`"));
        }
        if self.fetch_consumer(consumer).await?.0.unenforced.contains(credential) {
            return pending(format!("waiting for `{consumer}` to acknowledge `{credential}`"));
        }
        if let Some(job) = self.running_jobs().await?.iter().find(|job| job.consumer == *consumer) {
            return pending(format!("waiting for job `{}` of `{consumer}` to end", job.name));
        }
        self.set_subscription(consumer, &self.args.name, false).await?;
        Ok(PollStatus::Done(()))
    }

    async fn advance_first_rotation(
        &self,
        dedicated: &v1::Credential,
        has_triggered: &mut bool,
    ) -> Result<String, CommandError> {
        let (name, id) = (&dedicated.name, &dedicated.rotation);
        if !id.is_empty() {
            let response = self.client.get_rotation(v1::GetRotationRequest { id: id.clone() }).await?;
            let rotation = response.rotation.ok_or_else(unexpected_response)?;
            if rotation.stage == "quarantined" {
                let message = format!("failed to set the first password of `{name}`: {}", rotation.failure);
                let next = format!("fix the cause, run `revolve rotation retry {id}`, then {RESUME_HINT}");
                return Err(CommandError::failed(message, next));
            }
        } else if *has_triggered {
            let next =
                format!("see why with `revolve rotation list --credential {name}`, then {RESUME_HINT}");
            return Err(CommandError::failed(
                format!("the rotation of `{name}` did not create a version"),
                next,
            ));
        } else {
            let missing = self.blocking_issues(name).await?;
            if !missing.is_empty() {
                let message = format!("`{name}` is not ready: {}", missing.join("; "));
                return Err(CommandError::failed(message, format!("fix these problems, then {RESUME_HINT}")));
            }
            self.client.trigger_schedule(v1::TriggerScheduleRequest { name: name.clone() }).await?;
            *has_triggered = true;
        }
        Ok(format!("`{name}` gets its first password"))
    }

    /// Removes the shared credential's schedule, which could bring the login back, and then revokes the credential.
    /// A credential with stores is left to the user, because Revolve cannot see who reads them.
    async fn revoke_shared(&self) -> CommandResult {
        let (name, output) = (&self.args.name, &self.app.output);
        output.print_note(&format!("all have moved; `{name}` works for {} more", self.args.grace));
        tokio::time::sleep(Duration::from_millis(self.args.grace.0)).await;
        let revocation_id = self.poll_until_done(async || {
            let plan = self.load_plan().await?;
            if let Some(pending_move) = plan.moves.iter().find(|migration| !migration.has_moved) {
                let message =
                    format!("consumer `{}` also uses `{name}`, so it was not revoked", pending_move.consumer);
                return Err(CommandError::failed(message, RESUME_HINT));
            }
            if plan.has_stores {
                return Ok(PollStatus::Done(None));
            }
            if let Some(job) = self.running_jobs().await?.first() {
                return Ok(PollStatus::Pending(format!("waiting for job `{}` to end", job.name)));
            }
            if let Some(name) = plan.schedule {
                let kind = v1::ResourceKind::Schedule.into();
                self.client.remove_resource(v1::RemoveResourceRequest { kind, name }).await?;
            }
            let subject = Some(v1::revocation_subject::Subject::Credential(name.clone()));
            let request = v1::CreateRevocationRequest {
                subject: Some(v1::RevocationSubject { subject }),
                reason_code: ReasonCode::CessationOfOperation.as_str().to_owned(),
                reason: self.args.reason.clone().unwrap_or_default(),
                ack_within_ms: 0,
            };
            Ok(PollStatus::Done(Some(self.client.create_revocation(request).await?.id)))
        });
        let Some(id) = revocation_id.await? else {
            output.print_note(&format!(
                "`{name}` still works, because Revolve cannot see who reads its stores. When nobody does, remove its schedule and run \
                 `revolve revocation create credential {name} --reason-code cessation-of-operation --reason REASON`"
            ));
            return Ok(ExitKind::Attention);
        };
        let status =
            revocation::wait_for_final_evidence(self.app, &self.client, &id, self.args.timeout).await?;
        if !status.is_refused() {
            output.print_note(&format!(
                "`{name}` is revoked, but its refusal is not proven: see `revolve revocation status {id}`"
            ));
            return Ok(ExitKind::Attention);
        }
        output.print_note(&format!(
            "`{name}` is revoked ({id}), and its login is refused. Update your YAML files, and run `revolve credential remove {name}`"
        ));
        Ok(ExitKind::Done)
    }

    /// Polls like [`wait::poll_until`], with a different Ctrl-C message: unlike a rotation, a split stops with the command.
    async fn poll_until_done<T>(
        &self,
        mut poll: impl AsyncFnMut() -> Result<PollStatus<T>, CommandError>,
    ) -> Result<T, CommandError> {
        let poll = async || {
            app::set_resume_hint(Some(format!("the split has stopped; {RESUME_HINT}")));
            poll().await
        };
        wait::poll_until(&self.app.output, self.args.timeout, RESUME_HINT, poll).await
    }

    /// Adds a credential to a consumer's subscription, or removes it.
    async fn set_subscription(&self, name: &str, credential: &str, subscribed: bool) -> Result<(), Error> {
        let (mut consumer, labels) = self.fetch_consumer(name).await?;
        let credentials = &mut consumer.subscription.get_or_insert_default().credentials;
        if credentials.iter().any(|subscribed_name| subscribed_name == credential) == subscribed {
            return Ok(());
        }
        credentials.retain(|subscribed_name| subscribed_name != credential);
        credentials.extend(subscribed.then(|| credential.to_owned()));
        self.apply_resources(vec![v1::Resource {
            kind: Some(Message::Consumer(consumer)),
            labels,
            ..Default::default()
        }])
        .await
    }

    async fn apply_resources(&self, resources: Vec<v1::Resource>) -> Result<(), Error> {
        self.client.apply_resources(v1::ApplyRequest { resources, ..Default::default() }).await.map(drop)
    }

    async fn blocking_issues(&self, credential: &str) -> Result<Vec<String>, Error> {
        let kind = v1::ResourceKind::Credential.into();
        let response = self.client.check(v1::CheckRequest { kind, name: credential.to_owned() }).await?;
        let blocking = response.obstacles.iter().filter(|issue| Obstacle::from(*issue).is_in_the_way());
        let describe = |issue: &v1::Obstacle| match issue.mend.as_str() {
            "" => issue.what.clone(),
            fix => format!("{}; run: {fix}", issue.what),
        };
        Ok(blocking.map(describe).collect())
    }

    /// Returns the running jobs that use the shared login.
    async fn running_jobs(&self) -> Result<Vec<v1::ConsumerJob>, Error> {
        let (mut jobs, mut page_token) = (Vec::new(), String::new());
        loop {
            let request = v1::ListJobsRequest { credential: self.args.name.clone(), limit: 0, page_token };
            let page = self.client.list_jobs(request).await?;
            jobs.extend(page.jobs.into_iter().filter(|job| job.state == "running"));
            page_token = page.next_page_token;
            if page_token.is_empty() {
                return Ok(jobs);
            }
        }
    }

    async fn fetch_credential(&self, name: &str) -> Result<v1::Credential, Error> {
        let resource = self.fetch_resource(Kind::Credential, name).await?;
        if let Some(Message::Credential(credential)) = resource.kind {
            Ok(credential)
        } else {
            Err(unexpected_response())
        }
    }

    async fn fetch_consumer(&self, name: &str) -> Result<(v1::Consumer, BTreeMap<String, String>), Error> {
        let v1::Resource { kind, labels, .. } = self.fetch_resource(Kind::Consumer, name).await?;
        if let Some(Message::Consumer(consumer)) = kind {
            Ok((consumer, labels))
        } else {
            Err(unexpected_response())
        }
    }

    async fn fetch_resource(&self, kind: Kind, name: &str) -> Result<v1::Resource, Error> {
        let request =
            v1::GetResourceRequest { kind: v1::ResourceKind::from(kind).into(), name: name.to_owned() };
        self.client.resource(request).await?.resource.ok_or_else(unexpected_response)
    }
}

fn parse_consumer_users(text: &str) -> anyhow::Result<(String, Vec<String>)> {
    let (consumer, users) = text.split_once('=').unwrap_or((text, ""));
    if consumer.is_empty() || users.split(',').any(str::is_empty) {
        anyhow::bail!("expected CONSUMER=USER[,USER], such as `billing=billing_a,billing_b`");
    }
    Ok((consumer.to_owned(), users.split(',').map(str::to_owned).collect()))
}
