//! `revolve identity explain`: compares a workload's token with the declared identities, locally.

use std::{
    collections::BTreeMap,
    fs::File,
    io::{self, Read as _},
    path::Path,
};

use api::{resource::Kind, v1};
use model::{resource::identity::Authentication, time::Time};
use secrecy::{ExposeSecret as _, SecretString};
use serde::Serialize;
use serde_json::Value;
use server::claims::{Claims, Comparison, Validity};

use crate::{
    app::App,
    exit::{CommandError, Exit, Outcome},
    output::{Cell, Output, Screen, Show, Tone, in_line, when},
    query,
};

/// Nodes reject requests that are larger than this.
const TOKEN_BYTES: u64 = 64 << 10;
/// Number of closest identities to show when none matches.
const NEAREST: usize = 3;
const NEXT: &str =
    "pass a file with the token that the pipeline or Kubernetes issued, or `-` for standard input";

#[derive(Serialize)]
struct Explanation {
    /// The token's claims, under the names that identity declarations use.
    claims: BTreeMap<String, Value>,
    /// Closest match first.
    identities: Vec<Candidate>,
    /// Why the token cannot obtain a lease. Empty if only its signature remains to be checked.
    problems: Vec<String>,
}

#[derive(Serialize)]
struct Candidate {
    name: String,
    fits: bool,
    locked: bool,
    claims: Vec<Comparison>,
}

pub async fn run(app: &App, token: &Path, only: Option<&str>) -> Outcome {
    let claims = read(app, token)?;
    let all = query::all(&app.client()?, Kind::Identity).await?.into_iter();
    let identity =
        |it: v1::Resource| if let Some(v1::resource::Kind::Identity(it)) = it.kind { Some(it) } else { None };
    let mut identities: Vec<_> = all.filter_map(identity).filter(takes_tokens).collect();
    if let Some(name) = only {
        identities.retain(|it| it.name == name);
        if identities.is_empty() {
            let message = format!("there is no identity `{name}` with `authentication.issuer`");
            return Err(CommandError::refused(message, "see `revolve identity list`"));
        }
    }
    let explanation = explain(&claims, identities, app.output.now());
    app.output.screen(&explanation)?;
    Ok(if explanation.problems.is_empty() { Exit::Done } else { Exit::Attention })
}

/// Reads the token's claims. Messages never include the argument, which may be a secret.
fn read(app: &App, argument: &Path) -> Result<Claims, CommandError> {
    if let Some(claims) = argument.to_str().and_then(|text| Claims::read(text.trim())) {
        app.output.note(
            "warning: a token passed as an argument is visible in the process list and shell history, and is valid until it expires; \
             pass a file or `-` instead",
        );
        return Ok(claims);
    }
    let mut bytes = Vec::new();
    let read = if argument == Path::new("-") {
        io::stdin().take(TOKEN_BYTES).read_to_end(&mut bytes)
    } else {
        File::open(argument).and_then(|file| file.take(TOKEN_BYTES).read_to_end(&mut bytes))
    };
    let text = read.and_then(|_| server::text::decode(bytes)).map(SecretString::from);
    let text = text.map_err(|error| {
        CommandError::usage(format!("the argument is neither a JWT nor a readable file: {error}"), NEXT)
    })?;
    Claims::read(text.expose_secret().trim())
        .ok_or_else(|| CommandError::usage("the input is not a JWT", NEXT))
}

fn takes_tokens(identity: &v1::Identity) -> bool {
    identity.authentication.as_ref().is_some_and(|authentication| !authentication.issuer.is_empty())
}

fn explain(claims: &Claims, identities: Vec<v1::Identity>, now: Time) -> Explanation {
    let mut ranked = Vec::new();
    for identity in identities {
        let Ok(authentication) = Authentication::try_from(identity.authentication.unwrap_or_default()) else {
            continue;
        };
        let compared = claims.compare(&authentication);
        let mismatches = compared.iter().filter(|it| !it.fits).count();
        let is_foreign = !claims.is_of_issuer(&authentication);
        let candidate = Candidate {
            name: identity.name,
            fits: mismatches == 0,
            locked: identity.locked,
            claims: compared,
        };
        // An identity with the right claims but a mistyped issuer ranks above one from another project.
        ranked.push(((mismatches, !claims.has_claims(&authentication), is_foreign), candidate));
    }
    let is_issuer_known = ranked.iter().any(|((.., is_foreign), _)| !is_foreign);
    ranked.retain(|((_, lacks_claims, is_foreign), _)| !(is_issuer_known && *lacks_claims && *is_foreign));
    ranked.sort_by_key(|(distance, _)| *distance);
    let matching = ranked.iter().filter(|(_, candidate)| candidate.fits).count();
    let limit = if matching == 0 { NEAREST } else { matching };
    let identities: Vec<_> = ranked.into_iter().take(limit).map(|(_, candidate)| candidate).collect();
    let identity_problem = match identities.as_slice() {
        [] => Some("no identity declares `authentication.issuer`: see `revolve help pipelines`".to_owned()),
        _ if !is_issuer_known => {
            Some("no identity has its issuer, which has to match to the letter".to_owned())
        }
        [nearest, ..] if !nearest.fits => {
            let mismatches = nearest.claims.iter().filter(|it| !it.fits).map(|it| format!("`{}`", it.claim));
            let mismatches = mismatches.collect::<Vec<_>>().join(", ");
            Some(format!("it fits no identity; the nearest, `{}`, differs in {mismatches}", nearest.name))
        }
        [one] => one
            .locked
            .then(|| format!("it fits `{}`, which is locked: see `revolve identity unlock`", one.name)),
        several => Some(format!("it fits {} identities: name one with `--identity`", several.len())),
    };
    let problems = of_time(claims.validity(now), now).into_iter().chain(identity_problem).collect();
    Explanation { claims: claims.by_name(), identities, problems }
}

fn of_time(validity: Validity, now: Time) -> Option<String> {
    match validity {
        Validity::Current => None,
        Validity::Expired(at) => {
            Some(format!("it expired at {}: get it just before it is used", when::cell(at.0, now)))
        }
        Validity::NotBefore(at) => {
            Some(format!("it is not valid before {}: check the clocks", when::cell(at.0, now)))
        }
        Validity::NoExpiry => Some("it has no `exp`, and nodes take only tokens that expire".to_owned()),
    }
}

impl Screen for Explanation {
    fn screen(&self, output: &Output) -> String {
        let claims: Vec<_> = self.claims.iter().map(|(name, value)| ClaimRow(name, value)).collect();
        let rows =
            self.identities.iter().flat_map(|it| it.claims.iter().map(|one| ComparisonRow(&it.name, one)));
        let rows: Vec<_> = rows.collect();
        let verdict = match (self.problems.as_slice(), self.identities.first()) {
            ([], Some(one)) => {
                format!("it fits `{}`; a node checks its signature when it is used\n", one.name)
            }
            (problems, _) => problems.iter().map(|problem| format!("{}\n", in_line(problem))).collect(),
        };
        let compared = if rows.is_empty() { String::new() } else { output.table(&rows) + "\n" };
        format!("{}\n{compared}{verdict}", output.table(&claims))
    }
}

#[derive(Serialize)]
struct ClaimRow<'a>(&'a str, &'a Value);

impl Show for ClaimRow<'_> {
    const HEADS: &'static [&'static str] = &["claim", "token"];

    fn name(&self) -> String {
        self.0.to_owned()
    }

    fn cells(&self, _now: Time) -> Vec<Cell> {
        vec![self.0.into(), cell(self.1)]
    }
}

#[derive(Serialize)]
struct ComparisonRow<'a>(&'a str, &'a Comparison);

impl Show for ComparisonRow<'_> {
    const HEADS: &'static [&'static str] = &["identity", "claim", "fits", "declared", "token"];

    fn name(&self) -> String {
        self.0.to_owned()
    }

    fn cells(&self, _now: Time) -> Vec<Cell> {
        let Self(identity, Comparison { claim, declared, found, fits }) = *self;
        let fits = if *fits { Cell::toned("yes", Tone::Good) } else { Cell::toned("NO", Tone::Bad) };
        vec![identity.into(), claim.as_str().into(), fits, declared.as_str().into(), cell(found)]
    }
}

fn cell(value: &Value) -> Cell {
    match value {
        Value::Null => "(missing)".into(),
        Value::String(text) => text.as_str().into(),
        Value::Bool(_) | Value::Number(_) | Value::Array(_) | Value::Object(_) => value.to_string().into(),
    }
}
