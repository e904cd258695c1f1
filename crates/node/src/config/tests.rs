use std::fs;

use super::*;

fn load(text: &str) -> Result<NodeConfig, ConfigError> {
    load_in(text, &[])
}

fn load_in(text: &str, environment: &[(&str, &str)]) -> Result<NodeConfig, ConfigError> {
    let dir = tempfile::tempdir().unwrap();
    let path = dir.path().join("node.toml");
    fs::write(&path, text).unwrap();
    let find = |wanted: &str| environment.iter().find(|(name, _)| *name == wanted);
    NodeConfig::load_with_env(&path, |variable| find(variable).map(|(_, value)| (*value).to_owned()))
}

const VALID_CONFIG: &str = r#"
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
fn the_next_root_key_may_be_in_the_home_directory() {
    let text = format!("next_root_key_file = \"~/next.key\"\n{VALID_CONFIG}");
    let config = load_in(&text, &[("HOME", "/home/revolve")]).unwrap();
    assert_eq!(config.next_root_key_file, Some("/home/revolve/next.key".into()));
    assert!(load(&text).is_ok(), "a node without a home directory still starts");
}

#[test]
fn paths_are_relative_to_the_directory_of_the_file() {
    let config = load(VALID_CONFIG).unwrap();
    assert!(config.data.is_absolute() && config.data.ends_with("data"));
    assert_eq!(config.peer_addresses().unwrap().len(), 1);
}

#[test]
fn nodes_can_share_a_file_and_take_their_id_from_the_environment() {
    let shared = VALID_CONFIG.replace("node = 1", "");
    assert!(matches!(load(&shared), Err(ConfigError::MissingNodeId)));
    let environment =
        [("REVOLVE_NODE", "1"), ("REVOLVE_DATA", "/srv/r"), ("REVOLVE_ADVERTISE", "r-1.r:7800")];
    let config = load_in(&shared, &environment).unwrap();
    assert_eq!((config.node, config.data.to_str().unwrap()), (1, "/srv/r"));
    assert_eq!(config.listen.advertise.as_deref(), Some("r-1.r:7800"));
    let error_for = |name, value| load_in(VALID_CONFIG, &[(name, value)]).unwrap_err().to_string();
    assert_eq!(error_for("REVOLVE_NODE", "r-1"), "`REVOLVE_NODE` is not a node number such as `1`");
    assert_eq!(error_for("REVOLVE_NODE", "2"), "node 2 is not listed under `peers`");
    assert_eq!(error_for("REVOLVE_DATA", "srv"), "`REVOLVE_DATA` is not an absolute path");
}

#[test]
fn the_environment_adds_to_the_allowed_networks() {
    let text = format!("{VALID_CONFIG}\n[webhooks]\nallow = [\"192.0.2.0/24\"]");
    let config = load_in(&text, &[("REVOLVE_WEBHOOKS_ALLOW", "10.96.0.1, fd00::/8")]).unwrap();
    let allowed: Vec<_> = config.webhooks.allow.iter().map(ToString::to_string).collect();
    assert_eq!(allowed, ["192.0.2.0/24", "10.96.0.1/32", "fd00::/8"]);
    assert!(load_in(&text, &[("REVOLVE_WEBHOOKS_ALLOW", "kubernetes")]).is_err());
}

#[test]
fn founding_and_joining_nodes_can_share_a_file() {
    let shared = format!("{}\n[join]\nservers = [\"h:1\"]", VALID_CONFIG.replace("node = 1", ""));
    let founding = load_in(&shared, &[("REVOLVE_NODE", "1")]).unwrap();
    assert_eq!((founding.node, founding.peers.len()), (1, 1));
    let joining = [("REVOLVE_NODE", "4"), ("REVOLVE_ADVERTISE_PEER", "r-4.r:7801")];
    let joining = load_in(&shared, &joining).unwrap();
    assert_eq!((joining.node, joining.peers.len()), (0, 0));
    assert_eq!(joining.listen.advertise_peer.as_deref(), Some("r-4.r:7801"));
    assert!(matches!(load(&shared.replace("data =", "node = 4\ndata =")), Err(ConfigError::NotAPeer(4))));
}

#[test]
fn plaintext_beyond_loopback_is_refused() {
    let open = VALID_CONFIG.replace("client = \"127.0.0.1:7800\"", "client = \"0.0.0.0:7800\"");
    assert_eq!(load(&open).unwrap().listen.client_tls, ClientTls::Mutual, "the default");
    let plain = |text: &str| text.replace("[listen]", "[listen]\nclient_tls = \"off\"");
    assert!(matches!(load(&plain(&open)), Err(ConfigError::PlaintextBeyondLoopback(_))));
    load(&plain(VALID_CONFIG)).unwrap();
    let files = "[tls]\ncert_file = \"c\"\nkey_file = \"k\"";
    assert!(matches!(load(&plain(&format!("{VALID_CONFIG}\n{files}"))), Err(ConfigError::UnusedCertificate)));
}

#[test]
fn an_out_of_range_lifetime_is_refused() {
    for wrong in ["0.0", "-1.0", "1e9", "nan"] {
        let text = format!("{VALID_CONFIG}\n[certificates]\nlifetime_hours = {wrong}");
        assert!(matches!(load(&text), Err(ConfigError::InvalidLifetime(_))), "{wrong}");
    }
    let short = load(&format!("{VALID_CONFIG}\n[certificates]\nlifetime_hours = 0.001")).unwrap();
    assert_eq!(short.certificates.lifetime(), Duration::from_millis(3_600));
}

#[test]
fn a_node_without_an_id_needs_join_servers() {
    let joining = VALID_CONFIG
        .replace("node = 1", "")
        .replace("[peers]\n    1 = \"127.0.0.1:7801\"", "[join]\n        servers = [\"h:1\"]");
    let config = load(&joining).unwrap();
    assert_eq!((config.node, config.join.admit), (0, AdmissionPolicy::Token));
    assert!(matches!(load(&VALID_CONFIG.replace("node = 1", "")), Err(ConfigError::MissingNodeId)));
    let without_servers = joining.replace("[\"h:1\"]", "[]");
    assert!(matches!(load(&without_servers), Err(ConfigError::MissingNodeId)));
}

#[test]
fn a_node_outside_its_peers_and_an_unknown_field_are_refused() {
    assert!(matches!(load(&VALID_CONFIG.replace("node = 1", "node = 2")), Err(ConfigError::NotAPeer(2))));
    let unknown = load(&format!("{VALID_CONFIG}\n[limit]\nx = 1")).unwrap_err().to_string();
    assert!(unknown.contains("unknown field `limit`"), "{unknown}");
}

#[test]
fn a_parse_error_names_its_line_and_does_not_quote_it() {
    let number = VALID_CONFIG.lines().count() + 2;
    for line in ["proxy_password = \"hunter2\"", "proxy_password = \"hunter2"] {
        let message = load(&format!("{}\n[outbound]\n{line}\n", VALID_CONFIG.trim_end_matches('\n')))
            .unwrap_err()
            .to_string();
        assert!(
            message.contains(&format!("line {number}")) && message.contains("`proxy_password`"),
            "{message}"
        );
        assert!(!message.contains("hunter2"), "{message}");
    }
}

#[test]
fn invalid_outbound_settings_are_refused_without_showing_a_password() {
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
        let loaded = load(&format!("{VALID_CONFIG}\n[outbound]\n{lines}"));
        let error = loaded.and_then(|config| config.load_outbound()).unwrap_err().to_string();
        assert!(error.contains(expected) && !error.contains("hunter2"), "{error}");
    }
    load(&format!("{VALID_CONFIG}\n[outbound]\n{proxy}\nno_proxy = [\".svc\", \"*.corp\", \"fd00::/8\"]"))
        .unwrap();
}

#[test]
fn the_dashboard_url_defaults_to_the_advertised_address() {
    let url = |text: &str| load(text).map(|config| config.load_outbound().unwrap().dashboard_url);
    assert_eq!(url(VALID_CONFIG).unwrap().unwrap(), "https://127.0.0.1:7800/ui");
    let open = VALID_CONFIG.replace("127.0.0.1:7800", "0.0.0.0:7800");
    assert_eq!(url(&open).unwrap(), None);
    let named = open.replace("[listen]", "[listen]\nadvertise = \"r.example:1\"");
    assert_eq!(url(&named).unwrap().unwrap(), "https://r.example:1/ui");
    let with_dashboard_url = |value: &str| url(&format!("dashboard_url = \"{value}\"\n{VALID_CONFIG}"));
    assert_eq!(with_dashboard_url("https://r.example/ui/").unwrap().unwrap(), "https://r.example/ui");
    assert!(
        with_dashboard_url("r.example").is_err() && with_dashboard_url("https://r.example/ui?a b").is_err()
    );
}

#[test]
fn an_empty_path_or_address_is_refused() {
    for (setting, text) in [
        ("data", VALID_CONFIG.replace("\"data\"", "\"\"")),
        ("exec_folder", format!("exec_folder = \"\"\n{VALID_CONFIG}")),
        ("store_files", format!("store_files = [\"tokens\", \"\"]\n{VALID_CONFIG}")),
        ("listen.advertise", VALID_CONFIG.replace("[listen]", "[listen]\nadvertise = \"\"")),
        ("join.servers", format!("{VALID_CONFIG}\n[join]\nservers = [\"\"]")),
    ] {
        assert!(
            matches!(load(&text), Err(ConfigError::EmptySetting(named)) if named == setting),
            "{setting}"
        );
    }
}
