//! Reads server and credentials from a kubeconfig. Errors never quote its content.

use std::{
    fs,
    path::{Path, PathBuf},
};

use base64::{Engine as _, prelude::BASE64_STANDARD};
use provider_sdk::http::check_url;
use secrecy::{ExposeSecret as _, SecretString};
use serde::{Deserialize, de::IgnoredAny};
use zeroize::Zeroizing;

use crate::connection::{Connection, Identity};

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

/// Reads the named context, or else the current one.
pub fn read(file: &Path, context: Option<&str>) -> Result<Connection, String> {
    let text = fs::read_to_string(file).map(Zeroizing::new).map_err(|error| error.to_string())?;
    let Kubeconfig { current_context, contexts, clusters, users } = parse(&text)?;
    let context = context.or(current_context.as_deref()).filter(|name| !name.is_empty());
    let context = context.ok_or("it has no `current-context`: say `context`")?;
    let contexts = contexts.unwrap_or_default();
    let known: Vec<_> = contexts.iter().map(|context| context.name.as_str()).collect();
    let Some(place) = known.iter().position(|name| *name == context) else {
        return Err(format!("there is no context `{context}`: use one of {}", known.join(", ")));
    };
    let Context { cluster, user } = &contexts[place].context;
    let found = clusters.into_iter().flatten().find(|it| it.name == *cluster);
    let found = found.ok_or_else(|| format!("there is no cluster `{cluster}`"))?.cluster;
    let asks = users.into_iter().flatten().find(|it| it.name == *user);
    let asks = asks.ok_or_else(|| format!("there is no user `{user}`"))?.user.unwrap_or_default();
    // Paths are relative to the file.
    let folder = file.parent().unwrap_or(Path::new(""));
    let within = |name: &str, why: String| format!("`{name}`: {why}");
    Ok(Connection {
        authorities: found.authorities(folder).map_err(|why| within(cluster, why))?,
        server: found.server.trim_end_matches('/').to_owned(),
        identity: asks.identity(folder).map_err(|why| within(user, why))?,
    })
}

fn parse(text: &str) -> Result<Kubeconfig, String> {
    let options = serde_saphyr::options! { with_snippet: false };
    serde_saphyr::from_str_with_options(text, options).map_err(|error| {
        let Some(at) = error.location().filter(|at| at.line() > 0) else {
            return "it is no kubeconfig".to_owned();
        };
        let line = usize::try_from(at.line()).ok().and_then(|line| text.lines().nth(line.checked_sub(1)?));
        let indent = |line: &str| line.chars().take_while(|c| c.is_whitespace()).any(|c| c == '\t');
        let hint = if line.is_some_and(indent) { ": indent it with spaces, not with tabs" } else { "" };
        format!("it is no kubeconfig at line {}, column {}{hint}", at.line(), at.column())
    })
}

impl Cluster {
    fn authorities(&self, folder: &Path) -> Result<Option<Vec<u8>>, String> {
        check_url(&self.server).map_err(|why| format!("`server`: {why}"))?;
        let refused = [
            (self.insecure_skip_tls_verify, "insecure-skip-tls-verify", "give `certificate-authority`"),
            (self.tls_server_name.is_some(), "tls-server-name", "name the server as its certificate does"),
            (self.proxy_url.is_some(), "proxy-url", "the node has to reach the server itself"),
        ];
        if let Some((_, name, next)) = refused.iter().find(|(is_given, ..)| *is_given) {
            return Err(format!("`{name}` is not supported: {next}"));
        }
        let data = self.certificate_authority_data.as_deref();
        content("certificate-authority", data, self.certificate_authority.as_deref(), folder)
            .map(|found| found.map(|found| found.to_vec()))
    }
}

impl User {
    fn identity(self, folder: &Path) -> Result<Identity, String> {
        let refused = [
            (self.exec.is_some(), "exec"),
            (self.auth_provider.is_some(), "auth-provider"),
            (self.username.is_some(), "username"),
            (self.impersonated.is_some(), "as"),
        ];
        if let Some((_, name)) = refused.iter().find(|(is_given, _)| *is_given) {
            return Err(format!(
                "`{name}` is not supported: use a service account's `token` or `tokenFile`, or a client certificate"
            ));
        }
        // As kubectl has it, the file comes before the text.
        if let Some(file) = self.token_file {
            return Ok(Identity::TokenFile(folder.join(file)));
        }
        if let Some(token) = self.token {
            return Ok(Identity::Token(token));
        }
        let chain = self.client_certificate_data.as_deref();
        let chain = content("client-certificate", chain, self.client_certificate.as_deref(), folder)?;
        let key = self.client_key_data.as_ref().map(|key| key.expose_secret());
        let key = content("client-key", key, self.client_key.as_deref(), folder)?;
        match (chain, key) {
            (Some(chain), Some(key)) => Ok(Identity::Certificate { chain: chain.to_vec(), key }),
            (Some(_), None) => Err("there is no `client-key`".to_owned()),
            (None, _) => Err("there is neither a token nor a client certificate".to_owned()),
        }
    }
}

/// Returns inline data, or the content of the referenced file.
fn content(
    name: &str,
    data: Option<&str>,
    file: Option<&Path>,
    folder: &Path,
) -> Result<Option<Zeroizing<Vec<u8>>>, String> {
    if let Some(data) = data.filter(|data| !data.is_empty()) {
        let data = Zeroizing::new(data.split_whitespace().collect::<String>());
        let read = BASE64_STANDARD.decode(data.as_bytes());
        return read.map(|read| Some(read.into())).map_err(|_| format!("`{name}-data` is not base64"));
    }
    let Some(file) = file.filter(|file| !file.as_os_str().is_empty()) else { return Ok(None) };
    let file = folder.join(file);
    let read = fs::read(&file).map_err(|error| format!("`{name}` `{}`: {error}", file.display()))?;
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

    fn read_text(text: &str, context: Option<&str>) -> Result<Connection, String> {
        let folder = tempfile::tempdir().unwrap();
        fs::create_dir(folder.path().join("pki")).unwrap();
        fs::write(folder.path().join("pki/ca.crt"), "authority").unwrap();
        fs::write(folder.path().join("config"), text).unwrap();
        read(&folder.path().join("config"), context)
    }

    #[test]
    fn the_current_context_counts_unless_another_is_named() {
        for text in [TWO.to_owned(), TWO.replace('\n', "\r\n")] {
            let dev = read_text(&text, None).unwrap();
            assert_eq!(
                (dev.server.as_str(), dev.authorities.as_deref()),
                ("https://10.0.0.1:6443", Some(&b"hello"[..]))
            );
            let Identity::Certificate { chain, key } = dev.identity else { panic!("another identity") };
            assert_eq!((chain.as_slice(), key.as_slice()), (&b"cert"[..], &b"key"[..]));
            let prod = read_text(&text, Some("prod")).unwrap();
            assert_eq!(prod.authorities.as_deref(), Some(&b"authority"[..]), "from beside the file");
            let Identity::TokenFile(file) = prod.identity else { panic!("another identity") };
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
        assert!(matches!(read.identity, Identity::Token(token) if token.expose_secret() == "t"));
    }

    #[test]
    fn what_cannot_be_used_is_named_and_shows_no_secret() {
        let changed = |from: &str, to: &str| {
            assert!(TWO.contains(from), "{from}");
            read_text(&TWO.replace(from, to), Some("prod")).unwrap_err()
        };
        for (from, to, said) in [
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
            ("https://prod.example.com", "http://prod.example.com", "`http` is for a loopback host alone"),
            ("    tokenFile", "\ttokenFile", "spaces, not with tabs"),
            ("user: robot", "user: nobody", "there is no user `nobody`"),
            ("token: hunter2", "token: [hunter2", "it is no kubeconfig at line"),
        ] {
            let error = changed(from, to);
            assert!(error.contains(said) && !error.contains("hunter2"), "{to}: {error}");
        }
        assert!(read_text("", None).is_err());
        let unset = read_text(&TWO.replace("current-context: 'dev'", "current-context: \"\""), None);
        assert_eq!(unset.unwrap_err(), "it has no `current-context`: say `context`");
    }
}
