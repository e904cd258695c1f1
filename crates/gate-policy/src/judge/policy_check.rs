//! Evaluates the policies for one request, and builds the refusal if they deny it.

use std::collections::BTreeSet;

use api::v1;
use policy::{Action, Denial, Kind, PolicyContext, PolicyEntity, PolicyRequest, Ruling, Time};

use crate::{Caller, Cause, Database, Refusal, Request, SqlDepth, Statement};

/// How many names are tested one by one to find those that caused a denial.
const NAMES_TRIED: usize = 16;
/// Refusals are cached and recorded, so the texts that they quote are truncated to these lengths.
const NAME_BYTES: usize = 200;
const REMEDY_BYTES: usize = 500;

pub(super) struct PolicyCheck<'a> {
    pub(super) policies: &'a policy::Policies,
    pub(super) caller: &'a Caller,
    /// May be `None` if no policy applies to gates.
    pub(super) identity: Option<&'a v1::GateIdentity>,
    pub(super) approved: bool,
    pub(super) now_ms: u64,
}

impl PolicyCheck<'_> {
    pub(super) fn authorize(&self, request: &Request<'_>) -> Result<(), Refusal> {
        match *request {
            Request::Query(statement, database) => self.authorize_sql(statement, database),
            Request::Http { method, path } => {
                let denial =
                    self.denial(Action::Request, |it| (it.method, it.path) = (method.into(), path.into()))?;
                let subject =
                    || format!("this `{}` of {}", clipped(method, NAME_BYTES), clipped(path, NAME_BYTES));
                denial.map_or(Ok(()), |denial| Err(refusal(Action::Request, &denial, &subject())))
            }
            Request::Mcp { method, name, arguments, sql, database } => {
                let denial = self.denial(Action::Call, |it| {
                    (it.method, it.tool, it.arguments) = (method.into(), name.into(), arguments.clone());
                })?;
                if let Some(denial) = denial {
                    return Err(refusal(Action::Call, &denial, &format!("this `{}`", called(method, name))));
                }
                let database = Database { name: database, is_default: true };
                sql.iter().try_for_each(|statement| self.authorize_sql(statement, database))
            }
        }
    }

    pub(super) fn may_allow(&self, method: &str, name: &str) -> bool {
        if !self.policies.governs(Action::Call) {
            return true;
        }
        let request = self.question(Action::Call, |it| (it.method, it.tool) = (method.into(), name.into()));
        // If evaluation fails, the call is refused, and that refusal reports the error.
        self.policies.may_allow(&request).unwrap_or(false)
    }

    pub(super) fn sql_depth(&self) -> SqlDepth {
        // If evaluation fails, the statement is refused, and that refusal reports the error.
        let may_deny = |action| self.policies.may_deny_sql(&self.question(action, |_| {})).unwrap_or(true);
        if may_deny(Action::Query) {
            SqlDepth::Resolved
        } else if may_deny(Action::Execute) {
            SqlDepth::Parsed
        } else {
            SqlDepth::Stripped
        }
    }

    /// Returns `None` if the policies cannot be evaluated.
    pub(super) fn attributes_read(&self, action: Action) -> Option<Vec<&'static str>> {
        self.policies.attributes_read(&self.question(action, |_| {})).ok()
    }

    /// Opaque SQL needs no `permit` of `query`, because its sets of names are incomplete. A `forbid` still applies to
    /// the names that are known.
    fn authorize_sql(&self, statement: &Statement, database: Database<'_>) -> Result<(), Refusal> {
        if let Some(reason) = &statement.opaque
            && let Some(denial) =
                self.denial(Action::Execute, |it| database.name.clone_into(&mut it.database))?
        {
            let mut refusal = refusal(Action::Execute, &denial, "SQL whose effect the gate cannot tell");
            refusal.remedy = format!("{}; {}", clipped(reason, NAME_BYTES), refusal.remedy);
            return Err(refusal);
        }
        match self.denial(Action::Query, |it| describe(it, statement, database))? {
            Some(denial) if statement.opaque.is_none() || !denial.forbidden_by.is_empty() => {
                let kinds = statement.kinds.iter().copied().collect::<Vec<_>>().join(", ");
                let subject =
                    if kinds.is_empty() { "this query".to_owned() } else { format!("this `{kinds}`") };
                let names = if statement.may_be_unparsed() {
                    String::new()
                } else {
                    self.matching_names(statement, database).join(", ")
                };
                let mut subject = if names.is_empty() {
                    subject
                } else {
                    format!("{subject} with {}", clipped(&names, NAME_BYTES))
                };
                if !database.is_default {
                    subject = format!("{subject} in database `{}`", clipped(database.name, NAME_BYTES));
                }
                Err(refusal(Action::Query, &denial, &subject))
            }
            Some(_) | None => Ok(()),
        }
    }

    /// Returns the functions, columns or tables without which a refused statement would be allowed. Falls back to all
    /// of its tables.
    fn matching_names<'s>(&self, statement: &'s Statement, database: Database<'_>) -> Vec<&'s str> {
        type Narrow = fn(&mut PolicyContext, Option<&str>);
        let filters: [(&BTreeSet<String>, Narrow); 3] = [
            (&statement.functions, |it, only| it.functions.retain(|name| Some(name.as_str()) == only)),
            (&statement.columns, |it, only| it.columns.retain(|name| Some(name.as_str()) == only)),
            (&statement.tables, |it, only| {
                it.tables.retain(|name| Some(name.as_str()) == only);
                it.writes.retain(|name| Some(name.as_str()) == only);
                it.columns.retain(|name| name.rsplit_once('.').map(|(table, _)| table) == only);
            }),
        ];
        for (names, narrow) in filters {
            let passes = |only: Option<&str>| {
                let narrowed = |it: &mut PolicyContext| {
                    describe(it, statement, database);
                    narrow(it, only);
                };
                self.denial(Action::Query, narrowed) == Ok(None)
            };
            if !names.is_empty() && passes(None) {
                let tried = names.iter().take(NAMES_TRIED).map(String::as_str);
                let matching_names: Vec<&str> = tried.filter(|name| !passes(Some(name))).collect();
                if !matching_names.is_empty() {
                    return matching_names;
                }
            }
        }
        statement.tables.iter().take(NAMES_TRIED).map(String::as_str).collect()
    }

    fn denial(
        &self,
        action: Action,
        fill: impl FnOnce(&mut PolicyContext),
    ) -> Result<Option<Denial>, Refusal> {
        if action != Action::Execute && !self.policies.governs(action) {
            return Ok(None);
        }
        match self.policies.rule(&self.question(action, fill)) {
            Ok(Ruling::Allowed { .. }) => Ok(None),
            Ok(Ruling::Denied(denial)) => Ok(Some(denial)),
            Err(error) => {
                let message =
                    format!("the policies cannot be asked: {}", clipped(&error.to_string(), REMEDY_BYTES));
                Err(Refusal::new(
                    Cause::Forbidden,
                    message,
                    "an admin has to fix the policy; see `revolve policy schema`",
                ))
            }
        }
    }

    fn question(&self, action: Action, fill: impl FnOnce(&mut PolicyContext)) -> PolicyRequest {
        let caller = self.caller;
        let mut context = PolicyContext {
            role: caller.role.clone(),
            task: caller.root_task.as_ref().unwrap_or(&caller.task).clone(),
            step: caller.step.clone(),
            on_behalf_of: caller.on_behalf_of.clone(),
            proof: caller.proof.clone(),
            by: caller.identity.clone(),
            address: Some(caller.address),
            gate: caller.gate.clone(),
            listener: caller.listener.clone(),
            approved: self.approved,
            ..PolicyContext::default()
        };
        fill(&mut context);
        let mut principal = PolicyEntity::new(Kind::Identity, &caller.identity);
        if let Some(identity) = self.identity {
            principal = principal.with_known(&identity.attributes);
        }
        let resource = PolicyEntity::new(Kind::Target, &caller.target).with("provider", &caller.provider);
        PolicyRequest { action, principal, resource, context, now: Time(self.now_ms) }
    }
}

/// Formats an MCP method with its tool, prompt or URI. The query of a URI is removed, because it may contain values.
#[must_use]
pub fn called(method: &str, name: &str) -> String {
    let name = name.split('?').next().unwrap_or_default();
    format!("{} {}", clipped(method, NAME_BYTES), clipped(name, NAME_BYTES)).trim_end().to_owned()
}

fn describe(context: &mut PolicyContext, statement: &Statement, database: Database<'_>) {
    database.name.clone_into(&mut context.database);
    context.other_database = !database.is_default;
    context.statements = statement.kinds.iter().map(|kind| (*kind).to_owned()).collect();
    context.tables.clone_from(&statement.tables);
    context.writes.clone_from(&statement.writes);
    context.columns.clone_from(&statement.columns);
    context.functions.clone_from(&statement.functions);
}

fn refusal(action: Action, denial: &Denial, subject: &str) -> Refusal {
    let missing =
        denial.lacking.as_ref().map(|name| format!(" without the argument `{}`", clipped(name, NAME_BYTES)));
    let message =
        format!("{} {subject}{}", clipped(&denial.rule(), REMEDY_BYTES), missing.unwrap_or_default());
    let remedy = match (&denial.remedy, denial.forbidden_by.first()) {
        _ if denial.is_for_other_database => policy::OTHER_DATABASE_REMEDY.to_owned(),
        (Some(remedy), _) => clipped(remedy, REMEDY_BYTES),
        (None, Some(statement)) => {
            format!(
                "an admin can read the rule with `revolve policy get {}`",
                statement.split('#').next().unwrap_or_default()
            )
        }
        (None, None) => {
            format!(
                "ask an admin for a `permit` of the action `{}`; see `revolve policy schema`",
                action.as_str()
            )
        }
    };
    Refusal::new(Cause::Forbidden, message, remedy)
}

/// Truncates `text` and replaces control characters, because most of these texts come from the caller.
fn clipped(text: &str, bytes: usize) -> String {
    let (kept, rest) = text.split_at(text.floor_char_boundary(bytes));
    let line = kept.replace(char::is_control, " ");
    if rest.is_empty() { line } else { format!("{line}…") }
}
