//! A client for the management API: users, their permissions and their connections.

use std::{
    collections::BTreeMap,
    time::{Duration, SystemTime},
};

use base64::{Engine as _, prelude::BASE64_STANDARD};
use provider_sdk::{
    Effect, Fault, FaultCause, Login,
    http::{OutboundHttpClient, ParsedResponse},
    shell::shell_quote,
    tls::with_certificate_advice,
};
use reqwest::Method;
use rustls::ClientConfig;
use serde::{Deserialize, Serialize, de::DeserializeOwned};
use serde_json::{Value, json};
use sha2::{Digest as _, Sha256};
use text::placeholder::percent_encode;
use zeroize::Zeroizing;

use crate::settings::RabbitMqSettings;

const SALT_BYTES: usize = 4;
/// The tag of users that the management API of RabbitMQ 4 refuses to change or delete.
pub const PROTECTED_TAG: &str = "protected";

pub struct ManagementApi {
    http: OutboundHttpClient,
    base_url: String,
    place: String,
    admin: Login,
}

/// A user as the server knows it. Its hash is not read.
#[derive(Clone, Debug, Deserialize)]
pub struct BrokerUser {
    pub name: String,
    /// A list, or a comma-separated string before version 3.9. It is sent back in the same form.
    tags: Value,
    /// Such as `max-connections`.
    #[serde(default)]
    pub limits: Value,
}

/// A user's permissions in one virtual host, as patterns of resource names.
#[derive(Clone, Debug, Deserialize, Serialize, PartialEq, Eq, PartialOrd, Ord)]
pub struct VhostPermission {
    pub vhost: String,
    pub configure: String,
    pub write: String,
    pub read: String,
}

/// What a user may do with the topics of one exchange.
#[derive(Clone, Debug, Deserialize, Serialize, PartialEq, Eq, PartialOrd, Ord)]
pub struct TopicPermission {
    pub vhost: String,
    pub exchange: String,
    pub write: String,
    pub read: String,
}

/// A connection, as statistics show it.
#[derive(Clone, Debug, Deserialize)]
pub struct ConnectionStats {
    pub name: String,
    #[serde(default)]
    pub user: String,
    /// Milliseconds since 1970, by the clock of its node.
    #[serde(default)]
    pub connected_at: u64,
    #[serde(default)]
    pub peer_host: String,
    #[serde(default)]
    client_properties: Value,
}

/// An open channel, as statistics show it.
#[derive(Clone, Debug, Deserialize)]
pub struct ChannelStats {
    #[serde(default)]
    pub user: String,
    #[serde(default)]
    pub vhost: String,
    /// Counts of messages, such as `publish`.
    #[serde(default)]
    pub message_stats: Value,
}

/// A node of the cluster.
#[derive(Clone, Debug, Deserialize)]
pub struct ClusterNode {
    pub name: String,
    /// Whether the node that was queried can see it.
    #[serde(default)]
    pub running: bool,
}

#[derive(Deserialize)]
struct NamedItem {
    name: String,
}

#[derive(Deserialize)]
struct OverviewResponse {
    #[serde(default)]
    rabbitmq_version: String,
}

#[derive(Deserialize)]
struct ConnectionPage {
    items: Vec<NamedItem>,
}

#[derive(Deserialize)]
struct ErrorResponse {
    #[serde(default)]
    reason: Value,
}

impl BrokerUser {
    pub fn tags(&self) -> Vec<&str> {
        match &self.tags {
            Value::String(text) => text.split(',').filter(|tag| !tag.is_empty()).collect(),
            Value::Array(tags) => tags.iter().filter_map(Value::as_str).collect(),
            Value::Null | Value::Bool(_) | Value::Number(_) | Value::Object(_) => Vec::new(),
        }
    }

    /// The same user without the tag [`PROTECTED_TAG`].
    pub fn unprotected(&self) -> Self {
        let tags: Vec<&str> = self.tags().into_iter().filter(|tag| *tag != PROTECTED_TAG).collect();
        Self { tags: if self.tags.is_string() { json!(tags.join(",")) } else { json!(tags) }, ..self.clone() }
    }
}

impl ConnectionStats {
    /// Returns the name that the client reports.
    pub fn client_name(&self) -> &str {
        let property = |name| self.client_properties.get(name).and_then(Value::as_str);
        property("connection_name").or_else(|| property("product")).unwrap_or("a client without a name")
    }
}

impl ManagementApi {
    pub fn new(settings: &RabbitMqSettings, tls: Option<ClientConfig>, admin: Login) -> Result<Self, Fault> {
        let network = &settings.network;
        let place = network.servers[0].to_string();
        let (scheme, http) = match tls {
            Some(config) => ("https", OutboundHttpClient::with_tls(config, network.statement_timeout)?),
            None => ("http", OutboundHttpClient::new(None, network.statement_timeout)?),
        };
        let base_url = format!("{scheme}://{place}{}/api", settings.path_prefix);
        Ok(Self { http, base_url, place, admin })
    }

    /// Lists the nodes of the cluster, as the queried node sees them.
    pub async fn nodes(&self) -> Result<Vec<ClusterNode>, Fault> {
        let url = self.url(&["nodes"]) + "?columns=name,running";
        self.get_list(&url).await
    }

    /// Whether the broker is too old to honour the tag [`PROTECTED_TAG`].
    pub async fn ignores_protection(&self) -> Result<bool, Fault> {
        let overview: Option<OverviewResponse> = self.get_path(&["overview"]).await?;
        Ok(overview.is_some_and(|overview| overview.rabbitmq_version.starts_with("3.")))
    }

    pub async fn user(&self, name: &str) -> Result<Option<BrokerUser>, Fault> {
        let user: Option<BrokerUser> = self.get_path(&["users", name]).await?;
        // A proxy without a route to the broker responds with 404 too.
        if user.is_none() && self.users().await?.iter().any(|listed| listed == name) {
            return Err(
                self.with_location(Fault::retryable(format!("user `{name}` is listed, but was not found")))
            );
        }
        Ok(user)
    }

    pub async fn users(&self) -> Result<Vec<String>, Fault> {
        let users: Vec<NamedItem> = self.get_list(&self.url(&["users"])).await?;
        Ok(users.into_iter().map(|user| user.name).collect())
    }

    /// Lists the users that have a password. The hashes are not kept.
    pub async fn users_with_password(&self) -> Result<Vec<String>, Fault> {
        #[derive(Deserialize)]
        struct UserWithHash {
            name: String,
            password_hash: Option<String>,
        }

        let users: Vec<UserWithHash> = self.get_list(&self.url(&["users"])).await?;
        let has_password =
            |user: &UserWithHash| user.password_hash.as_ref().is_some_and(|hash| !hash.is_empty());
        Ok(users.into_iter().filter(has_password).map(|user| user.name).collect())
    }

    /// Creates or updates a user. Without `password`, the user cannot log in with any. The API replaces the tags, so those
    /// of `template` are sent again.
    pub async fn put_user(
        &self,
        name: &str,
        password: Option<&str>,
        template: &BrokerUser,
    ) -> Result<(), Fault> {
        let hash = password.map(hash_password).unwrap_or_default();
        let algorithm = "rabbit_password_hashing_sha256";
        let body = json!({ "password_hash": *hash, "hashing_algorithm": algorithm, "tags": template.tags });
        self.change(Method::PUT, &["users", name], Some(&body)).await
    }

    pub async fn delete_user(&self, name: &str) -> Result<(), Fault> {
        self.change(Method::DELETE, &["users", name], None).await
    }

    pub async fn permissions(&self, user: &str) -> Result<Vec<VhostPermission>, Fault> {
        self.get_path(&["users", user, "permissions"]).await.map(Option::unwrap_or_default)
    }

    pub async fn topic_permissions(&self, user: &str) -> Result<Vec<TopicPermission>, Fault> {
        self.get_path(&["users", user, "topic-permissions"]).await.map(Option::unwrap_or_default)
    }

    pub async fn put_permission(&self, user: &str, permission: &VhostPermission) -> Result<(), Fault> {
        let body = json!(permission);
        self.change(Method::PUT, &["permissions", &permission.vhost, user], Some(&body)).await
    }

    pub async fn put_topic_permission(&self, user: &str, permission: &TopicPermission) -> Result<(), Fault> {
        let body = json!(permission);
        self.change(Method::PUT, &["topic-permissions", &permission.vhost, user], Some(&body)).await
    }

    /// Returns the names of a user's open connections from the broker's own list, which is always current. Returns
    /// `None` before version 3.10.8, which has no such list.
    pub async fn connection_names(&self, user: &str) -> Result<Option<Vec<String>>, Fault> {
        // For a user without connections, the response is an empty list.
        let connections: Option<Vec<NamedItem>> = self.get_path(&["connections", "username", user]).await?;
        Ok(connections.map(|connections| connections.into_iter().map(|connection| connection.name).collect()))
    }

    /// Returns a user's open connections from the statistics, which lag by seconds, and the server's clock skew in
    /// milliseconds.
    pub async fn connection_stats(&self, user: &str) -> Result<(Vec<ConnectionStats>, i64), Fault> {
        let (mut connections, skew_ms) = self.all_connection_stats().await?;
        connections.retain(|connection| connection.user == user);
        Ok((connections, skew_ms))
    }

    /// Like [`Self::connection_stats`], but for all users.
    pub async fn all_connection_stats(&self) -> Result<(Vec<ConnectionStats>, i64), Fault> {
        const COLUMNS: &str = "?columns=name,user,connected_at,peer_host,client_properties.connection_name,client_properties.product";
        let request = async {
            let reply = self.send(Method::GET, &(self.url(&["connections"]) + COLUMNS), None).await?;
            match reply.status.as_u16() {
                200 => Ok((reply.json::<Vec<ConnectionStats>>()?, reply.date)),
                _ => Err(self.classify_failure(&reply)),
            }
        };
        let (connections, date) =
            request.await.map_err(|fault| self.with_location(Fault { effect: Effect::None, ..fault }))?;
        Ok((connections, date.map_or(0, clock_skew_ms)))
    }

    /// Whether the statistics show a connection with this name. A connection that closes while it is being opened may
    /// stay in its user's list forever. Returns `true` if statistics are disabled, because they cannot contradict that
    /// list.
    pub async fn is_in_statistics(&self, connection: &str) -> Result<bool, Fault> {
        let query = format!("?page=1&page_size=100&columns=name&name={}", percent_encode(connection));
        let reply = self.send(Method::GET, &(self.url(&["connections"]) + &query), None).await;
        match reply.map_err(|fault| self.with_location(fault))? {
            reply if reply.status.as_u16() == 200 => {
                let page: ConnectionPage = reply.json().map_err(|fault| self.with_location(fault))?;
                Ok(page.items.iter().any(|item| item.name == connection))
            }
            _ => Ok(true),
        }
    }

    pub async fn channels(&self) -> Result<Vec<ChannelStats>, Fault> {
        let url =
            self.url(&["channels"]) + "?columns=user,vhost,message_stats.publish,message_stats.deliver_get";
        self.get_list(&url).await
    }

    pub async fn close_connection(&self, name: &str) -> Result<(), Fault> {
        self.change(Method::DELETE, &["connections", name], None).await
    }

    pub async fn close_connections(&self, user: &str) -> Result<(), Fault> {
        self.change(Method::DELETE, &["connections", "username", user], None).await
    }

    /// Gets the resource at a path, or `None` if it does not exist.
    async fn get_path<T: DeserializeOwned>(&self, path: &[&str]) -> Result<Option<T>, Fault> {
        self.get_url(&self.url(path)).await
    }

    /// Gets a list that every broker has, so a 404 comes from something else, such as a proxy.
    async fn get_list<T: DeserializeOwned>(&self, url: &str) -> Result<Vec<T>, Fault> {
        let list = self.get_url(url).await?;
        list.ok_or_else(|| self.with_location(Fault::unreachable("HTTP 404: check `port` and `path_prefix`")))
    }

    async fn get_url<T: DeserializeOwned>(&self, url: &str) -> Result<Option<T>, Fault> {
        let found = async {
            let reply = self.send(Method::GET, url, None).await?;
            match reply.status.as_u16() {
                200 => reply.json().map(Some),
                404 => Ok(None),
                _ => Err(self.classify_failure(&reply)),
            }
        };
        found.await.map_err(|fault| self.with_location(Fault { effect: Effect::None, ..fault }))
    }

    /// Changes the resource at a path. Deleting one that does not exist succeeds.
    async fn change(&self, method: Method, path: &[&str], body: Option<&Value>) -> Result<(), Fault> {
        let is_delete = method == Method::DELETE;
        let reply =
            self.send(method, &self.url(path), body).await.map_err(|fault| self.with_location(fault))?;
        match reply.status.as_u16() {
            200..=299 => Ok(()),
            404 if is_delete => Ok(()),
            _ => Err(self.with_location(self.classify_failure(&reply))),
        }
    }

    fn url(&self, path: &[&str]) -> String {
        path.iter().fold(self.base_url.clone(), |url, part| url + "/" + &percent_encode(part))
    }

    async fn send(&self, method: Method, url: &str, body: Option<&Value>) -> Result<ParsedResponse, Fault> {
        let mut request = self.http.request(method, url);
        request = request.basic_auth(&self.admin.principal, Some(self.admin.password()));
        if let Some(body) = body {
            request = request.header("content-type", "application/json").body(body.to_string());
        }
        let reply = self.http.send(request).await.map_err(with_certificate_advice)?;
        let hash = body.and_then(|body| body["password_hash"].as_str());
        Ok(reply.redact_error(hash.into_iter().chain([self.admin.password()])))
    }

    /// Both a wrong password and a missing tag result in 401. The reason distinguishes them ("Not administrator user").
    fn classify_failure(&self, reply: &ParsedResponse) -> Fault {
        let reason = match reply.json::<ErrorResponse>() {
            Ok(ErrorResponse { reason: Value::String(reason) }) => reason,
            Ok(_) | Err(_) => String::new(),
        };
        let name = &self.admin.principal;
        match reply.status.as_u16() {
            // A missing tag and a wrong password have the same status, so only the server's text tells them apart.
            401 if reason.starts_with("Not ") => Fault::rejected(format!(
                "`{name}` lacks the tag `administrator`; run: rabbitmqctl set_user_tags {} administrator",
                shell_quote(name)
            ))
            .with_cause(FaultCause::Forbidden),
            401 => Fault::wrong_credential(format!("the administrative user `{name}` is refused: {reason}")),
            _ => reply.to_fault(&reason),
        }
    }

    fn with_location(&self, fault: Fault) -> Fault {
        fault.with_context(&format!("management API at {}", self.place))
    }
}

/// Returns how many milliseconds the server's clock is ahead. The `Date` header has only whole seconds, so a skew of
/// less than two seconds counts as zero.
fn clock_skew_ms(date: SystemTime) -> i64 {
    let millis = |span: Duration| i64::try_from(span.as_millis()).unwrap_or(i64::MAX);
    let skew_ms =
        date.duration_since(SystemTime::now()).map_or_else(|error| -millis(error.duration()), millis);
    if skew_ms.abs() < 2_000 { 0 } else { skew_ms }
}

pub fn user_limits(user: &BrokerUser) -> BTreeMap<&str, &Value> {
    user.limits.as_object().into_iter().flatten().map(|(name, value)| (name.as_str(), value)).collect()
}

/// Hashes a password as RabbitMQ stores it: a salt, then the SHA-256 of the salt and the password
/// (<https://www.rabbitmq.com/docs/passwords>).
fn hash_password(password: &str) -> Zeroizing<String> {
    hash_with_salt(rand::random(), password)
}

fn hash_with_salt(salt: [u8; SALT_BYTES], password: &str) -> Zeroizing<String> {
    let digest = Sha256::new().chain_update(salt).chain_update(password).finalize();
    Zeroizing::new(BASE64_STANDARD.encode([&salt[..], &digest[..]].concat()))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_password_is_hashed_as_in_the_documentation_of_rabbitmq() {
        let hash = hash_with_salt([0x90, 0x8D, 0xC6, 0x0A], "test12");
        assert_eq!(*hash, "kI3GCqW5JLMJa4iX1lo7X4D6XbYqlLgxIs30+P6tENUV2POR");
    }

    #[test]
    fn tags_are_read_in_both_forms() {
        for tags in [json!("management,monitoring"), json!(["management", "monitoring"])] {
            let user = BrokerUser { name: "a".into(), tags, limits: Value::Null };
            assert_eq!(user.tags(), ["management", "monitoring"]);
        }
    }
}
