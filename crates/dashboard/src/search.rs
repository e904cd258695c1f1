//! The search box and the filters of the list pages.

pub(super) mod credentials;
pub(super) mod global;

use std::sync::Arc;

use axum::http::StatusCode;
use document::kind::Kind;
use maud::{Html, html};
use model::{State, resource::identity::Identity};

use crate::{
    adopt::may_adopt,
    components::foldable_filters,
    error::PageError,
    owners::{eq_ignore_case, is_mine_checked, token_owners, user_owner_names},
    request::PageRequest,
};

/// Each word needs one bit of [`MatchedWords`].
const MAX_SEARCH_WORDS: usize = 12;
/// The filter parameters that links from other pages can set.
const LINK_FILTER_PARAMS: [&str; 5] = ["owner", "environment", "target", "identity", "label"];

/// The filter of a list page. Empty fields match everything, and every word must match.
#[derive(Default)]
pub(super) struct SearchFilter {
    words: Vec<SearchWord>,
    /// Lowercase, as is `environment`.
    owner: String,
    environment: String,
    target: String,
    identity: String,
    state: String,
    /// If set, only these owners match. They come from the token's limits or from the "Mine" checkbox.
    allowed_owners: Option<Vec<String>>,
}

struct SearchWord {
    /// Restricts the word to one field, as in `owner:payments`.
    field: Option<SearchField>,
    /// Lowercase.
    text: String,
    /// The key and value of `tier=1`. An empty value matches every value.
    label: Option<(String, String)>,
}

#[derive(Clone, Copy, PartialEq, Eq)]
enum SearchField {
    Name,
    User,
    Owner,
    Target,
    Environment,
    Label,
}

/// A bit set with one bit for each search word that matched.
type MatchedWords = u16;

impl SearchFilter {
    pub(super) fn from_request(request: &PageRequest, state: &State) -> Result<Self, PageError> {
        let mut words: Vec<SearchWord> = request.param("q").split_whitespace().map(SearchWord::new).collect();
        if words.len() > MAX_SEARCH_WORDS {
            return Err(PageError::new(
                StatusCode::BAD_REQUEST,
                format!("search for at most {MAX_SEARCH_WORDS} words"),
            ));
        }
        match request.param("label") {
            "" => {}
            label if label.contains('=') => words.push(SearchWord::new(&format!("label:{label}"))),
            key => words.push(SearchWord::new(&format!("label:{key}="))),
        }
        Ok(Self {
            words,
            owner: request.param("owner").to_lowercase(),
            environment: request.param("environment").to_lowercase(),
            target: request.param("target").to_owned(),
            identity: request.param("identity").to_owned(),
            state: request.param("state").to_owned(),
            allowed_owners: token_owner_limit(request, state).or_else(|| {
                is_mine_checked(request)
                    .then(|| user_owner_names(request, state).map(str::to_owned).collect())
            }),
        })
    }

    /// Returns a filter for the credentials of one target or identity.
    pub(super) fn for_parent(request: &PageRequest, state: &State, kind: Kind, name: &str) -> Self {
        let name_if = |expected| if kind == expected { name.to_owned() } else { String::new() };
        Self {
            target: name_if(Kind::Target),
            identity: name_if(Kind::Identity),
            allowed_owners: token_owner_limit(request, state),
            ..Self::default()
        }
    }

    /// Whether the named resource matches. Credentials are searched separately, in [`credentials`].
    #[expect(clippy::wildcard_enum_match_arm, reason = "a new kind needs nothing here")]
    pub(super) fn matches_resource(&self, state: &State, kind: Kind, name: &str) -> bool {
        let mut found = self.words_in_field(SearchField::Name, name);
        match kind {
            Kind::Consumer => {
                let row = name.parse().ok().and_then(|name| state.consumers().get(&name));
                let Some(row) = row.filter(|row| self.matches_owner(&row.owner)) else { return false };
                found |= self.words_in_field(SearchField::Owner, &row.owner);
            }
            Kind::Schedule if !self.words.is_empty() || self.filters_by_identity() => {
                let row = name.parse().ok().and_then(|name| state.schedules().get(&name));
                let Some(row) = row.and_then(|row| state.credentials().get(&row.credential)) else {
                    return false;
                };
                let identity = state.identities().get(&row.identity);
                let Some(identity) = identity.filter(|identity| self.matches_owner_and_environment(identity))
                else {
                    return false;
                };
                found |= self.words_in_field(SearchField::Name, row.name.as_str())
                    | self.words_in_field(SearchField::Target, row.target.as_str())
                    | self.words_in_field(SearchField::Owner, &identity.owner)
                    | self.words_in_field(SearchField::Environment, &identity.environment);
            }
            _ => {}
        }
        self.has_all_words(found) || self.has_all_words(found | self.words_in_labels(state, kind, name, 0))
    }

    pub(super) fn matches_identity(&self, state: &State, identity: &Identity) -> bool {
        self.matches_owner_and_environment(identity) && {
            let (in_fields, in_labels) = self.words_in_identity(state, identity);
            self.has_all_words(in_fields | in_labels)
        }
    }

    fn filters_by_identity(&self) -> bool {
        !self.owner.is_empty() || !self.environment.is_empty() || self.allowed_owners.is_some()
    }

    fn matches_owner(&self, owner: &str) -> bool {
        (self.owner.is_empty() || contains_ignore_case(owner, &self.owner))
            && self
                .allowed_owners
                .as_ref()
                .is_none_or(|allowed| allowed.iter().any(|name| eq_ignore_case(owner, name)))
    }

    fn matches_owner_and_environment(&self, identity: &Identity) -> bool {
        self.matches_owner(&identity.owner)
            && (self.environment.is_empty() || eq_ignore_case(&identity.environment, &self.environment))
    }

    /// Returns the words that match the identity's fields, and the words that match its labels.
    fn words_in_identity(&self, state: &State, identity: &Identity) -> (MatchedWords, MatchedWords) {
        let in_fields = self.words_in_field(SearchField::Name, identity.name.as_str())
            | self.words_in_field(SearchField::Owner, &identity.owner)
            | self.words_in_field(SearchField::Environment, &identity.environment);
        if self.has_all_words(in_fields) {
            return (in_fields, 0);
        }
        (in_fields, self.words_in_labels(state, Kind::Identity, identity.name.as_str(), 0))
    }

    fn words_in_field(&self, field: SearchField, text: &str) -> MatchedWords {
        let (mut found, mut bit): (MatchedWords, MatchedWords) = (0, 1);
        for word in &self.words {
            if word.applies_to(field) && contains_ignore_case(text, &word.text) {
                found |= bit;
            }
            bit <<= 1;
        }
        found
    }

    /// Returns the words that match the resource's labels. `inherited` has the words that match the labels of its identity.
    /// For a `key=value` word, the resource's own label with that key takes precedence.
    fn words_in_labels(
        &self,
        state: &State,
        kind: Kind,
        name: &str,
        inherited: MatchedWords,
    ) -> MatchedWords {
        let labels = state.labels_of(&[kind.as_str(), "/", name].concat());
        if labels.is_empty() {
            return inherited;
        }
        let mut found = inherited;
        for (index, word) in
            self.words.iter().enumerate().filter(|(_, word)| word.applies_to(SearchField::Label))
        {
            let is_match = match &word.label {
                Some((label_key, label_value)) => {
                    match labels.iter().find(|(key, _)| eq_ignore_case(key, label_key)) {
                        Some((_, value)) => label_value.is_empty() || eq_ignore_case(value, label_value),
                        None => continue,
                    }
                }
                None => {
                    inherited & (1 << index) != 0
                        || labels.iter().any(|(key, value)| {
                            contains_ignore_case(key, &word.text) || contains_ignore_case(value, &word.text)
                        })
                }
            };
            found = if is_match { found | (1 << index) } else { found & !(1 << index) };
        }
        found
    }

    fn has_all_words(&self, found: MatchedWords) -> bool {
        found == (1 << self.words.len()) - 1
    }
}

impl SearchWord {
    fn new(input: &str) -> Self {
        let input = input.to_lowercase();
        let qualified = input
            .split_once(':')
            .and_then(|(field, text)| Some((Some(SearchField::from_name(field)?), text)));
        let (field, text) = qualified.unwrap_or((None, input.as_str()));
        let label = text.split_once('=').map(|(key, value)| (key.trim().to_owned(), value.trim().to_owned()));
        Self { field, text: text.to_owned(), label }
    }

    fn applies_to(&self, field: SearchField) -> bool {
        self.field.is_none() || self.field == Some(field)
    }
}

impl SearchField {
    fn from_name(name: &str) -> Option<Self> {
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
fn contains_ignore_case(text: &str, word: &str) -> bool {
    if !text.is_ascii() {
        return text.to_lowercase().contains(word);
    }
    let (mut rest, word) = (text.as_bytes(), word.as_bytes());
    let [first, ..] = word else { return true };
    while let [letter, after @ ..] = rest {
        // A quick test of the first byte comes first. Bit 0x20 is the only difference between the cases of a letter.
        if *letter | 0x20 == *first | 0x20
            && rest.get(..word.len()).is_some_and(|prefix| prefix.eq_ignore_ascii_case(word))
        {
            return true;
        }
        rest = after;
    }
    false
}

/// Returns the owners that the user's token is limited to, if it has such a limit.
fn token_owner_limit(request: &PageRequest, state: &State) -> Option<Vec<String>> {
    Some(token_owners(request, state).to_vec()).filter(|owners| !owners.is_empty())
}

/// Runs `work` on the blocking thread pool.
pub(super) async fn scan_state<T: Send + 'static>(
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
pub(super) fn url_with_params(request: &PageRequest, changed: &[(&str, &str)]) -> String {
    let is_kept = |name: &str| {
        !["after", "from", "done"].contains(&name) && changed.iter().all(|(other, _)| *other != name)
    };
    let current = request.query.iter().map(|(name, value)| (name.as_str(), value.as_str()));
    let params = current.filter(|(name, _)| is_kept(name)).chain(changed.iter().copied());
    let params: Vec<(&str, &str)> = params.filter(|(_, value)| !value.is_empty()).collect();
    let path = request.path_and_query.split('?').next().unwrap_or_default();
    match serde_urlencoded::to_string(params).unwrap_or_default().as_str() {
        "" => path.to_owned(),
        query => format!("{path}?{query}"),
    }
}

/// Renders the search form. `choices` holds the name, label and options of each additional field.
pub(super) fn render_form(request: &PageRequest, choices: &[(&str, &str, &[&str])]) -> Html {
    render_form_with(request, "", choices, &html! {})
}

/// Renders the search form of a resource list, including any filters set by the link that led here.
pub(super) fn render_resource_form(
    request: &PageRequest,
    kind: Kind,
    choices: &[(&str, &str, &[&str])],
) -> Html {
    let has_owner = [Kind::Credential, Kind::Identity, Kind::Schedule, Kind::Consumer].contains(&kind);
    let hint = match (kind == Kind::Credential, has_owner) {
        (true, _) => "name, user, owner, target, environment, label=value",
        (false, true) => "name, owner, label=value",
        (false, false) => "name, label=value",
    };
    let is_set = |name: &&str| !request.param(name).is_empty();
    let extra_fields = html! {
        @if has_owner { label { input type="checkbox" name="mine" value="1" checked[is_mine_checked(request)]; " Mine" } }
        @for name in LINK_FILTER_PARAMS.into_iter().chain(["sort"]).filter(is_set) {
            input type="hidden" name=(name) value=(request.param(name));
        }
        @for name in LINK_FILTER_PARAMS.into_iter().filter(is_set) {
            a.chip href=(url_with_params(request, &[(name, "")])) {
                span.hidden { "Remove the filter " } (name) ": " (request.param(name)) span aria-hidden="true" { " ✕" }
            }
        }
    };
    render_form_with(request, hint, choices, &extra_fields)
}

fn render_form_with(
    request: &PageRequest,
    hint: &str,
    choices: &[(&str, &str, &[&str])],
    extra_fields: &Html,
) -> Html {
    let form = html! {
        form.search role="search" {
            label.find {
                span.hidden { "Search this list" }
                input id="search" name="q" type="search" value=(request.param("q")) placeholder={ "Search" @if !hint.is_empty() { " by " (hint) } };
            }
            @for (field, label, options) in choices {
                label {
                    (label) " "
                    @if options.is_empty() { input name=(field) value=(request.param(field)); }
                    @else {
                        select name=(field) {
                            option value="" { "any" }
                            @for option in *options {
                                option selected[request.param(field) == *option] { (option) }
                            }
                        }
                    }
                }
            }
            (extra_fields)
            button { "Filter" }
        }
    };
    foldable_filters(true, &form)
}

/// Renders the message shown instead of an empty list.
pub(super) fn render_empty_message(request: &PageRequest, state: &State, kind: Kind) -> Html {
    let is_filtered = request.query.iter().any(|(name, value)| !value.is_empty() && name != "done");
    html! {
        @if is_filtered {
            p.empty { "No results. " a href={ "/ui/" (kind.plural()) } { "Show all " (kind.plural()) } }
            @if is_mine_checked(request) && token_owner_limit(request, state).is_none() {
                p { "“Mine” looks for these owners: " (user_owner_names(request, state).collect::<Vec<_>>().join(", ")) "." }
            }
        } @else if let Some(owners) = token_owner_limit(request, state) {
            p.empty { "No " (kind.plural()) " belong to " (owners.join(", ")) "." }
        } @else {
            p.empty { "No " (kind.plural()) " exist yet."
                @if kind == Kind::Credential && may_adopt(request) {
                    " " a href="/ui/adopt" { "Take over your application's login" } " to begin."
                }
            }
        }
    }
}
