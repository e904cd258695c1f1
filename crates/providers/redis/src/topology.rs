//! Parses the topology from `INFO`, `CLUSTER NODES` and Sentinel.

use provider_sdk::network::Endpoint;

/// What a server reports about itself.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct ServerInfo {
    /// The `run_id`, which changes at each start. Two addresses with the same one belong to the same server.
    pub run_id: String,
    /// The cluster node id.
    pub id: Option<String>,
    pub is_clustered: bool,
    pub is_replica: bool,
    pub has_config_file: bool,
}

/// Another server, as reported by one that is or was connected to it.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct ReportedServer {
    pub endpoint: Endpoint,
    /// The id under which the cluster or Sentinel knows it.
    pub id: Option<String>,
    /// Whether it is the only server that accepts writes for some keys.
    pub is_required: bool,
    /// Whether the reporting server cannot reach it either.
    pub is_down: bool,
}

/// Parses `INFO` into the server itself, and its replicas and primary.
pub fn parse_info(text: &str) -> (ServerInfo, Vec<ReportedServer>) {
    let field_equals = |name: &str, value: &str| info_field(text, name) == Some(value);
    let info = ServerInfo {
        run_id: info_field(text, "run_id").unwrap_or_default().to_owned(),
        id: None,
        is_clustered: field_equals("cluster_enabled", "1"),
        is_replica: field_equals("role", "slave"),
        has_config_file: info_field(text, "config_file").is_some_and(|path| !path.is_empty()),
    };
    let without_id =
        |endpoint, is_required, is_down| ReportedServer { endpoint, id: None, is_required, is_down };
    let primary = info_field(text, "master_host").zip(info_field(text, "master_port"));
    let primary = primary.and_then(|(host, port)| parse_endpoint(host, port));
    let mut others: Vec<_> = primary
        .map(|endpoint| without_id(endpoint, true, !field_equals("master_link_status", "up")))
        .into_iter()
        .collect();
    // Such as `slave0:ip=10.0.0.7,port=6379,state=online,offset=42,lag=0`.
    let replicas =
        text.lines().filter_map(|line| line.strip_prefix("slave")?.split_once(":ip=")?.1.split_once(','));
    others.extend(replicas.filter_map(|(host, rest)| {
        let port = rest.split(',').find_map(|part| part.strip_prefix("port="))?;
        parse_endpoint(host, port.trim()).map(|endpoint| without_id(endpoint, false, false))
    }));
    (info, others)
}

/// Parses `CLUSTER NODES` into the server's own id and the other members. Prefers host names if `by_name` is set,
/// because TLS certificates are issued for names.
pub fn parse_cluster_nodes(text: &str, by_name: bool) -> (Option<String>, Vec<ReportedServer>) {
    let (mut own_id, mut others) = (None, Vec::new());
    for line in text.lines() {
        // Such as `ID 10.0.0.7:6379@16379,host master - 0 0 3 connected 0-5460`.
        let words: Vec<&str> = line.split_whitespace().collect();
        let [id, address, flags, _, _, _, _, link, slots @ ..] = &words[..] else { continue };
        let has_flag = |flag: &str| flags.split(',').any(|name| name == flag);
        if has_flag("myself") {
            own_id = Some((*id).to_owned());
            continue;
        }
        let mut parts = address.split(',');
        let socket = parts.next().and_then(|first| first.split_once('@')?.0.rsplit_once(':'));
        // The part after the address is the host name, unless it is an auxiliary field of the form `key=value`.
        let name = parts.next().filter(|name| by_name && !name.is_empty() && !name.contains('='));
        let Some(endpoint) = socket.and_then(|(host, port)| parse_endpoint(name.unwrap_or(host), port))
        else {
            continue;
        };
        others.push(ReportedServer {
            endpoint,
            id: Some((*id).to_owned()),
            is_required: has_flag("master") && !slots.is_empty(),
            is_down: has_flag("fail") || *link != "connected",
        });
    }
    (own_id, others)
}

/// Parses Sentinel's description of a server, which alternates field names and values.
pub fn parse_sentinel_entry(reply: &[String]) -> Option<ReportedServer> {
    let field =
        |name| reply.as_chunks().0.iter().find(|[key, _]| key == name).map(|[_, value]| value.as_str());
    let has_flag = |flag: &str| field("flags").is_some_and(|flags| flags.split(',').any(|name| name == flag));
    Some(ReportedServer {
        endpoint: parse_endpoint(field("ip")?, field("port")?)?,
        id: Some(field("runid").unwrap_or_default().to_owned()),
        is_required: has_flag("master"),
        is_down: has_flag("s_down") || has_flag("o_down") || has_flag("disconnected"),
    })
}

fn parse_endpoint(host: &str, port: &str) -> Option<Endpoint> {
    let port = port.parse().ok().filter(|port| *port > 0)?;
    let host = host.trim_start_matches('[').trim_end_matches(']');
    (!host.is_empty() && host != "?").then(|| Endpoint { host: host.to_owned(), port })
}

/// Returns the value of a field in `INFO`.
pub fn info_field<'a>(text: &'a str, name: &str) -> Option<&'a str> {
    text.lines().find_map(|line| line.strip_prefix(name)?.strip_prefix(':')).map(str::trim)
}

#[cfg(test)]
mod tests {
    use super::*;

    fn names(others: &[ReportedServer]) -> Vec<String> {
        others.iter().map(|other| other.endpoint.to_string()).collect()
    }

    #[test]
    fn a_primary_names_its_replicas_and_a_replica_its_primary() {
        let (info, others) = parse_info(
            "# Server\r\nrun_id:ab12\r\nconfig_file:/etc/redis.conf\r\nrole:master\r\nconnected_slaves:2\r\n\
             slave0:ip=10.0.0.7,port=6379,state=online,offset=42,lag=0\r\nslave1:ip=::1,port=7,state=wait_bgsave\r\n\
             slave_read_repl_offset:1\r\ncluster_enabled:0\r\n",
        );
        assert_eq!(names(&others), ["10.0.0.7:6379", "[::1]:7"]);
        assert!(others.iter().all(|other| !other.is_required && !other.is_down));
        assert!(info.has_config_file && !info.is_replica && !info.is_clustered, "{info:?}");
        assert_eq!(info.run_id, "ab12");

        let (info, others) = parse_info(
            "config_file:\nrole:slave\nmaster_host:db\nmaster_port:6379\nmaster_link_status:down\n",
        );
        assert!(info.is_replica && !info.has_config_file);
        assert_eq!(names(&others), ["db:6379"]);
        assert!(others[0].is_required && others[0].is_down);
    }

    #[test]
    fn sentinel_names_a_replica_that_is_down() {
        let reply = [
            "name",
            "x",
            "ip",
            "10.0.0.3",
            "port",
            "6379",
            "runid",
            "ab",
            "flags",
            "s_down,slave,disconnected",
        ];
        let server = parse_sentinel_entry(&reply.map(str::to_owned)).unwrap();
        assert_eq!(
            (server.endpoint.to_string().as_str(), server.id.as_deref()),
            ("10.0.0.3:6379", Some("ab"))
        );
        assert!(server.is_down && !server.is_required);
    }

    #[test]
    fn cluster_nodes_include_members_that_are_down() {
        let nodes = "\
a1 10.0.0.1:6379@16379,cache-1 myself,master - 0 0 1 connected 0-99
b2 10.0.0.2:6379@16379,cache-2,shard-id=7 master - 0 0 2 connected 100-199
c3 10.0.0.3:6379@16379 master,fail - 0 0 3 disconnected 200-299
d4 10.0.0.4:6379@16379, slave b2 0 0 2 connected
e5 :0@0 master,noaddr - 0 0 2 disconnected
f6 ::1:7@8 master - 0 0 2 connected";
        let (own, others) = parse_cluster_nodes(nodes, false);
        assert_eq!(own.as_deref(), Some("a1"));
        assert_eq!(names(&others), ["10.0.0.2:6379", "10.0.0.3:6379", "10.0.0.4:6379", "[::1]:7"]);
        assert_eq!(
            others.iter().map(|server| server.is_required).collect::<Vec<_>>(),
            [true, true, false, false]
        );
        assert_eq!(
            others.iter().map(|server| server.is_down).collect::<Vec<_>>(),
            [false, true, false, false]
        );
        assert_eq!(names(&parse_cluster_nodes(nodes, true).1)[..2], ["cache-2:6379", "10.0.0.3:6379"]);
    }
}
