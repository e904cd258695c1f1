//! Reads server and credentials from a kubeconfig. Errors never quote its content.

use std::{
    fs, io,
    path::{Path, PathBuf},
};

use base64::{Engine as _, prelude::BASE64_STANDARD};
use kube::config::{AuthInfo, Cluster, Context, Kubeconfig, KubeconfigError as ReadError};
use provider_sdk::http::{UrlError, check_url};
use secrecy::ExposeSecret as _;
use zeroize::Zeroizing;

use super::{ClusterConnection, ClusterCredentials};

#[derive(Debug, thiserror::Error)]
pub enum KubeconfigError {
    #[error(transparent)]
    Io(io::Error),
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
    let Kubeconfig { current_context, contexts, clusters, auth_infos, .. } =
        Kubeconfig::read_from(file).map_err(|error| without_content(error, file))?;
    let name = context.or(current_context.as_deref()).filter(|name| !name.is_empty());
    let name = name.ok_or(KubeconfigError::NoCurrentContext)?;
    let Some(Context { cluster: cluster_name, user: user_name, .. }) =
        contexts.iter().find(|entry| entry.name == name).and_then(|entry| entry.context.clone())
    else {
        let available = contexts.into_iter().map(|entry| entry.name).collect();
        return Err(KubeconfigError::UnknownContext { name: name.to_owned(), available });
    };
    let cluster =
        clusters.into_iter().find(|entry| entry.name == cluster_name).and_then(|entry| entry.cluster);
    let cluster = cluster.ok_or_else(|| KubeconfigError::UnknownCluster(cluster_name.clone()))?;
    let user_name = user_name.unwrap_or_default();
    let user = auth_infos.into_iter().find(|entry| entry.name == user_name);
    let user = user.ok_or_else(|| KubeconfigError::UnknownUser(user_name.clone()))?.auth_info;
    let in_entry = |name: &str, error| KubeconfigError::Entry { name: name.to_owned(), error };
    Ok(ClusterConnection {
        server: server_url(&cluster).map_err(|error| in_entry(&cluster_name, error))?,
        authorities: authorities(&cluster).map_err(|error| in_entry(&cluster_name, error))?,
        identity: credentials(user.unwrap_or_default()).map_err(|error| in_entry(&user_name, error))?,
    })
}

/// Keeps only the position of a syntax error, because its message quotes the file.
fn without_content(error: ReadError, file: &Path) -> KubeconfigError {
    if let ReadError::ReadConfig(error, _) = error {
        return KubeconfigError::Io(error);
    }
    let ReadError::Parse(error) = error else { return KubeconfigError::Invalid };
    let Some(location) = error.location().filter(|location| location.line() > 0) else {
        return KubeconfigError::Invalid;
    };
    let text = Zeroizing::new(fs::read_to_string(file).unwrap_or_default());
    let line = usize::try_from(location.line() - 1).ok().and_then(|index| text.lines().nth(index));
    let has_tab = |line: &str| line.chars().take_while(|c| c.is_whitespace()).any(|c| c == '\t');
    let hint = if line.is_some_and(has_tab) { ": indent it with spaces, not with tabs" } else { "" };
    KubeconfigError::Syntax { line: location.line(), column: location.column(), hint }
}

fn server_url(cluster: &Cluster) -> Result<String, KubeconfigEntryError> {
    let url = cluster.server.as_deref().unwrap_or_default();
    check_url(url).map_err(KubeconfigEntryError::ServerUrl)?;
    let skips_verification = cluster.insecure_skip_tls_verify == Some(true);
    let unsupported = [
        (skips_verification, "insecure-skip-tls-verify", "give `certificate-authority`"),
        (cluster.tls_server_name.is_some(), "tls-server-name", "name the server as its certificate does"),
        (cluster.proxy_url.is_some(), "proxy-url", "the node has to reach the server itself"),
    ];
    match unsupported.into_iter().find(|(is_given, ..)| *is_given) {
        Some((_, field, advice)) => Err(KubeconfigEntryError::Unsupported { field, advice }),
        None => Ok(url.trim_end_matches('/').to_owned()),
    }
}

fn authorities(cluster: &Cluster) -> Result<Option<Vec<u8>>, KubeconfigEntryError> {
    let (data, file) = (&cluster.certificate_authority_data, &cluster.certificate_authority);
    let pem = read_inline_or_file("certificate-authority", data.as_deref(), file.as_deref())?;
    Ok(pem.map(|pem| pem.to_vec()))
}

fn credentials(user: AuthInfo) -> Result<ClusterCredentials, KubeconfigEntryError> {
    let unsupported = [
        (user.exec.is_some(), "exec"),
        (user.auth_provider.is_some(), "auth-provider"),
        (user.username.is_some(), "username"),
        (user.impersonate.is_some(), "as"),
    ];
    if let Some((_, field)) = unsupported.into_iter().find(|(is_given, _)| *is_given) {
        let advice = "use a service account's `token` or `tokenFile`, or a client certificate";
        return Err(KubeconfigEntryError::Unsupported { field, advice });
    }
    // As in kubectl, `tokenFile` takes precedence over `token`.
    if let Some(file) = user.token_file {
        return Ok(ClusterCredentials::TokenFile(file.into()));
    }
    if let Some(token) = user.token {
        return Ok(ClusterCredentials::Token(token));
    }
    let chain = user.client_certificate_data.as_deref();
    let chain = read_inline_or_file("client-certificate", chain, user.client_certificate.as_deref())?;
    let key = user.client_key_data.as_ref().map(|key| key.expose_secret());
    let key = read_inline_or_file("client-key", key, user.client_key.as_deref())?;
    match (chain, key) {
        (Some(chain), Some(key)) => Ok(ClusterCredentials::Certificate { chain: chain.to_vec(), key }),
        (Some(_), None) => Err(KubeconfigEntryError::NoClientKey),
        (None, _) => Err(KubeconfigEntryError::NoCredentials),
    }
}

/// Returns inline data, or the content of the referenced file.
fn read_inline_or_file(
    field: &'static str,
    data: Option<&str>,
    file: Option<&str>,
) -> Result<Option<Zeroizing<Vec<u8>>>, KubeconfigEntryError> {
    if let Some(data) = data.filter(|data| !data.is_empty()) {
        let data = Zeroizing::new(data.split_whitespace().collect::<String>());
        let read = BASE64_STANDARD.decode(data.as_bytes());
        return read.map(|read| Some(read.into())).map_err(|_| KubeconfigEntryError::NotBase64 { field });
    }
    // `kube` has resolved the path against the kubeconfig's directory, so an empty one ends with a slash.
    let Some(file) = file.filter(|file| !file.is_empty() && !file.ends_with('/')) else { return Ok(None) };
    let read = fs::read(file).map_err(|error| KubeconfigEntryError::Unreadable {
        field,
        file: file.into(),
        error,
    })?;
    Ok(Some(read.into()))
}

#[cfg(test)]
mod tests {
    use super::*;

    const TWO_CONTEXTS: &str = r#"# kept by hand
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
        let directory = tempfile::tempdir().unwrap();
        fs::create_dir(directory.path().join("pki")).unwrap();
        fs::write(directory.path().join("pki/ca.crt"), "authority").unwrap();
        fs::write(directory.path().join("config"), text).unwrap();
        read(&directory.path().join("config"), context).map_err(|error| error.to_string())
    }

    #[test]
    fn the_current_context_is_the_default() {
        for text in
            [TWO_CONTEXTS.to_owned(), TWO_CONTEXTS.replace('\n', "\r\n"), format!("\u{feff}{TWO_CONTEXTS}")]
        {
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
            let empty = text.replace("certificate-authority: pki/ca.crt", "certificate-authority: ''");
            assert_eq!(read_text(&empty, Some("prod")).unwrap().authorities, None);
            let ClusterCredentials::TokenFile(file) = prod.identity else { panic!("another identity") };
            assert!(file.ends_with("../robot.token") && file.is_absolute(), "{}", file.display());
        }
        let unknown = read_text(TWO_CONTEXTS, Some("test")).unwrap_err();
        assert_eq!(unknown, "there is no context `test`: use one of dev, prod");
    }

    #[test]
    fn a_json_kubeconfig_is_accepted() {
        let text = r#"{"current-context": "a", "contexts": [{"name": "a", "context": {"cluster": "c", "user": "u"}}],
            "clusters": [{"name": "c", "cluster": {"server": "https://c"}}],
            "users": [{"name": "u", "user": {"token": "t"}}]}"#;
        let read = read_text(text, None).unwrap();
        assert!(matches!(read.identity, ClusterCredentials::Token(token) if token.expose_secret() == "t"));
    }

    #[test]
    fn errors_name_the_problem_and_contain_no_secret() {
        let error_after_replacing = |from: &str, to: &str| {
            assert!(TWO_CONTEXTS.contains(from), "{from}");
            read_text(&TWO_CONTEXTS.replace(from, to), Some("prod")).unwrap_err()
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
            (
                "https://prod.example.com",
                "http://prod.example.com",
                "`prod`: `server`: `http` is only allowed for a loopback host",
            ),
            ("    tokenFile", "\ttokenFile", "spaces, not with tabs"),
            ("user: robot", "user: nobody", "there is no user `nobody`"),
            ("token: hunter2", "token: [hunter2", "not a valid kubeconfig at line"),
        ] {
            let error = error_after_replacing(from, to);
            assert!(error.contains(expected) && !error.contains("hunter2"), "{to}: {error}");
        }
        assert!(read_text("", None).is_err());
        let unset = read_text(&TWO_CONTEXTS.replace("current-context: 'dev'", "current-context: \"\""), None);
        assert_eq!(unset.unwrap_err(), "it has no `current-context`: set `context`");
    }
}
