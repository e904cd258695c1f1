//! The manual, embedded in the binary so that the command line and the dashboard can show it during an outage.

/// One page of the manual.
#[derive(Debug)]
pub struct ManualPage {
    /// The heading above the page in the table of contents. It is empty for the pages before the first heading.
    pub section: &'static str,
    /// The path below `docs/`, without `.md`.
    pub path: &'static str,
    /// The title in the table of contents.
    pub title: &'static str,
    /// The content, in Markdown.
    pub text: &'static str,
}

/// All pages, in the order of the table of contents.
pub static PAGES: &[ManualPage] = include!(concat!(env!("OUT_DIR"), "/pages.rs"));

/// Pages that are now part of another one: the former path, the former title and the current path.
/// Released messages and users' bookmarks name them.
const ALIASES: &[(&str, &str, &str)] = &[
    ("concepts/evidence", "The evidence behind a claim", "concepts/revocation"),
    ("concepts/key-rings", "Key rings", "reference/signing-key"),
    ("concepts/rights", "A new value keeps the rights of the old one", "concepts/strategies"),
    ("guides/aws-secrets-manager", "AWS Secrets Manager", "guides/stores"),
    ("guides/by-hand", "Systems that people change", "guides/targets"),
    ("guides/dashboard-forms", "Making changes in the dashboard", "guides/dashboard"),
    ("guides/gate-postgres", "PostgreSQL through the gate", "guides/gate"),
    ("guides/kafka", "Kafka", "guides/brokers"),
    ("guides/kubernetes", "Kubernetes Secrets", "guides/stores"),
    ("guides/kubernetes-resources", "Kubernetes custom resources", "guides/kubernetes-operator"),
    ("guides/least-privilege", "Least privilege and receipts", "guides/leases"),
    ("guides/own-logins", "Revolve's own logins", "guides/targets"),
    ("guides/rabbitmq", "RabbitMQ", "guides/brokers"),
    ("guides/scanners", "Find leaks with a secret scanner", "guides/leak-automation"),
    ("guides/target-tls", "TLS to targets", "guides/targets"),
    ("guides/trust-bundles", "Replace a private CA", "guides/tls-certificates"),
    ("guides/vault", "HashiCorp Vault and OpenBao", "guides/stores"),
    ("internals/certificates", "Certificates and TLS", "internals/keys"),
    ("internals/membership", "Membership", "internals/storage"),
    ("operate/expiry", "What expires", "operate/certificates"),
    ("operate/history", "History and its archive", "operate/restore"),
    ("operate/sizes", "Sizes", "reference/limits"),
    ("operate/wrap-the-root-key", "Wrap the root key", "operate/rotate-keys"),
];

/// Finds a page by its current or former path.
#[must_use]
pub fn find_by_path(path: &str) -> Option<&'static ManualPage> {
    find_page(|candidate, _| candidate == path)
}

/// Finds a page by its path or file name, or else by a word of its title. Former names count too.
#[must_use]
pub fn find_by_topic(topic: &str) -> Option<&'static ManualPage> {
    let suffix = format!("/{topic}");
    find_page(|path, _| path == topic || path.ends_with(&suffix))
        .or_else(|| find_page(|_, title| title.split(' ').any(|word| word.eq_ignore_ascii_case(topic))))
}

/// `is_match` receives a path and a title.
fn find_page(is_match: impl Fn(&str, &str) -> bool) -> Option<&'static ManualPage> {
    PAGES.iter().find(|page| is_match(page.path, page.title)).or_else(|| {
        let &(_, _, current) = ALIASES.iter().find(|&&(path, title, _)| is_match(path, title))?;
        PAGES.iter().find(|page| page.path == current)
    })
}
