//! A Keycloak server with its database in memory.

use std::{fs, process::Command, time::Duration};

use harness::{Child, port, surroundings};
use nix::sys::signal::Signal;
use tempfile::TempDir;

use super::ADMIN_PASSWORD;
use crate::recipe_servers::server::{Curl, run_checked};

/// These shorten the start, and turn off the usage reports of Keycloak's libraries.
const JAVA_OPTIONS: &str = "-XX:TieredStopAtLevel=1 -XX:+UseSerialGC -Xms512m -Xmx1g \
                            -Dliquibase.analytics.enabled=false -Dquarkus.analytics.disabled=true";

pub struct KeycloakProcess {
    server: Child,
    _directory: TempDir,
}

pub async fn start_keycloak() -> (KeycloakProcess, Curl) {
    // Keycloak writes to its installation, so each server has a copy.
    let directory = tempfile::tempdir().unwrap();
    let archive = fs::read_dir(surroundings::keycloak()).unwrap().next().unwrap().unwrap().path();
    run_checked(
        Command::new("tar").args(["--strip-components=1", "-xf"]).arg(archive).current_dir(&directory),
    );
    let http = port::free();
    let mut command = Command::new(directory.path().join("bin/kc.sh"));
    command.args(["start-dev", "--db=dev-mem", "--features=client-secret-rotation", "--http-host=127.0.0.1"]);
    command.arg(format!("--http-port={http}")).current_dir(&directory);
    command.env("JAVA", surroundings::server("java")).env("JAVA_OPTS", JAVA_OPTIONS);
    command.env("KC_BOOTSTRAP_ADMIN_USERNAME", "admin").env("KC_BOOTSTRAP_ADMIN_PASSWORD", ADMIN_PASSWORD);
    // Keycloak would otherwise look for SSSD on the host's D-Bus.
    command.env("DBUS_SYSTEM_BUS_ADDRESS", format!("unix:path={}/no-bus", directory.path().display()));
    let server = Child::spawn("keycloak", directory.path(), command);
    let (mut process, keycloak) =
        (KeycloakProcess { server, _directory: directory }, Curl::new("http", http));
    keycloak.wait_until_ready(&mut process.server, "/realms/master").await;
    (process, keycloak)
}

impl Drop for KeycloakProcess {
    /// SIGKILL could end the start script and leave Java running.
    fn drop(&mut self) {
        self.server.stop_blocking(Signal::SIGTERM, Duration::from_secs(30));
    }
}
