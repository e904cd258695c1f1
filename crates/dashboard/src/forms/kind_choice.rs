//! The first step of a form: the choice of a kind of target, store or notification.

use document::kind::Kind;
use maud::{Html, html};
use provider_sdk::{is_builtin_kind, params::KindDescription};

use crate::components::render_message;

/// The groups of targets at the top of the page. Recipes follow them, and then the built-in kinds that are not named here.
const TARGET_GROUPS: [(&str, &[&str]); 3] = [
    (
        "Common",
        &["postgres", "mysql", "redis", "aws-iam", "entra-client-secret", "google-service-account-key"],
    ),
    ("More databases, brokers and directories", &["mongodb", "kafka", "rabbitmq", "ldap"]),
    ("Keys and certificates", &["signing-key", "ssh", "acme", "vault-pki", "trust-bundle"]),
];

/// Each link is `url_prefix` followed by the provider's name. The page's script filters them.
pub(crate) fn render_choice(kind: Kind, url_prefix: &str, providers: &[&KindDescription]) -> Html {
    let position =
        |provider: &KindDescription| (kind == Kind::Target).then(|| target_position(provider.name));
    let group_of = |provider: &KindDescription| position(provider).map(|(_, group)| group);
    let mut providers = providers.to_vec();
    providers.sort_by_key(|provider| position(provider));
    html! {
        input id="kind-search" type="search" aria-label="Search the kinds" placeholder="Search the kinds" autocomplete="off";
        div.kinds {
            @for group in providers.chunk_by(|one, next| group_of(one) == group_of(next)) {
                section {
                    @if let Some(name) = group_of(group[0]) { h2 { (name) } }
                    ul.options {
                        @for provider in group {
                            li {
                                a href={ (url_prefix) (provider.name) } { (provider.name) }
                                p.hint { (render_message(&super::capitalize(provider.about))) }
                                @if let Some(docs) = super::find_docs(kind, provider) {
                                    p.hint { "Tested against: " (docs.tested_label()) }
                                }
                            }
                        }
                    }
                }
            }
            p.empty {
                "No kind matches."
                @if kind == Kind::Target { " For another web service, " a href="/ui/manual/guides/recipes" { "write a recipe" } "." }
            }
        }
    }
}

/// Returns a kind's position on the page, and the name of its group.
fn target_position(name: &str) -> (usize, &'static str) {
    let listed =
        TARGET_GROUPS.iter().flat_map(|(group, names)| names.iter().map(move |name| (*group, *name)));
    match listed.enumerate().find(|(_, (_, listed))| *listed == name) {
        Some((position, (group, _))) => (position, group),
        None if is_builtin_kind(name) => (usize::MAX, "Other systems"),
        None => (usize::MAX, "API keys and tokens"),
    }
}
