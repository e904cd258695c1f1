//! `revolve credential split`: gives each consumer of a shared login its own, and ends the shared one last.
//!
//! It keeps no state. Each step reads what is declared and does what is missing, so the same command resumes.

mod plan;

use std::{collections::BTreeMap, time::Duration};

use api::{
    document::{Obstacle, Span},
    resource::Kind,
    v1::{self, resource::Kind as Message},
};
use client::{Client, Error};
use model::feed::event::ReasonCode;

use self::plan::{Declared, Move, Plan};
use super::{list, resource::unknown_answer, revocation, text};
use crate::{
    app::{self, App},
    confirm::confirm,
    exit::{CommandError, Exit, Outcome},
    wait::{self, Poll},
};

const RESUME: &str = "run the same command again to go on";

#[derive(Debug, clap::Args)]
pub struct Args {
    /// The shared credential
    #[arg(value_parser = text())]
    name: String,
    /// A consumer's users at the target; may be repeated [default: USER_CONSUMER]
    #[arg(long, value_name = "CONSUMER=USER[,USER]", value_parser = users)]
    user: Vec<(String, Vec<String>)>,
    /// Rotate the new credentials at this interval [default: as the shared one]
    #[arg(long, value_name = "SPAN", value_parser = Span::parse_nonzero)]
    every: Option<Span>,
    /// Show the plan and what the target lacks; change nothing
    #[arg(long)]
    dry_run: bool,
    /// Reason, for the audit log
    #[arg(long, value_parser = text(), required_unless_present = "dry_run")]
    reason: Option<String>,
    /// How long the shared login works after the last acknowledgement
    #[arg(long, default_value = "10s", value_name = "SPAN")]
    grace: Span,
    /// Maximum time to wait for each consumer
    #[arg(long, default_value = wait::DEFAULT_LIMIT, value_name = "SPAN")]
    timeout: Span,
    /// Skip confirmation
    #[arg(long)]
    yes: bool,
}

pub async fn run(app: &App, args: Args) -> Outcome {
    let split = Split { app, client: app.client()?, args };
    let mut plan = split.plan().await?;
    plan.missing = split.missing(&plan).await?;
    app.output.text(&plan, &plan.text())?;
    if !plan.missing.is_empty() {
        app.output.note("nothing was changed");
        return Ok(Exit::Attention);
    }
    if split.args.dry_run {
        return Ok(Exit::Done);
    }
    let name = &split.args.name;
    confirm(&app.output, split.args.yes, &format!("splitting credential `{name}`"), name)?;
    for (at, one) in plan.moves.iter().enumerate().filter(|(_, one)| !one.has_moved) {
        let progress = format!("{} of {}", at + 1, plan.moves.len());
        let mut has_triggered = false;
        split.until(async || split.advance(one, &progress, &mut has_triggered).await).await?;
        app.output.note(&format!("{progress}: `{}` has moved to `{}`", one.consumer, one.credential));
    }
    split.end_shared().await
}

struct Split<'a> {
    app: &'a App,
    client: Client,
    args: Args,
}

impl Split<'_> {
    async fn plan(&self) -> Result<Plan, CommandError> {
        let shared = self.resource(Kind::Credential, &self.args.name).await?;
        let mut resources = Vec::new();
        for kind in [Kind::Identity, Kind::Credential, Kind::Schedule, Kind::Consumer] {
            resources.extend(list::all(&self.client, kind).await?);
        }
        let users: BTreeMap<_, _> = self.args.user.iter().cloned().collect();
        Plan::new(&Declared { shared, resources, users, every: self.args.every })
    }

    /// What keeps the new credentials from working. The cluster refuses here what it would refuse later.
    async fn missing(&self, plan: &Plan) -> Result<Vec<String>, CommandError> {
        let resources: Vec<_> = plan.moves.iter().flat_map(|one| one.to_declare.clone()).collect();
        if resources.is_empty() {
            return Ok(Vec::new());
        }
        let request = v1::ApplyRequest { resources, dry_run: true, brief: false };
        let changes = self.client.apply_resources(request).await?.changes;
        let users: Vec<&String> = plan.moves.iter().flat_map(|one| &one.usernames).collect();
        // Other remarks are advice, or are found by the check of the shared credential.
        let blocks = |note: &String| {
            note.starts_with("the target was not asked")
                || (note.contains("; run: ") && users.iter().any(|user| note.contains(user.as_str())))
        };
        let mut missing = self.obstacles(&self.args.name).await?;
        missing.extend(changes.into_iter().flat_map(|change| change.notes).filter(blocks));
        missing.dedup();
        Ok(missing)
    }

    /// Does what can be done now for one consumer, and says what it waits for.
    async fn advance(
        &self,
        one: &Move,
        progress: &str,
        has_triggered: &mut bool,
    ) -> Result<Poll<()>, CommandError> {
        let Move { consumer, credential, .. } = one;
        let pending = |what: String| Ok(Poll::Pending(format!("{progress}: {what}")));
        if !one.to_declare.is_empty() && !*has_triggered {
            self.apply(one.to_declare.clone()).await?;
        }
        // Before the first version is published, so that its event is owed to them.
        for name in one.listeners.iter().chain([consumer]) {
            self.subscribe(name, credential, true).await?;
        }
        let own = self.credential(credential).await?;
        if own.current_version == 0 {
            return pending(self.first_version(&own, has_triggered).await?);
        }
        if one.must_read && !own.readers.contains(consumer) {
            return pending(format!("waiting for `{consumer}` to read `{credential}`"));
        }
        if self.consumer(consumer).await?.0.unenforced.contains(credential) {
            return pending(format!("waiting for `{consumer}` to acknowledge `{credential}`"));
        }
        if let Some(job) = self.jobs().await?.iter().find(|job| job.consumer == *consumer) {
            return pending(format!("waiting for job `{}` of `{consumer}` to end", job.name));
        }
        self.subscribe(consumer, &self.args.name, false).await?;
        Ok(Poll::Done(()))
    }

    async fn first_version(
        &self,
        own: &v1::Credential,
        has_triggered: &mut bool,
    ) -> Result<String, CommandError> {
        let (name, id) = (&own.name, &own.rotation);
        if !id.is_empty() {
            let found = self.client.get_rotation(v1::GetRotationRequest { id: id.clone() }).await?;
            let rotation = found.rotation.ok_or_else(unknown_answer)?;
            if rotation.stage == "quarantined" {
                let message = format!("`{name}` got no password: {}", rotation.failure);
                let next = format!("mend that, run `revolve rotation retry {id}`, then {RESUME}");
                return Err(CommandError::failed(message, next));
            }
        } else if *has_triggered {
            let next = format!("see why with `revolve rotation list --credential {name}`, then {RESUME}");
            return Err(CommandError::failed(format!("the rotation of `{name}` left no version"), next));
        } else {
            let missing = self.obstacles(name).await?;
            if !missing.is_empty() {
                let message = format!("`{name}` is not ready: {}", missing.join("; "));
                return Err(CommandError::failed(message, format!("mend that, then {RESUME}")));
            }
            self.client.trigger_schedule(v1::TriggerScheduleRequest { name: name.clone() }).await?;
            *has_triggered = true;
        }
        Ok(format!("`{name}` gets its first password"))
    }

    /// Removes the schedule first, which would else bring the login back.
    async fn end_shared(&self) -> Outcome {
        let (name, output) = (&self.args.name, &self.app.output);
        output.note(&format!("all have moved; `{name}` works for {} more", self.args.grace));
        tokio::time::sleep(Duration::from_millis(self.args.grace.0)).await;
        let ending = self.until(async || {
            let plan = self.plan().await?;
            if let Some(late) = plan.moves.iter().find(|one| !one.has_moved) {
                let message = format!("consumer `{}` uses `{name}` too, so it still works", late.consumer);
                return Err(CommandError::failed(message, RESUME));
            }
            if plan.has_stores {
                return Ok(Poll::Done(None));
            }
            if let Some(job) = self.jobs().await?.first() {
                return Ok(Poll::Pending(format!("waiting for job `{}` to end", job.name)));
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
            Ok(Poll::Done(Some(self.client.create_revocation(request).await?.id)))
        });
        let Some(id) = ending.await? else {
            output.note(&format!(
                "`{name}` still works, because Revolve cannot see who reads its stores. When nobody does, remove its schedule and run \
                 `revolve revocation create credential {name} --reason-code cessation-of-operation --reason REASON`"
            ));
            return Ok(Exit::Attention);
        };
        let status = revocation::ended(self.app, &self.client, &id, self.args.timeout).await?;
        if !status.is_refused() {
            output.note(&format!(
                "`{name}` is revoked, but not proven dead: see `revolve revocation status {id}`"
            ));
            return Ok(Exit::Attention);
        }
        output.note(&format!(
            "`{name}` is revoked ({id}), and its login is refused. Update your YAML files, and run `revolve credential remove {name}`"
        ));
        Ok(Exit::Done)
    }

    /// Unlike a rotation, a split stops with the command.
    async fn until<T>(
        &self,
        mut poll: impl AsyncFnMut() -> Result<Poll<T>, CommandError>,
    ) -> Result<T, CommandError> {
        let poll = async || {
            app::on_interrupt_say(Some(format!("the split has stopped; {RESUME}")));
            poll().await
        };
        wait::until(&self.app.output, self.args.timeout, RESUME, poll).await
    }

    /// Adds a credential to a consumer's subscription, or takes it out.
    async fn subscribe(&self, name: &str, credential: &str, is_wanted: bool) -> Result<(), Error> {
        let (mut consumer, labels) = self.consumer(name).await?;
        let named = &mut consumer.subscription.get_or_insert_default().credentials;
        if named.iter().any(|it| it == credential) == is_wanted {
            return Ok(());
        }
        named.retain(|it| it != credential);
        named.extend(is_wanted.then(|| credential.to_owned()));
        self.apply(vec![v1::Resource { kind: Some(Message::Consumer(consumer)), labels }]).await
    }

    async fn apply(&self, resources: Vec<v1::Resource>) -> Result<(), Error> {
        self.client.apply_resources(v1::ApplyRequest { resources, ..Default::default() }).await.map(drop)
    }

    async fn obstacles(&self, credential: &str) -> Result<Vec<String>, Error> {
        let kind = v1::ResourceKind::Credential.into();
        let found = self.client.check(v1::CheckRequest { kind, name: credential.to_owned() }).await?;
        let blocking = found.obstacles.iter().filter(|it| Obstacle::from(*it).is_in_the_way());
        let describe = |it: &v1::Obstacle| match it.mend.as_str() {
            "" => it.what.clone(),
            mend => format!("{}; run: {mend}", it.what),
        };
        Ok(blocking.map(describe).collect())
    }

    /// The jobs that run with the shared login.
    async fn jobs(&self) -> Result<Vec<v1::ConsumerJob>, Error> {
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

    async fn credential(&self, name: &str) -> Result<v1::Credential, Error> {
        let found = self.resource(Kind::Credential, name).await?;
        if let Some(Message::Credential(it)) = found.kind { Ok(it) } else { Err(unknown_answer()) }
    }

    async fn consumer(&self, name: &str) -> Result<(v1::Consumer, BTreeMap<String, String>), Error> {
        let v1::Resource { kind, labels } = self.resource(Kind::Consumer, name).await?;
        if let Some(Message::Consumer(it)) = kind { Ok((it, labels)) } else { Err(unknown_answer()) }
    }

    async fn resource(&self, kind: Kind, name: &str) -> Result<v1::Resource, Error> {
        let request =
            v1::GetResourceRequest { kind: v1::ResourceKind::from(kind).into(), name: name.to_owned() };
        self.client.resource(request).await?.resource.ok_or_else(unknown_answer)
    }
}

fn users(text: &str) -> Result<(String, Vec<String>), String> {
    let (consumer, users) = text.split_once('=').unwrap_or((text, ""));
    if consumer.is_empty() || users.split(',').any(str::is_empty) {
        return Err("write it as `billing=billing_a,billing_b`".to_owned());
    }
    Ok((consumer.to_owned(), users.split(',').map(str::to_owned).collect()))
}
