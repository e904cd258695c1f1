//! Shows granted rights beside used ones, and suggests narrower templates.

pub(super) mod measurement;

use api::v1;
use document::{FieldError, FromRow, kind::Kind};
use model::{
    caps,
    features::usage::{AccessSource, RightUsage, UnusedThreshold, UsageSum},
    name::{IdentityName, TargetName},
    time::{Span, Time},
};

use crate::{
    cooperative::run_blocking,
    error::CallError,
    service::{admin::resource::unknown_resource, call::ApiCall},
};

/// The maximum number of templates and credentials in one response.
const MAX_LISTED_ACCESSES: usize = 100;

pub(crate) async fn get_reach(
    call: &ApiCall,
    request: v1::GetReachRequest,
) -> Result<v1::GetReachResponse, CallError> {
    call.record_object("identity", &request.name);
    let identity: IdentityName = document::parse("name", &request.name)?;
    let window = if request.window_ms == 0 { caps::UNUSED_AFTER } else { Span(request.window_ms) };
    if window > caps::UNUSED_AFTER {
        return Err(
            FieldError::new("window", format!("usage is only retained for {}", caps::UNUSED_AFTER)).into()
        );
    }
    let state = call.current_state().await?;
    if !state.identities().contains(&identity) {
        return Err(unknown_resource(Kind::Identity, &request.name));
    }
    let from = Time(call.now().0.saturating_sub(window.0));
    let all = run_blocking(|| state.accesses_of(&identity));
    let accesses = all.iter().take(MAX_LISTED_ACCESSES);
    let accesses = accesses.map(|(access, target)| {
        access_usage_to_wire(access, target, state.usage_sum(&identity, access), from)
    });
    Ok(v1::GetReachResponse {
        accesses: accesses.collect(),
        identity: request.name,
        window_ms: window.0,
        unlisted: all.len().saturating_sub(MAX_LISTED_ACCESSES) as u64,
    })
}

pub(crate) async fn suggest_template(
    call: &ApiCall,
    request: v1::SuggestTemplateRequest,
) -> Result<v1::SuggestTemplateResponse, CallError> {
    call.record_object("template", &request.name);
    let name = document::parse("name", &request.name)?;
    let default = UnusedThreshold::default();
    let threshold = UnusedThreshold {
        runs: if request.min_tasks == 0 { default.runs } else { request.min_tasks.into() },
        age: request.min_age_ms.map_or(default.age, Span),
    };
    let (state, now) = (call.current_state().await?, call.now());
    let suggestion = state.suggest_template(&name, threshold, now)?;
    let declared = Kind::LeaseTemplate.get(&state, &request.name, now)?.unwrap_or_default();
    let narrower = v1::Resource::from(v1::LeaseTemplate::from_row(&suggestion.template));
    Ok(v1::SuggestTemplateResponse {
        template: Some(v1::Resource { labels: declared.labels, ..narrower }),
        dropped: suggestion.dropped.iter().map(ToString::to_string).collect(),
        tasks: suggestion.runs,
        notes: suggestion.notes,
    })
}

fn access_usage_to_wire(
    access: &AccessSource,
    target: &TargetName,
    sum: Option<&UsageSum>,
    from: Time,
) -> v1::AccessUsage {
    let (kind, name) = access.kind_and_name();
    let base = v1::AccessUsage {
        kind: kind.to_owned(),
        name: name.to_owned(),
        target: target.to_string(),
        ..Default::default()
    };
    let Some(sum) = sum else {
        let gap = match access {
            AccessSource::Template(_) => "no lease has ended yet",
            AccessSource::Credential(_) => "its target does not report usage, or has not responded yet",
        };
        return v1::AccessUsage { gap: gap.to_owned(), ..base };
    };
    let gap = match &sum.gap {
        Some((gap, at)) if *at >= from => gap.describe(),
        Some(_) | None if sum.at < from => "nothing was measured within the window".to_owned(),
        Some(_) | None => String::new(),
    };
    let rights = sum.verdicts(from).map(|(right, usage, verdict)| {
        let RightUsage { granted, used, last_used, refused, .. } = *usage;
        v1::RightUsage {
            action: right.action.as_str().to_owned(),
            object: right.object.clone(),
            granted: granted.is_some() || sum.is_granted_by_pattern(right),
            verdict: verdict.as_str().to_owned(),
            uses: used,
            last_used_ms: last_used.unwrap_or_default().0,
            refusals: refused,
        }
    });
    v1::AccessUsage {
        since_ms: sum.since.0,
        measured_ms: sum.at.0,
        runs: sum.runs,
        whole_runs: sum.whole_runs,
        source: sum.source.clone(),
        gap,
        rights: rights.collect(),
        unlisted: sum.unlisted,
        ..base
    }
}
