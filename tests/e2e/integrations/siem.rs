//! Audit streams at rsyslog and at the OTLP receiver of the OpenTelemetry Collector, and followers in a long outage.

use std::{fs, path::Path, process::Command};

use harness::{
    Child, Cluster, Setup, certificates, eventually, port,
    siem::{cli_json, declare_stream, json_lines, wait_for_failure, wait_for_whole_log, write_audit_records},
    stage::{WITHIN, demo::DemoStage},
    surroundings,
};
use serde_json::Value;
use tokio::net::TcpStream;

/// The inputs of rsyslog, which are also the values of `framing`. All but `newline` require a client certificate.
const FRAMINGS: [&str; 3] = ["octet-counting", "newline", "relp"];

#[tokio::test]
async fn rsyslog_gets_every_record_despite_its_outage_and_a_leader_crash() {
    let mut cluster = Cluster::start_three_nodes().await;
    let (directory, ports) = (cluster.folder().to_owned(), FRAMINGS.map(|_| port::free()));
    configure_rsyslog(&directory, ports);
    let mut rsyslog = start_rsyslog(&directory, ports).await;
    for (framing, port) in FRAMINGS.into_iter().zip(ports) {
        let spec = syslog_spec(&directory, framing, port, framing != "newline");
        declare_stream(&cluster, framing, &spec).await;
        assert_eq!(cli_json(&cluster, &["notification", "test", framing])["delivered"], true);
    }
    for framing in FRAMINGS {
        wait_for_whole_log(&cluster, || logged_records(&directory, framing)).await;
    }

    rsyslog.kill();
    write_audit_records(&cluster, 0..600);
    for framing in FRAMINGS {
        assert!(wait_for_failure(&cluster, framing).await.contains("records waiting"));
    }
    cluster.kill_node(cluster.leader().await);
    cluster.leader().await;
    write_audit_records(&cluster, 600..610);
    let _rsyslog = start_rsyslog(&directory, ports).await;
    for framing in FRAMINGS {
        wait_for_whole_log(&cluster, || logged_records(&directory, framing)).await;
    }
}

#[tokio::test]
async fn a_connection_that_rsyslog_refuses_does_not_count_as_a_delivery() {
    let cluster = Cluster::start().await;
    let (directory, ports) = (cluster.folder(), FRAMINGS.map(|_| port::free()));
    configure_rsyslog(directory, ports);
    let _rsyslog = start_rsyslog(directory, ports).await;
    for (name, spec) in [
        ("no-certificate", syslog_spec(directory, "octet-counting", ports[0], false)),
        ("relp-no-certificate", syslog_spec(directory, "relp", ports[2], false)),
        ("no-tls", syslog_spec(directory, "newline", ports[0], false)),
        ("no-relp", syslog_spec(directory, "octet-counting", ports[2], true)),
    ] {
        declare_stream(&cluster, name, &spec).await;
        wait_for_failure(&cluster, name).await;
        assert_eq!(cli_json(&cluster, &["notification", "get", name])["status"]["lastSent"], Value::Null);
    }
}

#[tokio::test]
async fn the_opentelemetry_collector_gets_every_record_despite_its_outage() {
    let cluster = Cluster::start().await;
    let (directory, port) = (cluster.folder(), port::free());
    build_collector(directory);
    let start_collector = async || {
        let mut command = Command::new(directory.join("collector"));
        command.arg(port::loopback(port).to_string());
        start_server("collector", directory, command, &[port]).await
    };
    let records = |collector: &Child| -> Vec<Value> {
        let body = |log: &Value| serde_json::from_str(log["body"].as_str().unwrap()).unwrap();
        json_lines(&collector.stdout()).iter().map(body).collect()
    };
    let mut collector = start_collector().await;
    declare_stream(&cluster, "otel", &format!("kind: otlp, params: {{url: 'http://127.0.0.1:{port}'}}"))
        .await;
    wait_for_whole_log(&cluster, || records(&collector)).await;

    collector.kill();
    write_audit_records(&cluster, 0..600);
    wait_for_failure(&cluster, "otel").await;
    let collector = start_collector().await;
    wait_for_whole_log(&cluster, || records(&collector)).await;

    let (log, record) = (json_lines(&collector.stdout()).remove(0), records(&collector).remove(0));
    assert_eq!(log["resource"]["service.name"], "revolve");
    assert_eq!(log["severity"], "Info");
    assert_eq!(model::time::Time(log["time_ms"].as_u64().unwrap()).to_string(), record["at"]);
    assert_eq!(log["attributes"]["revolve.audit.sequence"], 1);
    assert_eq!(log["attributes"]["log.record.uid"], record["hash"]);
}

#[tokio::test]
async fn followers_outlast_a_long_outage() {
    let mut stage = DemoStage::with_credential(Setup::default()).await;
    let identity = stage.credential().await.identity;
    let cluster = &mut stage.cluster;
    let run = |cluster: &Cluster, line: String| {
        let output = cluster.cli_with_retries(line.split(' '));
        assert!(output.status.success(), "{output:?}");
    };
    run(cluster, format!("identity lock {identity} --reason test --yes"));
    let followers = ["feed watch --all", "ledger export --follow", "audit tail --follow"].map(|line| {
        let command = cluster.command(line.split(' ').chain(["-o", "json"]));
        Child::spawn(line, cluster.folder(), command)
    });
    for follower in &followers {
        eventually("the first event", WITHIN, async || follower.stdout().contains("rev-1")).await;
    }
    cluster.kill_node(1);
    eventually("the feed to report the outage", WITHIN, async || {
        followers[0].stderr().contains("still trying")
    })
    .await;
    cluster.start_node(1);
    cluster.ready(1).await;
    // Each lock creates two revocations.
    run(cluster, format!("identity unlock {identity} --reason test"));
    run(cluster, format!("identity lock {identity} --reason test --yes"));
    for follower in &followers {
        eventually("the next event", WITHIN, async || {
            json_lines(&follower.stdout()).iter().any(|line| line.to_string().contains("rev-3"))
        })
        .await;
    }
}

fn syslog_spec(directory: &Path, framing: &str, port: u16, has_certificate: bool) -> String {
    let ca = if framing == "newline" {
        String::new()
    } else {
        format!(", ca_file: {}/server.pem", directory.display())
    };
    let access = ", access: {client_certificate: {file: sender.pem}, client_key: {file: sender.key}}";
    let access = if has_certificate { access } else { "" };
    format!("kind: syslog, params: {{host: 127.0.0.1, port: {port}, framing: {framing}{ca}}}{access}")
}

/// Each input writes the message of what rsyslog parses as Revolve's RFC 5424 header to a file of its own.
fn configure_rsyslog(directory: &Path, [tls_port, plain_port, relp_port]: [u16; 3]) {
    let [certificate, key] =
        certificates::write_self_signed(directory).map(|path| path.display().to_string());
    let sender = certificates::Client::named("sender");
    for (name, pem) in
        [("sender-ca.pem", sender.authority), ("sender.pem", sender.certificate), ("sender.key", sender.key)]
    {
        super::notifications::write_private(directory, name, &pem);
    }
    let at = directory.display();
    let configuration = format!(
        r#"global(workDirectory="{at}" maxMessageSize="128k" defaultNetstreamDriverCAFile="{at}/sender-ca.pem"
  defaultNetstreamDriverCertFile="{certificate}" defaultNetstreamDriverKeyFile="{key}")
module(load="imtcp")
module(load="imrelp")
input(type="imtcp" name="octet-counting" address="127.0.0.1" port="{tls_port}"
  streamDriver.name="gtls" streamDriver.mode="1" streamDriver.authMode="x509/certvalid")
input(type="imtcp" name="newline" address="127.0.0.1" port="{plain_port}")
input(type="imrelp" name="relp" address="127.0.0.1" port="{relp_port}" tls="on" tls.caCert="{at}/sender-ca.pem"
  tls.myCert="{certificate}" tls.myPrivKey="{key}" tls.authMode="name" tls.permittedPeer="sender")
template(name="file" type="string" string="{at}/%inputname%.jsonl")
template(name="line" type="string" string="%msg%\n")
if $protocol-version == "1" and $syslogfacility == 13 and $app-name == "revolve" and $msgid == "audit" then
  action(type="omfile" dynaFile="file" template="line")
"#
    );
    fs::write(directory.join("rsyslog.conf"), configuration).unwrap();
}

async fn start_rsyslog(directory: &Path, ports: [u16; 3]) -> Child {
    let mut command = Command::new(surroundings::server("rsyslogd"));
    command.args(["-n", "-iNONE", "-f"]).arg(directory.join("rsyslog.conf"));
    start_server("rsyslog", directory, command, &ports).await
}

fn logged_records(directory: &Path, framing: &str) -> Vec<Value> {
    json_lines(&fs::read_to_string(directory.join(format!("{framing}.jsonl"))).unwrap_or_default())
}

fn build_collector(directory: &Path) {
    let modules = surroundings::otlp_modules();
    for name in ["go.mod", "go.sum"] {
        fs::copy(modules.join(name), directory.join(name)).unwrap();
    }
    fs::write(directory.join("collector.go"), include_str!("siem/collector.go")).unwrap();
    let mut go = Command::new(surroundings::go());
    go.args(["build", "-trimpath", "-o", "collector"]).env("GOMODCACHE", modules.join("modules"));
    let output = go.env("GOPROXY", "off").env("CGO_ENABLED", "0").current_dir(directory).output().unwrap();
    assert!(output.status.success(), "{}", String::from_utf8_lossy(&output.stderr));
}

async fn start_server(name: &str, directory: &Path, command: Command, ports: &[u16]) -> Child {
    let mut server = Child::spawn(name, directory, command);
    for port in ports {
        eventually("the receiver to listen", WITHIN, async || {
            assert!(server.exit_status().is_none(), "{}", server.tail());
            TcpStream::connect(port::loopback(*port)).await
        })
        .await;
    }
    server
}
