use std::fs;

use super::*;

fn load(text: &str) -> Result<NodeConfig, ConfigError> {
    load_in(text, &[])
}

fn load_in(text: &str, environment: &[(&str, &str)]) -> Result<NodeConfig, ConfigError> {
    let folder = tempfile::tempdir().unwrap();
    let path = folder.path().join("node.toml");
    fs::write(&path, text).unwrap();
    let find = |wanted: &str| environment.iter().find(|(name, _)| *name == wanted);
    NodeConfig::load_with_env(&path, |variable| find(variable).map(|(_, value)| (*value).to_owned()))
}

const GOOD: &str = r#"
    node = 1
    data = "data"
    root_key_file = "root.key"
    [listen]
    client = "127.0.0.1:7800"
    peer = "127.0.0.1:7801"
    [peers]
    1 = "127.0.0.1:7801"
"#;

#[test]
fn paths_are_relative_to_the_directory_of_the_file() {
    let config = load(GOOD).unwrap();
    assert!(config.data.is_absolute() && config.data.ends_with("data"));
    assert_eq!(config.peer_addresses().unwrap().len(), 1);
}

#[test]
fn nodes_can_share_a_file_and_take_their_id_from_the_environment() {
    let shared = GOOD.replace("node = 1", "");
    assert!(matches!(load(&shared), Err(ConfigError::MissingNodeId)));
    let own = [("REVOLVE_NODE", "1"), ("REVOLVE_DATA", "/srv/r"), ("REVOLVE_ADVERTISE", "r-1.r:7800")];
    let config = load_in(&shared, &own).unwrap();
    assert_eq!((config.node, config.data.to_str().unwrap()), (1, "/srv/r"));
    assert_eq!(config.listen.advertise.as_deref(), Some("r-1.r:7800"));
    let refused = |name, value| load_in(GOOD, &[(name, value)]).unwrap_err().to_string();
    assert_eq!(refused("REVOLVE_NODE", "r-1"), "`REVOLVE_NODE` is not a node number such as `1`");
    assert_eq!(refused("REVOLVE_NODE", "2"), "node 2 is not listed under `peers`");
    assert_eq!(refused("REVOLVE_DATA", "srv"), "`REVOLVE_DATA` is not an absolute path");
}

#[test]
fn founding_and_joining_nodes_can_share_a_file() {
    let shared = format!("{}\n[join]\nservers = [\"h:1\"]", GOOD.replace("node = 1", ""));
    let first = load_in(&shared, &[("REVOLVE_NODE", "1")]).unwrap();
    assert_eq!((first.node, first.peers.len()), (1, 1));
    let later = [("REVOLVE_NODE", "4"), ("REVOLVE_ADVERTISE_PEER", "r-4.r:7801")];
    let later = load_in(&shared, &later).unwrap();
    assert_eq!((later.node, later.peers.len()), (0, 0));
    assert_eq!(later.listen.advertise_peer.as_deref(), Some("r-4.r:7801"));
    assert!(matches!(load(&shared.replace("data =", "node = 4\ndata =")), Err(ConfigError::NotAPeer(4))));
}

#[test]
fn plaintext_beyond_loopback_is_refused() {
    let open = GOOD.replace("client = \"127.0.0.1:7800\"", "client = \"0.0.0.0:7800\"");
    assert_eq!(load(&open).unwrap().listen.client_tls, ClientTls::Mutual, "the default");
    let plain = |text: &str| text.replace("[listen]", "[listen]\nclient_tls = \"off\"");
    assert!(matches!(load(&plain(&open)), Err(ConfigError::PlaintextBeyondLoopback(_))));
    load(&plain(GOOD)).unwrap();
    let files = "[tls]\ncert_file = \"c\"\nkey_file = \"k\"";
    assert!(matches!(load(&plain(&format!("{GOOD}\n{files}"))), Err(ConfigError::UnusedCertificate)));
}

#[test]
fn an_out_of_range_lifetime_is_refused() {
    for wrong in ["0.0", "-1.0", "1e9", "nan"] {
        let text = format!("{GOOD}\n[certificates]\nlifetime_hours = {wrong}");
        assert!(matches!(load(&text), Err(ConfigError::InvalidLifetime(_))), "{wrong}");
    }
    let short = load(&format!("{GOOD}\n[certificates]\nlifetime_hours = 0.001")).unwrap();
    assert_eq!(short.certificates.lifetime(), Duration::from_millis(3_600));
}

#[test]
fn a_node_without_an_id_needs_join_servers() {
    let joins = GOOD
        .replace("node = 1", "")
        .replace("[peers]\n    1 = \"127.0.0.1:7801\"", "[join]\n        servers = [\"h:1\"]");
    let config = load(&joins).unwrap();
    assert_eq!((config.node, config.join.admit), (0, AdmissionPolicy::Token));
    assert!(matches!(load(&GOOD.replace("node = 1", "")), Err(ConfigError::MissingNodeId)));
    let nowhere = joins.replace("[\"h:1\"]", "[]");
    assert!(matches!(load(&nowhere), Err(ConfigError::MissingNodeId)));
}

#[test]
fn a_node_outside_its_peers_and_an_unknown_field_are_refused() {
    assert!(matches!(load(&GOOD.replace("node = 1", "node = 2")), Err(ConfigError::NotAPeer(2))));
    let unknown = load(&format!("{GOOD}\n[limit]\nx = 1")).unwrap_err().to_string();
    assert!(unknown.contains("unknown field `limit`"), "{unknown}");
}

#[test]
fn a_parse_error_names_its_line_and_does_not_quote_it() {
    let number = GOOD.lines().count() + 2;
    for line in ["proxy_password = \"hunter2\"", "proxy_password = \"hunter2"] {
        let message =
            load(&format!("{}\n[outbound]\n{line}\n", GOOD.trim_end_matches('\n'))).unwrap_err().to_string();
        assert!(
            message.contains(&format!("line {number}")) && message.contains("`proxy_password`"),
            "{message}"
        );
        assert!(!message.contains("hunter2"), "{message}");
    }
}

#[test]
fn outbound_settings_that_cannot_work_are_refused_without_showing_a_password() {
    let proxy = "proxy = \"http://proxy.example:3128\"";
    for (lines, expected) in [
        ("proxy = \"http://ann:hunter2@proxy.example\"".to_owned(), "give `proxy_user`"),
        ("proxy = \"proxy.example:3128\"".to_owned(), "http://HOST:PORT"),
        ("no_proxy = [\"corp.example\"]".to_owned(), "`outbound.proxy` is refused: it is missing"),
        (format!("{proxy}\nno_proxy = [\"vault:8200\"]"), "`vault:8200` is not a domain"),
        (format!("{proxy}\nproxy_user = \"ann\""), "give both"),
        (format!("{proxy}\nproxy_user = \"ann\"\nproxy_password_file = \"gone\""), "/gone`: No such file"),
        ("ca_file = \"/dev/null\"".to_owned(), "it contains no certificate"),
    ] {
        let loaded = load(&format!("{GOOD}\n[outbound]\n{lines}"));
        let error = loaded.and_then(|config| config.load_outbound()).unwrap_err().to_string();
        assert!(error.contains(expected) && !error.contains("hunter2"), "{error}");
    }
    load(&format!("{GOOD}\n[outbound]\n{proxy}\nno_proxy = [\".svc\", \"*.corp\", \"fd00::/8\"]")).unwrap();
}

#[test]
fn links_lead_to_the_advertised_address_unless_another_is_given() {
    let url = |text: &str| load(text).map(|config| config.load_outbound().unwrap().dashboard_url);
    assert_eq!(url(GOOD).unwrap().unwrap(), "https://127.0.0.1:7800/ui");
    let open = GOOD.replace("127.0.0.1:7800", "0.0.0.0:7800");
    assert_eq!(url(&open).unwrap(), None);
    let named = open.replace("[listen]", "[listen]\nadvertise = \"r.example:1\"");
    assert_eq!(url(&named).unwrap().unwrap(), "https://r.example:1/ui");
    let given = |value: &str| url(&format!("dashboard_url = \"{value}\"\n{GOOD}"));
    assert_eq!(given("https://r.example/ui/").unwrap().unwrap(), "https://r.example/ui");
    assert!(given("r.example").is_err() && given("https://r.example/ui?a b").is_err());
}

#[test]
fn an_empty_path_or_address_is_refused() {
    for (setting, text) in [
        ("data", GOOD.replace("\"data\"", "\"\"")),
        ("exec_folder", format!("exec_folder = \"\"\n{GOOD}")),
        ("store_files", format!("store_files = [\"tokens\", \"\"]\n{GOOD}")),
        ("listen.advertise", GOOD.replace("[listen]", "[listen]\nadvertise = \"\"")),
        ("join.servers", format!("{GOOD}\n[join]\nservers = [\"\"]")),
    ] {
        assert!(
            matches!(load(&text), Err(ConfigError::EmptySetting(named)) if named == setting),
            "{setting}"
        );
    }
}
