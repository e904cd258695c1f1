//! The getting-started guide that leads from an empty cluster to its first rotation. Progress is derived from the
//! state, and the examples use the names of existing resources.

use document::kind::Kind;
use maud::{Html, html};
use model::{State, process::rotation::RotationStage, resource::credential::Credential};
use node::auth::permission::Action;

use crate::{
    adopt::may_adopt,
    change_kind::Change,
    changes::change_button,
    components::{link, resource_link},
    request::PageRequest,
};

/// The guide is hidden on clusters with more credentials than this.
const MAX_CREDENTIALS_FOR_GUIDE: usize = 10;

const EXAMPLE_ROLES_SCRIPT: &str = "\
(umask 077 && openssl rand -hex 24 > revolve.password)
psql -q -v ON_ERROR_STOP=1 <<EOF
CREATE ROLE revolve LOGIN CREATEROLE PASSWORD '$(cat revolve.password)';
GRANT pg_signal_backend, pg_read_all_stats TO revolve;
CREATE ROLE first_app LOGIN;
GRANT first_app TO revolve WITH ADMIN OPTION;
EOF";

const EXAMPLE_TARGET: &str = "\
apiVersion: revolve/v1
kind: Target
metadata: {name: pg-main}
spec:
  provider: postgres
  params: {host: 127.0.0.1, port: 5432, admin_user: revolve}
  adminPassword: {file: revolve.password}";

/// Whether to show the guide: the cluster is small and no rotation has published a value yet.
pub(super) fn should_show(state: &State) -> bool {
    state.credentials().len() <= MAX_CREDENTIALS_FOR_GUIDE
        && state.rotations().values().all(|row| !row.completed_stages.contains(RotationStage::Publish))
}

pub(super) fn render_guide(request: &PageRequest, state: &State) -> Html {
    let target = state.targets().values().next().map(|row| &row.name);
    let mut credentials = state.credentials().values();
    let scheduled = credentials.find_map(|row| Some((row, state.schedule_of(&row.name)?)));
    let credential = scheduled.map(|(row, _)| row).or_else(|| state.credentials().values().next());
    let (current_step, instructions) = match (target, credential, scheduled) {
        (_, _, Some((row, schedule))) => (3, render_rotation_step(request, row, schedule.name.as_str())),
        (_, Some(row), None) => (2, render_schedule_step(row.name.as_str())),
        (Some(target), None, None) => (1, render_credential_step(target.as_str())),
        (None, None, None) => (0, render_target_step()),
    };
    let steps = [
        (
            "Declare a target",
            Kind::Target,
            credential.map(|row| &row.target).or(target).map(|name| name.as_str()),
        ),
        ("Declare a credential", Kind::Credential, credential.map(|row| row.name.as_str())),
        ("Declare a schedule", Kind::Schedule, scheduled.map(|(_, schedule)| schedule.name.as_str())),
        ("Rotate", Kind::Schedule, None),
    ];
    let by_hand = html! {
        p {
            "Run the commands where " code { "revolve status" } " works. This page updates as you go."
            @if !request.is_allowed(Action::Apply) { " They need the token of an admin or operator." }
        }
        ol.first-steps {
            @for (index, (title, kind, name)) in steps.into_iter().enumerate() {
                li id={ "first-step-" (index) } aria-current=[(index == current_step).then_some("step")] {
                    b { (title) }
                    @if let Some(name) = name { " " span.good { "✓ done" } ": " (resource_link(kind, name)) }
                    @if index == current_step { (instructions) }
                }
            }
        }
    };
    html! {
        section #first-steps {
            h2 { "Your first rotation" }
            @if may_adopt(request) && credential.is_none() {
                p { "Take over the database login of one of your applications. You need its connection URL and its password." }
                p { a.button.primary href="/ui/adopt" { "Add a credential" } }
                details #by-hand open[target.is_some()] { summary { "Or try it step by step on the command line" } (by_hand) }
            } @else { (by_hand) }
        }
    }
}

fn render_target_step() -> Html {
    html! {
        p {
            "A target is a system that accepts logins. This example takes a PostgreSQL; " code { "revolve target explain --help" }
            " names the other kinds. Create a role for Revolve and a test role:"
        }
        pre { code { (EXAMPLE_ROLES_SCRIPT) } }
        p { "Then declare it, with the host and port at which the nodes reach it:" }
        (render_apply_command(EXAMPLE_TARGET))
    }
}

fn render_credential_step(target: &str) -> Html {
    let documents = format!(
        "apiVersion: revolve/v1
kind: Identity
metadata: {{name: first-app}}
spec:
  owner: my-team
  purpose: tries Revolve
  workload: first-app
  environment: test
---
apiVersion: revolve/v1
kind: Credential
metadata: {{name: first-app}}
spec:
  identity: first-app
  target: '{target}'
  usernames: [first_app]"
    );
    html! {
        p {
            "A credential is a login at the target, and its identity says who owns it. Name a user that exists there and that \
             nothing depends on: its password will change."
        }
        (render_apply_command(&documents))
    }
}

fn render_schedule_step(credential: &str) -> Html {
    let document = format!(
        "apiVersion: revolve/v1
kind: Schedule
metadata: {{name: '{credential}'}}
spec:
  credential: '{credential}'
  timing: {{cron: '0 9 * * 1', timeZone: UTC}}"
    );
    html! { p { "This one rotates it each Monday:" } (render_apply_command(&document)) }
}

fn render_rotation_step(request: &PageRequest, credential: &Credential, schedule: &str) -> Html {
    html! {
        @if let Some(id) = credential.rotation {
            p { "The rotation has started: follow " (link(&format!("/ui/rotations/{id}"), &id.to_string())) "." }
        } @else {
            p { "Check the setup, then rotate without waiting for the schedule:" }
            pre { code { "revolve credential check " (credential.name) "\nrevolve schedule trigger " (schedule) " --wait" } }
            (change_button(request, Change::Trigger, schedule))
        }
        p { "Afterwards an admin reads the new value with " code { "revolve secret get " (credential.name) } "." }
    }
}

fn render_apply_command(documents: &str) -> Html {
    html! { pre { code { "revolve apply -f - <<'EOF'\n" (documents) "\nEOF" } } }
}
