//! An Elasticsearch node with security turned on.

use std::{fs, os::unix::process::CommandExt as _, process::Command, time::Duration};

use harness::{Child, port, surroundings};
use nix::sys::signal::Signal;
use tempfile::TempDir;

use crate::recipe_servers::server::{Curl, run_checked, unprivileged_user};

/// Its arguments are the archive, the HTTP port, the transport port and the user who runs the server.
const INSTALL: &str = r#"
"$ES_JAVA_HOME/bin/jar" xf "$1"
mv elasticsearch-* server
cd server
chmod +x bin/*
mkdir -p classes plugins/filters
"$ES_JAVA_HOME/bin/javac" -cp 'lib/*' -d classes ../Filters.java
"$ES_JAVA_HOME/bin/jar" cf plugins/filters/filters.jar -C classes .
printf '%s\n' name=filters description=filters version=1 classname=Filters java.version=17 \
  "elasticsearch.version=$(basename "$1" .zip | cut -d- -f2)" >plugins/filters/plugin-descriptor.properties
cat >config/elasticsearch.yml <<END
discovery.type: single-node
network.host: 127.0.0.1
http.port: $2
transport.port: $3
xpack.security.enabled: true
xpack.security.autoconfiguration.enabled: false
cluster.routing.allocation.disk.threshold_enabled: false
END
bin/elasticsearch-users useradd root -p root-of-the-test -r superuser
chown -R "$4" .."#;

pub struct ElasticsearchProcess {
    server: Child,
    _directory: TempDir,
}

/// Returns the server, and a client without a login.
pub async fn start_elasticsearch() -> (ElasticsearchProcess, Curl) {
    let (directory, user, http) = (tempfile::tempdir().unwrap(), unprivileged_user(), port::free());
    let archive = fs::read_dir(surroundings::elasticsearch()).unwrap().next().unwrap().unwrap().path();
    let java_home = &surroundings::jdk_17();
    fs::write(directory.path().join("Filters.java"), include_str!("Filters.java")).unwrap();
    let mut install = Command::new("sh");
    install.args(["-ec", INSTALL, "install"]).arg(archive);
    install.args([http.to_string(), port::free().to_string(), user.name]);
    run_checked(install.env("ES_JAVA_HOME", java_home).current_dir(&directory));

    let mut command = Command::new(directory.path().join("server/bin/elasticsearch"));
    command.env("ES_JAVA_HOME", java_home).env("ES_JAVA_OPTS", "-Xms512m -Xmx512m -XX:TieredStopAtLevel=1");
    command.env("ES_TMPDIR", directory.path()).current_dir(&directory).uid(user.uid.as_raw());
    let server = Child::spawn("elasticsearch", directory.path(), command);
    let (mut process, client) =
        (ElasticsearchProcess { server, _directory: directory }, Curl::new("http", http));
    as_root(&client).wait_until_ready(&mut process.server, "/_cluster/health").await;
    (process, client)
}

pub fn as_root(client: &Curl) -> Curl {
    client.with("--user", "root:root-of-the-test")
}

impl Drop for ElasticsearchProcess {
    /// SIGKILL could end the launcher and leave the server running.
    fn drop(&mut self) {
        self.server.stop_blocking(Signal::SIGTERM, Duration::from_secs(30));
    }
}
