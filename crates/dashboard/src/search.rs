//! The search box and the filters of the list pages.

pub(super) mod credentials;

use std::sync::Arc;

use api::resource::Kind;
use axum::http::StatusCode;
use maud::{Markup, html};
use model::{State, resource::identity::Identity};

use crate::{layout::PageError, owners, request::PageRequest};

const WORDS: usize = 12;
/// The filter parameters that links from other pages can set.
const FILTERS: [&str; 5] = ["owner", "environment", "target", "identity", "label"];

/// The filter of a list page. Empty fields match everything, and every word must match.
#[derive(Default)]
pub(super) struct SearchFilter {
    words: Vec<Word>,
    /// Lowercase, as is `environment`.
    owner: String,
    environment: String,
    target: String,
    identity: String,
    state: String,
    /// If set, only these owners match. They come from the token's limits or from the "Mine" checkbox.
    own: Option<Vec<String>>,
}

struct Word {
    /// Restricts the word to one field, as in `owner:payments`.
    field: Option<Field>,
    /// Lowercase.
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

/// A bit set with one bit for each search word that matched.
type Found = u16;

impl SearchFilter {
    pub(super) fn of(request: &PageRequest, state: &State) -> Result<Self, PageError> {
        let mut words: Vec<Word> = request.asked("q").split_whitespace().map(Word::new).collect();
        if words.len() > WORDS {
            return Err(PageError::new(StatusCode::BAD_REQUEST, format!("search for at most {WORDS} words")));
        }
        match request.asked("label") {
            "" => {}
            label if label.contains('=') => words.push(Word::new(&format!("label:{label}"))),
            key => words.push(Word::new(&format!("label:{key}="))),
        }
        Ok(Self {
            words,
            owner: request.asked("owner").to_lowercase(),
            environment: request.asked("environment").to_lowercase(),
            target: request.asked("target").to_owned(),
            identity: request.asked("identity").to_owned(),
            state: request.asked("state").to_owned(),
            own: limit(request, state).or_else(|| {
                wants_mine(request).then(|| own_names(request, state).map(str::to_owned).collect())
            }),
        })
    }

    /// Returns a filter for the credentials of one target or identity.
    pub(super) fn below(request: &PageRequest, state: &State, kind: Kind, name: &str) -> Self {
        let name_if = |expected| if kind == expected { name.to_owned() } else { String::new() };
        Self {
            target: name_if(Kind::Target),
            identity: name_if(Kind::Identity),
            own: limit(request, state),
            ..Self::default()
        }
    }

    /// Whether the named resource matches. Credentials are searched separately, in [`credentials`].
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
            let (in_fields, in_labels) = self.found_in_identity(state, row);
            self.is_all(in_fields | in_labels)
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

    /// Returns the words that match the identity's fields, and the words that match its labels.
    fn found_in_identity(&self, state: &State, row: &Identity) -> (Found, Found) {
        let in_fields = self.found_in(Field::Name, row.name.as_str())
            | self.found_in(Field::Owner, &row.owner)
            | self.found_in(Field::Environment, &row.environment);
        if self.is_all(in_fields) {
            return (in_fields, 0);
        }
        (in_fields, self.found_in_labels(state, Kind::Identity, row.name.as_str(), 0))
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

    /// Returns the words that match the resource's labels. Its labels override `inherited` ones with the same key.
    fn found_in_labels(&self, state: &State, kind: Kind, name: &str, inherited: Found) -> Found {
        let labels = state.labels_of(&[kind.as_str(), "/", name].concat());
        if labels.is_empty() {
            return inherited;
        }
        let mut found = inherited;
        for (at, word) in self.words.iter().enumerate().filter(|(_, word)| word.is_for(Field::Label)) {
            let is_match = match &word.label {
                Some((label_key, label_value)) => match labels.iter().find(|(key, _)| equals(key, label_key))
                {
                    Some((_, value)) => label_value.is_empty() || equals(value, label_value),
                    None => continue,
                },
                None => {
                    inherited & (1 << at) != 0
                        || labels
                            .iter()
                            .any(|(key, value)| contains(key, &word.text) || contains(value, &word.text))
                }
            };
            found = if is_match { found | (1 << at) } else { found & !(1 << at) };
        }
        found
    }

    fn is_all(&self, found: Found) -> bool {
        found == (1 << self.words.len()) - 1
    }
}

impl Word {
    fn new(input: &str) -> Self {
        let input = input.to_lowercase();
        let qualified =
            input.split_once(':').and_then(|(field, text)| Some((Some(Field::named(field)?), text)));
        let (field, text) = qualified.unwrap_or((None, input.as_str()));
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

/// A case-insensitive substring search that allocates only for non-ASCII text. `word` must be lowercase.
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

/// Whether `owner` is the user's name, one of their sign-in groups, or an owner that their token is limited to.
pub(super) fn mine(request: &PageRequest, state: &State, owner: &str) -> bool {
    own_names(request, state).any(|name| equals(owner, name))
}

fn own_names<'a>(request: &'a PageRequest, state: &'a State) -> impl Iterator<Item = &'a str> {
    let token = state.tokens().get(&request.caller.token);
    let others = token.into_iter().flat_map(|token| token.owners.iter().chain(token.groups()));
    std::iter::once(&request.caller.principal).chain(others).map(String::as_str)
}

/// Returns the owners that the user's token is limited to, if it has such a limit.
fn limit(request: &PageRequest, state: &State) -> Option<Vec<String>> {
    Some(owners::limit(request, state).to_vec()).filter(|owners| !owners.is_empty())
}

fn wants_mine(request: &PageRequest) -> bool {
    !matches!(request.asked("mine"), "" | "0")
}

/// Runs `work` on the blocking thread pool.
pub(super) async fn scan<T: Send + 'static>(
    state: &Arc<State>,
    work: impl FnOnce(&State) -> T + Send + 'static,
) -> Result<T, PageError> {
    let state = Arc::clone(state);
    let result = tokio::task::spawn_blocking(move || work(&state)).await;
    result.map_err(|error| {
        PageError::new(StatusCode::INTERNAL_SERVER_ERROR, format!("the search failed: {error}"))
    })
}

/// Returns the URL of the list's first page with the `changed` parameters replaced. An empty value removes a parameter.
pub(super) fn address_with(request: &PageRequest, changed: &[(&str, &str)]) -> String {
    let is_kept = |name: &str| {
        !["after", "from", "done"].contains(&name) && changed.iter().all(|(other, _)| *other != name)
    };
    let current = request.query.iter().map(|(name, value)| (name.as_str(), value.as_str()));
    let all = current.filter(|(name, _)| is_kept(name)).chain(changed.iter().copied());
    let all: Vec<(&str, &str)> = all.filter(|(_, value)| !value.is_empty()).collect();
    let path = request.address.split('?').next().unwrap_or_default();
    match serde_urlencoded::to_string(all).unwrap_or_default().as_str() {
        "" => path.to_owned(),
        query => format!("{path}?{query}"),
    }
}

/// Renders the search form. `choices` holds the name, label and options of each additional field.
pub(super) fn form(request: &PageRequest, choices: &[(&str, &str, &[&str])]) -> Markup {
    form_with(request, "", choices, &html! {})
}

/// Renders the search form of a resource list, including any filters set by the link that led here.
pub(super) fn form_of(request: &PageRequest, kind: Kind, choices: &[(&str, &str, &[&str])]) -> Markup {
    let has_owner = [Kind::Credential, Kind::Identity, Kind::Schedule, Kind::Consumer].contains(&kind);
    let hint = match (kind == Kind::Credential, has_owner) {
        (true, _) => "name, user, owner, target, environment, label=value",
        (false, true) => "name, owner, label=value",
        (false, false) => "name, label=value",
    };
    let is_set = |name: &&str| !request.asked(name).is_empty();
    let extra_fields = html! {
        @if has_owner { label { input type="checkbox" name="mine" value="1" checked[wants_mine(request)]; " Mine" } }
        @for name in FILTERS.into_iter().chain(["sort"]).filter(is_set) {
            input type="hidden" name=(name) value=(request.asked(name));
        }
        @for name in FILTERS.into_iter().filter(is_set) {
            a.chip href=(address_with(request, &[(name, "")])) {
                span.hidden { "Remove the filter " } (name) ": " (request.asked(name)) span aria-hidden="true" { " ✕" }
            }
        }
    };
    form_with(request, hint, choices, &extra_fields)
}

fn form_with(
    request: &PageRequest,
    hint: &str,
    choices: &[(&str, &str, &[&str])],
    extra_fields: &Markup,
) -> Markup {
    html! {
        form.search role="search" {
            label.find {
                "Find "
                input id="search" name="q" type="search" value=(request.asked("q")) placeholder=(hint) aria-keyshortcuts="/";
            }
            @for (field, label, options) in choices {
                label {
                    (label) " "
                    @if options.is_empty() { input name=(field) value=(request.asked(field)); }
                    @else {
                        select name=(field) {
                            option value="" { "any" }
                            @for option in *options {
                                option selected[request.asked(field) == *option] { (option) }
                            }
                        }
                    }
                }
            }
            (extra_fields)
            button { "Show" }
        }
    }
}

/// Renders the message shown instead of an empty list.
pub(super) fn nothing(request: &PageRequest, state: &State, kind: Kind) -> Markup {
    let is_filtered = request.query.iter().any(|(name, value)| !value.is_empty() && name != "done");
    html! {
        @if is_filtered {
            p { "Nothing matches. " a href={ "/ui/" (kind.plural()) } { "Show all " (kind.plural()) } }
            @if wants_mine(request) && limit(request, state).is_none() {
                p { "“Mine” looks for these owners: " (own_names(request, state).collect::<Vec<_>>().join(", ")) "." }
            }
        } @else if let Some(owners) = limit(request, state) {
            p { "There are none of " (owners.join(", ")) "." }
        } @else {
            p { "No " (kind.plural()) " are declared yet. The " a href="/ui" { "first page" } " shows how to begin." }
        }
    }
}
