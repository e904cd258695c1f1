//! The search box and the filters of the lists.

pub(super) mod credentials;

use std::sync::Arc;

use api::resource::Kind;
use axum::http::StatusCode;
use maud::{Markup, html};
use model::{State, resource::identity::Identity};

use super::{layout::PageError, owners, request::PageRequest};

/// Most words of one search.
const WORDS: usize = 12;
/// The parameters that links from other pages filter by.
const FILTERS: [&str; 5] = ["owner", "environment", "target", "identity", "label"];

/// What a list is narrowed to. Empty fields match everything, and every word must match.
#[derive(Default)]
pub(super) struct SearchFilter {
    words: Vec<Word>,
    /// Lower case, like the next one.
    owner: String,
    environment: String,
    target: String,
    identity: String,
    state: String,
    /// The owners that the reader stands for, if only theirs are wanted.
    own: Option<Vec<String>>,
}

struct Word {
    /// The only field that it is looked for in, as in `owner:payments`.
    field: Option<Field>,
    /// Lower case.
    text: String,
    /// The key and value of `tier=1`. An empty value matches every value.
    label: Option<(String, String)>,
}

#[derive(Clone, Copy, PartialEq, Eq)]
enum Field {
    Name,
    User,
    Owner,
    Target,
    Environment,
    Label,
}

/// One bit for each word that was found.
type Found = u16;

impl SearchFilter {
    pub(super) fn of(visit: &PageRequest, state: &State) -> Result<Self, PageError> {
        let mut words: Vec<Word> = visit.asked("q").split_whitespace().map(Word::new).collect();
        if words.len() > WORDS {
            return Err(PageError::new(StatusCode::BAD_REQUEST, format!("search for at most {WORDS} words")));
        }
        match visit.asked("label") {
            "" => {}
            label if label.contains('=') => words.push(Word::new(&format!("label:{label}"))),
            key => words.push(Word::new(&format!("label:{key}="))),
        }
        Ok(Self {
            words,
            owner: visit.asked("owner").to_lowercase(),
            environment: visit.asked("environment").to_lowercase(),
            target: visit.asked("target").to_owned(),
            identity: visit.asked("identity").to_owned(),
            state: visit.asked("state").to_owned(),
            own: limit(visit, state)
                .or_else(|| wants_mine(visit).then(|| own_names(visit, state).map(str::to_owned).collect())),
        })
    }

    /// The credentials at a target, or of an identity.
    pub(super) fn below(visit: &PageRequest, state: &State, kind: Kind, name: &str) -> Self {
        let only = |wanted| if kind == wanted { name.to_owned() } else { String::new() };
        Self {
            target: only(Kind::Target),
            identity: only(Kind::Identity),
            own: limit(visit, state),
            ..Self::default()
        }
    }

    /// Whether the named resource matches. Credentials have a scan of their own.
    #[expect(clippy::wildcard_enum_match_arm, reason = "a new kind needs nothing here")]
    pub(super) fn takes(&self, state: &State, kind: Kind, name: &str) -> bool {
        let mut found = self.found_in(Field::Name, name);
        match kind {
            Kind::Consumer => {
                let row = name.parse().ok().and_then(|name| state.consumers().get(&name));
                let Some(row) = row.filter(|row| self.takes_owner(&row.owner)) else { return false };
                found |= self.found_in(Field::Owner, &row.owner);
            }
            Kind::Schedule if !self.words.is_empty() || self.asks_of_identity() => {
                let row = name.parse().ok().and_then(|name| state.schedules().get(&name));
                let Some(row) = row.and_then(|row| state.credentials().get(&row.credential)) else {
                    return false;
                };
                let identity = state.identities().get(&row.identity);
                let Some(identity) = identity.filter(|it| self.takes_place(it)) else { return false };
                found |= self.found_in(Field::Name, row.name.as_str())
                    | self.found_in(Field::Target, row.target.as_str())
                    | self.found_in(Field::Owner, &identity.owner)
                    | self.found_in(Field::Environment, &identity.environment);
            }
            _ => {}
        }
        self.is_all(found) || self.is_all(found | self.found_in_labels(state, kind, name, 0))
    }

    pub(super) fn takes_identity(&self, state: &State, row: &Identity) -> bool {
        self.takes_place(row) && {
            let (plain, labelled) = self.found_in_identity(state, row);
            self.is_all(plain | labelled)
        }
    }

    fn asks_of_identity(&self) -> bool {
        !self.owner.is_empty() || !self.environment.is_empty() || self.own.is_some()
    }

    fn takes_owner(&self, owner: &str) -> bool {
        (self.owner.is_empty() || contains(owner, &self.owner))
            && self.own.as_ref().is_none_or(|own| own.iter().any(|name| equals(owner, name)))
    }

    fn takes_place(&self, row: &Identity) -> bool {
        self.takes_owner(&row.owner)
            && (self.environment.is_empty() || equals(&row.environment, &self.environment))
    }

    /// The words in its fields, and those in its labels.
    fn found_in_identity(&self, state: &State, row: &Identity) -> (Found, Found) {
        let plain = self.found_in(Field::Name, row.name.as_str())
            | self.found_in(Field::Owner, &row.owner)
            | self.found_in(Field::Environment, &row.environment);
        if self.is_all(plain) {
            return (plain, 0);
        }
        (plain, self.found_in_labels(state, Kind::Identity, row.name.as_str(), 0))
    }

    fn found_in(&self, field: Field, text: &str) -> Found {
        let (mut found, mut bit): (Found, Found) = (0, 1);
        for word in &self.words {
            if word.is_for(field) && contains(text, &word.text) {
                found |= bit;
            }
            bit <<= 1;
        }
        found
    }

    /// A label of its own replaces an `inherited` one with the same key.
    fn found_in_labels(&self, state: &State, kind: Kind, name: &str, inherited: Found) -> Found {
        let labels = state.labels_of(&[kind.as_str(), "/", name].concat());
        if labels.is_empty() {
            return inherited;
        }
        let mut found = inherited;
        for (at, word) in self.words.iter().enumerate().filter(|(_, word)| word.is_for(Field::Label)) {
            let is_there = match &word.label {
                Some((wanted_key, wanted)) => match labels.iter().find(|(key, _)| equals(key, wanted_key)) {
                    Some((_, value)) => wanted.is_empty() || equals(value, wanted),
                    None => continue,
                },
                None => {
                    inherited & (1 << at) != 0
                        || labels
                            .iter()
                            .any(|(key, value)| contains(key, &word.text) || contains(value, &word.text))
                }
            };
            found = if is_there { found | (1 << at) } else { found & !(1 << at) };
        }
        found
    }

    fn is_all(&self, found: Found) -> bool {
        found == (1 << self.words.len()) - 1
    }
}

impl Word {
    fn new(typed: &str) -> Self {
        let typed = typed.to_lowercase();
        let limited =
            typed.split_once(':').and_then(|(field, text)| Some((Some(Field::named(field)?), text)));
        let (field, text) = limited.unwrap_or((None, typed.as_str()));
        let label = text.split_once('=').map(|(key, value)| (key.trim().to_owned(), value.trim().to_owned()));
        Self { field, text: text.to_owned(), label }
    }

    fn is_for(&self, field: Field) -> bool {
        self.field.is_none() || self.field == Some(field)
    }
}

impl Field {
    fn named(name: &str) -> Option<Self> {
        match name {
            "name" => Some(Self::Name),
            "user" => Some(Self::User),
            "owner" => Some(Self::Owner),
            "target" => Some(Self::Target),
            "environment" => Some(Self::Environment),
            "label" => Some(Self::Label),
            _ => None,
        }
    }
}

/// Ignores case, and allocates only for text beyond ASCII. `word` is lower case.
fn contains(text: &str, word: &str) -> bool {
    if !text.is_ascii() {
        return text.to_lowercase().contains(word);
    }
    let (mut rest, word) = (text.as_bytes(), word.as_bytes());
    let [first, ..] = word else { return true };
    while let [letter, after @ ..] = rest {
        // Setting this bit makes both cases of a letter equal.
        if *letter | 0x20 == *first | 0x20
            && rest.get(..word.len()).is_some_and(|it| it.eq_ignore_ascii_case(word))
        {
            return true;
        }
        rest = after;
    }
    false
}

fn equals(one: &str, other: &str) -> bool {
    if one.is_ascii() { one.eq_ignore_ascii_case(other) } else { one.to_lowercase() == other.to_lowercase() }
}

/// Whether the reader is this owner: by name, by a group at their sign-in, or by the limits of their token.
pub(super) fn mine(visit: &PageRequest, state: &State, owner: &str) -> bool {
    own_names(visit, state).any(|name| equals(owner, name))
}

fn own_names<'a>(visit: &'a PageRequest, state: &'a State) -> impl Iterator<Item = &'a str> {
    let token = state.tokens().get(&visit.caller.token);
    let others = token.into_iter().flat_map(|token| token.owners.iter().chain(token.groups()));
    std::iter::once(&visit.caller.principal).chain(others).map(String::as_str)
}

/// The owners that the reader's token is limited to.
fn limit(visit: &PageRequest, state: &State) -> Option<Vec<String>> {
    Some(owners::limit(visit, state).to_vec()).filter(|owners| !owners.is_empty())
}

fn wants_mine(visit: &PageRequest) -> bool {
    !matches!(visit.asked("mine"), "" | "0")
}

/// Runs a scan off the threads that serve calls.
pub(super) async fn scan<T: Send + 'static>(
    state: &Arc<State>,
    work: impl FnOnce(&State) -> T + Send + 'static,
) -> Result<T, PageError> {
    let state = Arc::clone(state);
    let done = tokio::task::spawn_blocking(move || work(&state)).await;
    done.map_err(|error| {
        PageError::new(StatusCode::INTERNAL_SERVER_ERROR, format!("the search failed: {error}"))
    })
}

/// The address of the first page of this list, with some parameters replaced. An empty value removes one.
pub(super) fn address_with(visit: &PageRequest, changed: &[(&str, &str)]) -> String {
    let is_kept = |name: &str| {
        !["after", "from", "done"].contains(&name) && changed.iter().all(|(other, _)| *other != name)
    };
    let kept = visit.query.iter().map(|(name, value)| (name.as_str(), value.as_str()));
    let all = kept.filter(|(name, _)| is_kept(name)).chain(changed.iter().copied());
    let all: Vec<(&str, &str)> = all.filter(|(_, value)| !value.is_empty()).collect();
    let path = visit.address.split('?').next().unwrap_or_default();
    match serde_urlencoded::to_string(all).unwrap_or_default().as_str() {
        "" => path.to_owned(),
        query => format!("{path}?{query}"),
    }
}

/// The search form. `choices` holds the name, label and options of each further field.
pub(super) fn form(visit: &PageRequest, choices: &[(&str, &str, &[&str])]) -> Markup {
    form_with(visit, "", choices, &html! {})
}

/// The search form of a list of resources, with the filters that a link has brought.
pub(super) fn form_of(visit: &PageRequest, kind: Kind, choices: &[(&str, &str, &[&str])]) -> Markup {
    let has_owner = [Kind::Credential, Kind::Identity, Kind::Schedule, Kind::Consumer].contains(&kind);
    let hint = match (kind == Kind::Credential, has_owner) {
        (true, _) => "name, user, owner, target, environment, label=value",
        (false, true) => "name, owner, label=value",
        (false, false) => "name, label=value",
    };
    let is_set = |name: &&str| !visit.asked(name).is_empty();
    let more = html! {
        @if has_owner { label { input type="checkbox" name="mine" value="1" checked[wants_mine(visit)]; " Mine" } }
        @for name in FILTERS.into_iter().chain(["sort"]).filter(is_set) {
            input type="hidden" name=(name) value=(visit.asked(name));
        }
        @for name in FILTERS.into_iter().filter(is_set) {
            a.chip href=(address_with(visit, &[(name, "")])) {
                span.hidden { "Remove the filter " } (name) ": " (visit.asked(name)) span aria-hidden="true" { " ✕" }
            }
        }
    };
    form_with(visit, hint, choices, &more)
}

fn form_with(visit: &PageRequest, hint: &str, choices: &[(&str, &str, &[&str])], more: &Markup) -> Markup {
    html! {
        form.search role="search" {
            label.find {
                "Find "
                input id="search" name="q" type="search" value=(visit.asked("q")) placeholder=(hint) aria-keyshortcuts="/";
            }
            @for (field, label, options) in choices {
                label {
                    (label) " "
                    @if options.is_empty() { input name=(field) value=(visit.asked(field)); }
                    @else {
                        select name=(field) {
                            option value="" { "any" }
                            @for option in *options {
                                option selected[visit.asked(field) == *option] { (option) }
                            }
                        }
                    }
                }
            }
            (more)
            button { "Show" }
        }
    }
}

/// What stands in place of an empty list.
pub(super) fn nothing(visit: &PageRequest, state: &State, kind: Kind) -> Markup {
    let is_narrowed = visit.query.iter().any(|(name, value)| !value.is_empty() && name != "done");
    html! {
        @if is_narrowed {
            p { "Nothing matches. " a href={ "/ui/" (kind.plural()) } { "Show all " (kind.plural()) } }
            @if wants_mine(visit) && limit(visit, state).is_none() {
                p { "“Mine” looks for these owners: " (own_names(visit, state).collect::<Vec<_>>().join(", ")) "." }
            }
        } @else if let Some(owners) = limit(visit, state) {
            p { "There are none of " (owners.join(", ")) "." }
        } @else {
            p { "No " (kind.plural()) " are declared yet. The " a href="/ui" { "first page" } " shows how to begin." }
        }
    }
}
