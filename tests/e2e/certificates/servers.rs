//! nginx, BIND and Pebble on loopback ports, in the directory of a node.

use std::{fs, net::TcpStream, process::Command};

use harness::{
    Child, eventually, port,
    stage::{SingleNode, WITHIN},
    surroundings,
};
use nix::sys::signal::Signal;
use serde_json::{Value, json};

pub const TSIG_SECRET: &str = "dGhlIFRTSUcgc2VjcmV0IG9mIHRoZSB0ZXN0IHpvbmU=";

pub struct Nginx(Child);

impl Nginx {
    /// `server` is the content of a `server` block that listens on `port`.
    pub async fn start(node: &SingleNode, name: &str, port: u16, server: &str) -> Self {
        Self::start_with(node, name, port, &format!("server {{ {server} }}")).await
    }

    /// `http` is the content of the `http` block.
    pub async fn start_with(node: &SingleNode, name: &str, port: u16, http: &str) -> Self {
        let temporary = ["client_body", "proxy", "fastcgi", "uwsgi", "scgi"]
            .map(|kind| format!("{kind}_temp_path {name}.tmp;"));
        let configuration = format!(
            "daemon off; pid {name}.pid; events {{}} http {{ access_log off; {} {http} }}",
            temporary.concat()
        );
        let path = node.path(&format!("{name}.conf"));
        fs::write(&path, configuration).unwrap();
        let mut command = Command::new(surroundings::server("nginx"));
        command.args(["-e", "stderr", "-p"]).arg(node.path("")).arg("-c").arg(path);
        Self(start_listening(node, name, command, port).await)
    }

    pub fn log(&self) -> String {
        self.0.stderr()
    }

    /// Serves the certificate and key in the file `NAME.pem`.
    pub async fn serve_tls(node: &SingleNode, name: &str, port: u16) -> Self {
        let server = format!(
            "listen 127.0.0.1:{port} ssl; ssl_certificate {name}.pem; ssl_certificate_key {name}.pem; return 200;"
        );
        Self::start(node, name, port, &server).await
    }
}

impl Drop for Nginx {
    /// SIGKILL would leave the worker running.
    fn drop(&mut self) {
        self.0.stop_blocking(Signal::SIGTERM, WITHIN);
    }
}

/// An ACME server that really validates challenges, with a name server for `shop.test`. Its CA is in `root.pem`.
pub struct Pebble {
    _processes: [Child; 2],
    pub port: u16,
    management_port: u16,
    pub dns_port: u16,
    /// Stands in for port 80.
    pub http_port: u16,
}

impl Pebble {
    pub async fn start(node: &SingleNode) -> Self {
        let [port, management_port, dns_port, http_port] = [(); 4].map(|()| port::free());
        let named = start_name_server(node, dns_port).await;
        let [certificate, key] = harness::certificates::write_self_signed(&node.path(""));
        let configuration = json!({ "pebble": {
            "listenAddress": port::loopback(port),
            "managementListenAddress": port::loopback(management_port),
            "certificate": certificate,
            "privateKey": key,
            "httpPort": http_port,
            "retryAfter": { "authz": 1, "order": 1 },
            "profiles": { "default": { "description": "90 days", "validityPeriod": 90 * 86_400 } },
        }});
        fs::write(node.path("pebble.json"), configuration.to_string()).unwrap();
        let mut command = Command::new(surroundings::pebble());
        command.args(["-config", "pebble.json", "-dnsserver", &format!("127.0.0.1:{dns_port}")]);
        command.env_clear().env("PEBBLE_VA_NOSLEEP", "1");
        let pebble = start_listening(node, "pebble", command, port).await;
        node.run_until_success(&format!(
            "curl -fsS --cacert server.pem -o root.pem https://127.0.0.1:{management_port}/roots/0"
        ))
        .await;
        node.run(&format!(
            "openssl ecparam -genkey -name prime256v1 -out account.key; printf {TSIG_SECRET} >tsig.secret"
        ));
        Self { _processes: [pebble, named], port, management_port, dns_port, http_port }
    }

    /// The `spec` of a target with these additional parameters.
    pub fn target(&self, params: &str) -> String {
        format!(
            "provider: acme, access: {{account_key: {{file: account.key}}, program_secret: {{file: tsig.secret}}}}, \
             params: {{url: 'https://127.0.0.1:{}/dir', accept_terms: true, ca_file: server.pem, {params}}}",
            self.port
        )
    }

    /// `Valid` or `Revoked`.
    pub fn status(&self, node: &SingleNode, serial: &str) -> Value {
        let url = format!("https://127.0.0.1:{}/cert-status-by-serial/{serial}", self.management_port);
        serde_json::from_str::<Value>(&node.run(&format!("curl -fsS --cacert server.pem {url}"))).unwrap()["Status"].take()
    }
}

async fn start_name_server(node: &SingleNode, port: u16) -> Child {
    let configuration = format!(
        r#"options {{ listen-on port {port} {{ 127.0.0.1; }}; listen-on-v6 {{ none; }}; recursion no; notify no;
                     dnssec-validation no; pid-file none; session-keyfile none; }};
           controls {{}};
           key acme {{ algorithm hmac-sha256; secret "{TSIG_SECRET}"; }};
           zone shop.test {{ type primary; file "shop.zone"; update-policy {{ grant acme zonesub TXT; }}; }};"#
    );
    fs::write(node.path("named.conf"), configuration).unwrap();
    let zone = "$TTL 1\n@ SOA @ admin 1 60 60 600 1\n@ NS @\n@ A 127.0.0.1\nwww A 127.0.0.1\n";
    fs::write(node.path("shop.zone"), zone).unwrap();
    let mut command = Command::new(surroundings::server("named"));
    command.args(["-g", "-n", "1", "-c", "named.conf"]);
    start_listening(node, "named", command, port).await
}

async fn start_listening(node: &SingleNode, name: &str, mut command: Command, port: u16) -> Child {
    command.current_dir(node.path(""));
    let mut child = Child::spawn(name, &node.path(""), command);
    eventually(format!("{name} to listen"), WITHIN, async || {
        assert!(child.exit_status().is_none(), "{name} has exited");
        TcpStream::connect(port::loopback(port)).is_ok()
    })
    .await;
    child
}
