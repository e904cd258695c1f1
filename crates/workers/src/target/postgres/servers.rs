//! Discovers and acts on the primary and its standbys. Roles are replicated, sessions are not.
//!
//! Revolve logs in at an undeclared standby only if its certificate is verified. Anyone who may replicate controls the
//! reported address, and would otherwise receive the admin login.

use std::{collections::BTreeSet, future::Future, iter, net::IpAddr, sync::Arc, time::Duration};

use futures::future::join_all;
use tokio::{
    net::lookup_host,
    time::{Instant, sleep, timeout},
};

use super::{
    Server,
    admin_session::AdminSession,
    answer,
    session::Connector,
    settings::{Settings, Tls},
};
use crate::{
    fault::Fault,
    secret::Login,
    target::{
        Place, PlaceKind, Probe,
        network::{Endpoint, reach},
    },
};

/// How the host names of Amazon RDS and Aurora end, in China as well.
const RDS: [&str; 2] = [".rds.amazonaws.com", ".rds.amazonaws.com.cn"];
/// How far a standby is waited for that does not know of a change yet.
const LAG: Duration = Duration::from_secs(2);
const LOOK_AGAIN: Duration = Duration::from_millis(100);
const UNDECLARED: &str = "it follows, and is not named in `standbys`";

/// Standbys that the target does not declare.
#[derive(Default)]
pub struct DiscoveredStandbys {
    /// Those where Revolve may log in.
    open: Vec<Connector>,
    /// What is known of the address of the others.
    closed: BTreeSet<String>,
}

/// The standbys that a server reports.
#[derive(Default)]
struct Followers {
    addresses: Vec<Option<IpAddr>>,
    /// Names of the readers of Amazon Aurora, which show no address.
    readers: Vec<String>,
}

impl DiscoveredStandbys {
    /// Describes the standbys that go unchecked.
    pub fn unseen(&self) -> Option<String> {
        let places: Vec<&str> = self.closed.iter().map(String::as_str).collect();
        (!places.is_empty()).then(|| {
            format!(
                "servers that follow this one are not named in `standbys`, and sessions there are not cut: {}",
                places.join(", ")
            )
        })
    }
}

impl Server {
    /// Those that follow the server and are not declared.
    pub async fn found(&self) -> Result<DiscoveredStandbys, Fault> {
        let followers = followers(&*self.administer().await?).await?;
        Ok(self.undeclared(followers).await)
    }

    /// Acts at each server with a session of the administrative user, at all of them at the same time: one that is down
    /// holds up no other. The first is the one that takes changes.
    pub async fn everywhere<T, F>(
        &self,
        act: impl Fn(Arc<AdminSession>) -> F + Sync,
    ) -> Result<Vec<(String, Result<T, Fault>)>, Fault>
    where
        T: Send,
        F: Future<Output = Result<T, Fault>> + Send,
    {
        self.at_those(|_| true, act).await
    }

    /// The same at the servers that are `meant`, by their names.
    pub async fn at_those<T, F>(
        &self,
        meant: impl Fn(&str) -> bool + Sync,
        act: impl Fn(Arc<AdminSession>) -> F + Sync,
    ) -> Result<Vec<(String, Result<T, Fault>)>, Fault>
    where
        T: Send,
        F: Future<Output = Result<T, Fault>> + Send,
    {
        let (act, meant) = (&act, &meant);
        let there = |servers: Vec<Connector>| {
            let servers = servers.into_iter().filter(|server| meant(&server.place()));
            join_all(servers.map(|server| async move {
                let outcome = match server.administer(&self.admin, None).await {
                    Ok(client) => act(Arc::new(client)).await,
                    Err(fault) => Err(fault),
                };
                (server.place(), outcome)
            }))
        };
        let place = self.connector.place();
        let here = async {
            if !meant(&place) {
                return None;
            }
            Some(match self.administer().await {
                Ok(client) => act(client).await,
                Err(fault) => Err(fault),
            })
        };
        let (here, declared) = tokio::join!(here, there(self.standbys()));
        let is_away = matches!(here, Some(Err(_)));
        let found = if is_away { Vec::new() } else { self.found().await?.open };
        let mut all: Vec<_> = here.map(|outcome| (place, outcome)).into_iter().collect();
        all.extend(declared);
        all.extend(there(found).await);
        Ok(all)
    }

    /// Tries the login at each server. Waits for an unreachable standby only if it is declared.
    pub async fn probe_each(&self, login: &Login) -> Vec<(String, Probe)> {
        let standbys = self.standbys();
        let declared = iter::once(&self.connector).chain(&standbys);
        let probes = declared.map(|server| async move { (server.place(), server.probe(login).await) });
        let mut seen = join_all(probes).await;
        if matches!(seen[0].1, Probe::Unknown(_)) {
            return seen;
        }
        let found = match self.found().await {
            Ok(found) => found,
            Err(fault) => {
                tracing::debug!(%fault, "who follows this server is not known");
                return seen;
            }
        };
        let open = found.open.iter().map(|server| async move {
            let mut probe = server.probe(login).await;
            if let Probe::Unknown(fault) = probe {
                probe = Probe::Unasked(format!("{UNDECLARED}: {fault}"));
            }
            (server.place(), probe)
        });
        seen.extend(join_all(open).await);
        seen.extend(found.closed.into_iter().map(|place| (place, Probe::Unasked(UNDECLARED.to_owned()))));
        seen
    }

    /// Checks a new login at each server, if there are several. Waits only briefly for standbys, since some are delayed by
    /// hours on purpose.
    pub async fn reach_standbys(&self, login: &Login) -> Vec<(String, Probe)> {
        let standbys = self.standbys();
        if standbys.is_empty() {
            return Vec::new();
        }
        let reached = standbys.iter().map(|standby| async move {
            let begun = Instant::now();
            loop {
                let probe = standby.probe(login).await;
                if !matches!(probe, Probe::Refused(_)) || begun.elapsed() > LAG {
                    return (standby.place(), probe);
                }
                sleep(LOOK_AGAIN).await;
            }
        });
        iter::once((self.connector.place(), Probe::Live)).chain(join_all(reached).await).collect()
    }

    /// Each server and the address for consumers, with what is in the way there. Those that follow a standby are found as well.
    pub async fn list_places(&self) -> Result<Vec<Place>, Fault> {
        let server = |name, hindrance| Place { name, kind: PlaceKind::Server, hindrance };
        let asked = self.everywhere(|client| async move { followers(&client).await }).await?;
        let (mut places, mut followers) = (Vec::new(), Followers::default());
        for (name, asked) in asked {
            let hindrance = match asked {
                Ok(more) => {
                    followers.addresses.extend(more.addresses);
                    followers.readers.extend(more.readers);
                    None
                }
                Err(fault) => Some(fault.without(&name).to_owned()),
            };
            places.push(server(name, hindrance));
        }
        let DiscoveredStandbys { open, mut closed } = self.undeclared(followers).await;
        closed.extend(open.iter().map(Connector::place));
        closed.retain(|name| !places.iter().any(|place| place.name == *name));
        places.extend(closed.into_iter().map(|name| server(name, Some(UNDECLARED.to_owned()))));
        if let Some((name, there)) = self.connector.settings().for_consumers() {
            let reached = reach(&there.endpoint(), there.connect_timeout).await;
            places.push(Place { name, kind: PlaceKind::ForConsumers, hindrance: reached.err() });
        }
        Ok(if places.len() > 1 { places } else { Vec::new() })
    }

    fn standbys(&self) -> Vec<Connector> {
        self.connector.settings().standbys.iter().map(|standby| self.connector.at(standby)).collect()
    }

    async fn undeclared(&self, followers: Followers) -> DiscoveredStandbys {
        let settings = self.connector.settings();
        let mut found = DiscoveredStandbys::default();
        let mut add = |host: Option<String>, known_as| match host.filter(|_| settings.tls == Tls::Verify) {
            Some(host) => found.open.push(self.connector.at(&Endpoint { host, port: settings.port })),
            None => drop(found.closed.insert(known_as)),
        };
        for reader in followers.readers {
            let host = aurora_reader(&settings.host, &reader);
            if !settings.standbys.iter().any(|it| host.as_ref() == Some(&it.host)) {
                add(host, reader);
            }
        }
        let strangers = strangers(settings, followers.addresses).await;
        // A standby on the same host must use another port.
        let own =
            if strangers.is_empty() { Vec::new() } else { addresses(&settings.endpoint(), settings).await };
        for address in strangers {
            let known_as = address.map_or("an address that is not shown".to_owned(), |it| it.to_string());
            add(address.filter(|it| !own.contains(it)).map(|it| it.to_string()), known_as);
        }
        found
    }
}

async fn followers(client: &AdminSession) -> Result<Followers, Fault> {
    // What receives a backup, the log alone or single tables is no server where these roles log in.
    const QUERY: &str = "SELECT ARRAY(SELECT host(client_addr) FROM pg_stat_replication AS follower \
            WHERE (state IS NULL OR (state <> 'backup' AND replay_lsn IS NOT NULL)) AND NOT EXISTS \
                (SELECT FROM pg_replication_slots WHERE active_pid = follower.pid AND slot_type = 'logical')), \
        to_regproc('aurora_replica_status') IS NOT NULL";
    const READERS: &str =
        "SELECT server_id::text FROM aurora_replica_status() WHERE session_id <> 'MASTER_SESSION_ID'";
    let row = client.query_one(QUERY, &[]).await.map_err(|error| answer::unsent(&error))?;
    let addresses = row.get::<_, Vec<Option<String>>>(0);
    let addresses = addresses.iter().map(|text| text.as_deref()?.parse().ok()).collect();
    let readers = match row.get(1) {
        true => client.query(READERS, &[]).await.map_err(|error| answer::unsent(&error))?,
        false => Vec::new(),
    };
    Ok(Followers { addresses, readers: readers.iter().map(|row| row.get(0)).collect() })
}

/// The addresses that match no declared server. NAT may rewrite addresses, so as many as are declared are assumed to be
/// those.
async fn strangers(settings: &Settings, mut following: Vec<Option<IpAddr>>) -> Vec<Option<IpAddr>> {
    if following.len() <= settings.standbys.len() {
        return Vec::new();
    }
    let mut unmatched = 0;
    for standby in &settings.standbys {
        let declared = addresses(standby, settings).await;
        match following.iter().position(|one| one.is_some_and(|one| declared.contains(&one))) {
            Some(at) => drop(following.swap_remove(at)),
            None => unmatched += 1,
        }
    }
    if following.len() <= unmatched { Vec::new() } else { following }
}

/// The addresses that a name leads to; `None` if it leads nowhere.
async fn addresses(server: &Endpoint, settings: &Settings) -> Vec<IpAddr> {
    let resolved = timeout(settings.connect_timeout, lookup_host((server.host.as_str(), server.port))).await;
    match resolved {
        Ok(Ok(found)) => found.map(|address| address.ip()).collect(),
        Ok(Err(_)) | Err(_) => Vec::new(),
    }
}

/// The host name of a reader of Amazon Aurora, from that of its cluster or of another instance.
fn aurora_reader(host: &str, reader: &str) -> Option<String> {
    let is_rds = RDS.iter().any(|end| host.ends_with(end));
    let (_, place) = host.split_once('.').filter(|_| is_rds)?;
    let place = ["cluster-ro-", "cluster-custom-", "cluster-"]
        .iter()
        .find_map(|mark| place.strip_prefix(mark))
        .unwrap_or(place);
    Some(format!("{reader}.{place}"))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_reader_of_aurora_is_found_beside_its_cluster() {
        let reader = |host: &str| aurora_reader(host, "orders-2");
        let expected = Some("orders-2.c1x2y3.eu-west-1.rds.amazonaws.com".to_owned());
        for host in ["orders.cluster-c1x2y3", "orders.cluster-ro-c1x2y3", "orders-1.c1x2y3"] {
            assert_eq!(reader(&format!("{host}.eu-west-1.rds.amazonaws.com")), expected, "{host}");
        }
        assert_eq!(reader("db.example.com"), None);
    }

    #[tokio::test]
    async fn only_a_server_that_nobody_has_declared_is_a_stranger() {
        let given = [("host", "127.0.0.1"), ("admin_user", "r"), ("standbys", "127.0.0.2,127.0.0.3:7")];
        let given = given.map(|(name, value)| (name.to_owned(), value.to_owned())).into();
        let settings = Settings::parse(&given).unwrap();
        let address = |last: u8| Some(IpAddr::from([127, 0, 0, last]));
        for (following, strange) in [
            (vec![address(2), address(3)], vec![]),
            (vec![address(2), address(4), address(3)], vec![address(4)]),
            // Two that are declared may show other addresses from there.
            (vec![address(8), address(9)], vec![]),
            (vec![address(2), address(9)], vec![]),
            (vec![address(2), address(3), None], vec![None]),
        ] {
            assert_eq!(strangers(&settings, following.clone()).await, strange, "{following:?}");
        }
    }
}
