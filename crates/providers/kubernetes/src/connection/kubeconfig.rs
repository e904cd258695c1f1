//! Reads server and credentials from a kubeconfig. Errors never quote its content.

use std::{
    fs, io,
    path::{Path, PathBuf},
};

use base64::{Engine as _, prelude::BASE64_STANDARD};
use provider_sdk::http::{UrlError, check_url};
use secrecy::{ExposeSecret as _, SecretString};
use serde::{Deserialize, de::IgnoredAny};
use zeroize::Zeroizing;

use super::{ClusterConnection, ClusterCredentials};

#[derive(Deserialize)]
#[serde(rename_all = "kebab-case")]
struct Kubeconfig {
    current_context: Option<String>,
    contexts: Option<Vec<NamedContext>>,
    clusters: Option<Vec<NamedCluster>>,
    users: Option<Vec<NamedUser>>,
}

#[derive(Deserialize)]
struct NamedContext {
    name: String,
    context: Context,
}

#[derive(Deserialize)]
struct Context {
    cluster: String,
    user: String,
}

#[derive(Deserialize)]
struct NamedCluster {
    name: String,
    cluster: Cluster,
}

#[derive(Deserialize)]
#[serde(rename_all = "kebab-case")]
struct Cluster {
    server: String,
    certificate_authority: Option<PathBuf>,
    certificate_authority_data: Option<String>,
    #[serde(default)]
    insecure_skip_tls_verify: bool,
    tls_server_name: Option<IgnoredAny>,
    proxy_url: Option<IgnoredAny>,
}

#[derive(Deserialize)]
struct NamedUser {
    name: String,
    user: Option<User>,
}

#[derive(Default, Deserialize)]
#[serde(rename_all = "kebab-case")]
struct User {
    token: Option<SecretString>,
    #[serde(rename = "tokenFile")]
    token_file: Option<PathBuf>,
    client_certificate: Option<PathBuf>,
    client_certificate_data: Option<String>,
    client_key: Option<PathBuf>,
    client_key_data: Option<SecretString>,
    exec: Option<IgnoredAny>,
    auth_provider: Option<IgnoredAny>,
    username: Option<IgnoredAny>,
    #[serde(rename = "as")]
    impersonated: Option<IgnoredAny>,
}

#[derive(Debug, thiserror::Error)]
pub enum KubeconfigError {
    #[error(transparent)]
    Io(#[from] io::Error),
    #[error("not a valid kubeconfig")]
    Invalid,
    #[error("not a valid kubeconfig at line {line}, column {column}{hint}")]
    Syntax { line: u64, column: u64, hint: &'static str },
    #[error("it has no `current-context`: set `context`")]
    NoCurrentContext,
    #[error("there is no context `{name}`: use one of {}", .available.join(", "))]
    UnknownContext { name: String, available: Vec<String> },
    #[error("there is no cluster `{0}`")]
    UnknownCluster(String),
    #[error("there is no user `{0}`")]
    UnknownUser(String),
    #[error("`{name}`: {error}")]
    Entry { name: String, error: KubeconfigEntryError },
}

/// An error in one entry of `clusters` or `users`.
#[derive(Debug, thiserror::Error)]
pub enum KubeconfigEntryError {
    #[error("`server`: {0}")]
    ServerUrl(UrlError),
    #[error("`{field}` is not supported: {advice}")]
    Unsupported { field: &'static str, advice: &'static str },
    #[error("there is no `client-key`")]
    NoClientKey,
    #[error("there is neither a token nor a client certificate")]
    NoCredentials,
    #[error("`{field}-data` is not base64")]
    NotBase64 { field: &'static str },
    #[error("`{field}` `{}`: {error}", .file.display())]
    Unreadable { field: &'static str, file: PathBuf, error: io::Error },
}

/// Reads the named context, or else the current one.
pub fn read(file: &Path, context: Option<&str>) -> Result<ClusterConnection, KubeconfigError> {
    let text = fs::read_to_string(file).map(Zeroizing::new)?;
    let Kubeconfig { current_context, contexts, clusters, users } = parse(&text)?;
    let context = context.or(current_context.as_deref()).filter(|name| !name.is_empty());
    let context = context.ok_or(KubeconfigError::NoCurrentContext)?;
    let contexts = contexts.unwrap_or_default();
    let Some(selected) = contexts.iter().find(|it| it.name == context) else {
        let available = contexts.iter().map(|it| it.name.clone()).collect();
        return Err(KubeconfigError::UnknownContext { name: context.to_owned(), available });
    };
    let Context { cluster: cluster_name, user: user_name } = &selected.context;
    let cluster = clusters.into_iter().flatten().find(|it| it.name == *cluster_name);
    let cluster = cluster.ok_or_else(|| KubeconfigError::UnknownCluster(cluster_name.clone()))?.cluster;
    let user = users.into_iter().flatten().find(|it| it.name == *user_name);
    let user = user.ok_or_else(|| KubeconfigError::UnknownUser(user_name.clone()))?.user.unwrap_or_default();
    // Paths are relative to the file.
    let directory = file.parent().unwrap_or(Path::new(""));
    let in_entry = |name: &str, error| KubeconfigError::Entry { name: name.to_owned(), error };
    Ok(ClusterConnection {
        authorities: cluster.authorities(directory).map_err(|error| in_entry(cluster_name, error))?,
        server: cluster.server.trim_end_matches('/').to_owned(),
        identity: user.identity(directory).map_err(|error| in_entry(user_name, error))?,
    })
}

fn parse(text: &str) -> Result<Kubeconfig, KubeconfigError> {
    let options = serde_saphyr::options! { with_snippet: false };
    serde_saphyr::from_str_with_options(text, options).map_err(|error| {
        let Some(at) = error.location().filter(|at| at.line() > 0) else {
            return KubeconfigError::Invalid;
        };
        let line = usize::try_from(at.line()).ok().and_then(|line| text.lines().nth(line.checked_sub(1)?));
        let indent = |line: &str| line.chars().take_while(|c| c.is_whitespace()).any(|c| c == '\t');
        let hint = if line.is_some_and(indent) { ": indent it with spaces, not with tabs" } else { "" };
        KubeconfigError::Syntax { line: at.line(), column: at.column(), hint }
    })
}

impl Cluster {
    fn authorities(&self, directory: &Path) -> Result<Option<Vec<u8>>, KubeconfigEntryError> {
        check_url(&self.server).map_err(KubeconfigEntryError::ServerUrl)?;
        let unsupported = [
            (self.insecure_skip_tls_verify, "insecure-skip-tls-verify", "give `certificate-authority`"),
            (self.tls_server_name.is_some(), "tls-server-name", "name the server as its certificate does"),
            (self.proxy_url.is_some(), "proxy-url", "the node has to reach the server itself"),
        ];
        if let Some(&(_, field, advice)) = unsupported.iter().find(|(is_given, ..)| *is_given) {
            return Err(KubeconfigEntryError::Unsupported { field, advice });
        }
        let data = self.certificate_authority_data.as_deref();
        read_inline_or_file("certificate-authority", data, self.certificate_authority.as_deref(), directory)
            .map(|found| found.map(|found| found.to_vec()))
    }
}

impl User {
    fn identity(self, directory: &Path) -> Result<ClusterCredentials, KubeconfigEntryError> {
        let unsupported = [
            (self.exec.is_some(), "exec"),
            (self.auth_provider.is_some(), "auth-provider"),
            (self.username.is_some(), "username"),
            (self.impersonated.is_some(), "as"),
        ];
        if let Some(&(_, field)) = unsupported.iter().find(|(is_given, _)| *is_given) {
            let advice = "use a service account's `token` or `tokenFile`, or a client certificate";
            return Err(KubeconfigEntryError::Unsupported { field, advice });
        }
        // As in kubectl, `tokenFile` takes precedence over `token`.
        if let Some(file) = self.token_file {
            return Ok(ClusterCredentials::TokenFile(directory.join(file)));
        }
        if let Some(token) = self.token {
            return Ok(ClusterCredentials::Token(token));
        }
        let chain = self.client_certificate_data.as_deref();
        let chain =
            read_inline_or_file("client-certificate", chain, self.client_certificate.as_deref(), directory)?;
        let key = self.client_key_data.as_ref().map(|key| key.expose_secret());
        let key = read_inline_or_file("client-key", key, self.client_key.as_deref(), directory)?;
        match (chain, key) {
            (Some(chain), Some(key)) => Ok(ClusterCredentials::Certificate { chain: chain.to_vec(), key }),
            (Some(_), None) => Err(KubeconfigEntryError::NoClientKey),
            (None, _) => Err(KubeconfigEntryError::NoCredentials),
        }
    }
}

/// Returns inline data, or the content of the referenced file.
fn read_inline_or_file(
    field: &'static str,
    data: Option<&str>,
    file: Option<&Path>,
    directory: &Path,
) -> Result<Option<Zeroizing<Vec<u8>>>, KubeconfigEntryError> {
    if let Some(data) = data.filter(|data| !data.is_empty()) {
        let data = Zeroizing::new(data.split_whitespace().collect::<String>());
        let read = BASE64_STANDARD.decode(data.as_bytes());
        return read.map(|read| Some(read.into())).map_err(|_| KubeconfigEntryError::NotBase64 { field });
    }
    let Some(file) = file.filter(|file| !file.as_os_str().is_empty()) else { return Ok(None) };
    let file = directory.join(file);
    let read = fs::read(&file).map_err(|error| KubeconfigEntryError::Unreadable { field, file, error })?;
    Ok(Some(read.into()))
}

#[cfg(test)]
mod tests {
    use super::*;

    const TWO: &str = r#"# kept by hand
apiVersion: v1
kind: Config
preferences: {}
current-context: 'dev'
clusters:
- cluster:
    certificate-authority-data: aGVs
      bG8=
    server: "https://10.0.0.1:6443/"
  name: dev
- name: prod
  cluster: {server: https://prod.example.com, certificate-authority: pki/ca.crt}
contexts:
- context: {cluster: dev, user: admin@dev, namespace: apps}
  name: dev
- context:
    cluster: prod
    user: robot
  name: prod
users:
- name: "admin@dev"
  user:
    client-certificate-data: Y2VydA==
    client-key-data: a2V5
- name: robot
  user:
    tokenFile: ../robot.token
    token: hunter2
"#;

    fn read_text(text: &str, context: Option<&str>) -> Result<ClusterConnection, String> {
        let folder = tempfile::tempdir().unwrap();
        fs::create_dir(folder.path().join("pki")).unwrap();
        fs::write(folder.path().join("pki/ca.crt"), "authority").unwrap();
        fs::write(folder.path().join("config"), text).unwrap();
        read(&folder.path().join("config"), context).map_err(|error| error.to_string())
    }

    #[test]
    fn the_current_context_counts_unless_another_is_named() {
        for text in [TWO.to_owned(), TWO.replace('\n', "\r\n")] {
            let dev = read_text(&text, None).unwrap();
            assert_eq!(
                (dev.server.as_str(), dev.authorities.as_deref()),
                ("https://10.0.0.1:6443", Some(&b"hello"[..]))
            );
            let ClusterCredentials::Certificate { chain, key } = dev.identity else {
                panic!("another identity")
            };
            assert_eq!((chain.as_slice(), key.as_slice()), (&b"cert"[..], &b"key"[..]));
            let prod = read_text(&text, Some("prod")).unwrap();
            assert_eq!(prod.authorities.as_deref(), Some(&b"authority"[..]), "from beside the file");
            let ClusterCredentials::TokenFile(file) = prod.identity else { panic!("another identity") };
            assert!(file.ends_with("../robot.token") && file.is_absolute(), "{}", file.display());
        }
        let unknown = read_text(TWO, Some("test")).unwrap_err();
        assert_eq!(unknown, "there is no context `test`: use one of dev, prod");
    }

    #[test]
    fn json_is_a_kubeconfig_too() {
        let text = r#"{"current-context": "a", "contexts": [{"name": "a", "context": {"cluster": "c", "user": "u"}}],
            "clusters": [{"name": "c", "cluster": {"server": "https://c"}}],
            "users": [{"name": "u", "user": {"token": "t"}}]}"#;
        let read = read_text(text, None).unwrap();
        assert!(matches!(read.identity, ClusterCredentials::Token(token) if token.expose_secret() == "t"));
    }

    #[test]
    fn errors_name_the_problem_and_contain_no_secret() {
        let changed = |from: &str, to: &str| {
            assert!(TWO.contains(from), "{from}");
            read_text(&TWO.replace(from, to), Some("prod")).unwrap_err()
        };
        for (from, to, expected) in [
            ("tokenFile: ../robot.token", "exec: {command: aws}", "`exec` is not supported"),
            ("tokenFile: ../robot.token", "auth-provider: {name: gcp}", "`auth-provider` is not supported"),
            (
                "tokenFile: ../robot.token\n    token: hunter2",
                "{}",
                "neither a token nor a client certificate",
            ),
            (
                "certificate-authority: pki/ca.crt",
                "insecure-skip-tls-verify: true",
                "give `certificate-authority`",
            ),
            ("pki/ca.crt", "pki/none.crt", "none.crt`: No such file"),
            ("https://prod.example.com", "http://prod.example.com", "`prod`: `server`: "),
            ("    tokenFile", "\ttokenFile", "spaces, not with tabs"),
            ("user: robot", "user: nobody", "there is no user `nobody`"),
            ("token: hunter2", "token: [hunter2", "not a valid kubeconfig at line"),
        ] {
            let error = changed(from, to);
            assert!(error.contains(expected) && !error.contains("hunter2"), "{to}: {error}");
        }
        assert!(read_text("", None).is_err());
        let unset = read_text(&TWO.replace("current-context: 'dev'", "current-context: \"\""), None);
        assert_eq!(unset.unwrap_err(), "it has no `current-context`: set `context`");
    }
}
