//! Tests the files in deploy/: the image layout contains everything that the binary needs, and the Compose and Kubernetes
//! configurations, each shared by all nodes, form a cluster. `cargo xtask deploy` checks the rest with each platform's own tools,
//! and tests/packages runs the image and the systemd units.

use std::fs;
use std::path::{Path, PathBuf};
use std::process::Command;
use std::time::Duration;

use harness::certificates::Authorities;
use harness::cluster::{PATIENT, revolve};
use harness::{Child, eventually, port, surroundings};
use tempfile::TempDir;

const WITHIN: Duration = Duration::from_secs(120);

#[test]
fn the_image_layout_is_self_contained() {
    let dir = tempfile::tempdir().unwrap();
    let root = dir.path().join("rootfs");
    let built_rootfs = Command::new(deploy_dir().join("container/rootfs.sh"))
        .arg(surroundings::revolve_bin())
        .arg(&root)
        .output()
        .unwrap();
    assert!(built_rootfs.status.success(), "{}", String::from_utf8_lossy(&built_rootfs.stderr));
    // Only root can call chroot directly; other users become root in a new user namespace.
    let mut in_rootfs = if nix::unistd::geteuid().is_root() {
        let mut chroot = Command::new("chroot");
        chroot.arg("--userspec=65532:65532").arg(&root);
        // User 65532 must be able to enter the parent directory.
        let open = std::os::unix::fs::PermissionsExt::from_mode(0o755);
        fs::set_permissions(dir.path(), open).unwrap();
        chroot
    } else {
        let mut unshare = Command::new("unshare");
        unshare.args(["--map-root-user", "--root"]).arg(&root);
        unshare
    };
    let output = in_rootfs
        .args(["/usr/bin/revolve", "version"])
        .env_clear()
        .env("PATH", search_path())
        .output()
        .unwrap();
    let printed = String::from_utf8_lossy(&output.stdout).into_owned();
    assert!(output.status.success(), "{printed}{}", String::from_utf8_lossy(&output.stderr));
    assert!(printed.starts_with("revolve "), "{printed}");
    for missing in ["bin/sh", "usr/bin/sh", "bin/bash"] {
        assert!(!root.join(missing).exists(), "the image has no shell");
    }
}

#[test]
fn every_deployment_stores_the_member_list_outside_the_data_directory() {
    let unit = read_deploy_file("systemd/revolve.service");
    let data = only_value(&unit, "Environment=REVOLVE_DATA=");
    let state: Vec<String> =
        only_value(&unit, "StateDirectory=").split(' ').map(|dir| format!("/var/lib/{dir}")).collect();
    assert_eq!(state, [data.to_owned(), format!("{data}-members")]);

    let image = read_deploy_file("container/Containerfile");
    let data = only_value(&image, "ENV REVOLVE_DATA=");
    let compose = read_deploy_file("compose/compose.yaml");
    for mount_path in [data.to_owned(), format!("{data}-members")] {
        let volumes = compose.lines().filter(|line| line.ends_with(&format!(":{mount_path}"))).count();
        assert_eq!(volumes, 3, "each Compose node has a volume at {mount_path}");
    }

    let pod = read_deploy_file("kubernetes/base/statefulset.yaml");
    let volume =
        pod.split("{name: data, mountPath: ").nth(1).and_then(|rest| rest.split('}').next()).unwrap();
    let data =
        only_value(&read_deploy_file("kubernetes/base/node.toml"), "data = ").trim_matches('"').to_owned();
    assert_eq!(
        Path::new(&data).parent(),
        Some(Path::new(volume)),
        "the data directory is directly below the volume"
    );
}

#[test]
fn the_systemd_unit_allows_lowering_the_priority_of_background_work() {
    let unit = read_deploy_file("systemd/revolve.service");
    // Each line allows or denies system calls, and the last one wins. `setpriority` belongs to `@resources`.
    let filters = unit.lines().filter_map(|line| line.strip_prefix("SystemCallFilter="));
    let mut relevant = filters.filter(|calls| calls.contains("@resources") || calls.contains("setpriority"));
    assert_eq!(relevant.next_back(), Some("setpriority"));
}

#[test]
fn losing_one_host_never_loses_a_majority_of_pods() {
    let pods = read_deploy_file("kubernetes/base/statefulset.yaml");
    let number = |name: &str| -> u16 { only_value(&pods, name).parse().unwrap() };
    // With fewer hosts than `minDomains`, a pod is only scheduled on a host that has none yet.
    assert_eq!((number("- maxSkew: "), number("minDomains: ")), (1, number("replicas: ")));
}

#[test]
fn the_image_is_built_with_its_health_check() {
    let page = fs::read_to_string(deploy_dir().join("../docs/operate/deploy.md")).unwrap();
    for text in [page, read_deploy_file("container/Containerfile")] {
        let built: Vec<&str> = text.lines().filter(|line| line.contains("podman build ")).collect();
        assert!(
            !built.is_empty() && built.iter().all(|line| line.contains(" --format docker ")),
            "{built:?}"
        );
    }
}

#[tokio::test]
async fn the_compose_configuration_forms_a_cluster() {
    SharedConfigCluster::start("compose/node.toml", |id| format!("node-{id}")).await;
}

#[tokio::test]
async fn the_kubernetes_configuration_forms_a_cluster_that_another_pod_can_join() {
    let mut cluster =
        SharedConfigCluster::start("kubernetes/base/node.toml", |id| format!("revolve-{id}.revolve")).await;
    cluster.spawn_node(4);
    cluster.wait_for_members(4).await;
    cluster.wait_until_ready(4).await;
}

/// Nodes that share one configuration and differ only in their environment. Host names and ports are replaced with local ones,
/// and timeouts are raised because the test host is busy.
struct SharedConfigCluster {
    // Dropped first, so that the processes exit before their directory is removed.
    nodes: Vec<Child>,
    text: String,
    host: fn(u16) -> String,
    first_port: u16,
    dir: TempDir,
}

impl SharedConfigCluster {
    /// Starts three nodes from the configuration in `file`.
    async fn start(file: &str, host: fn(u16) -> String) -> Self {
        let text = fs::read_to_string(deploy_dir().join(file)).unwrap();
        let dir = tempfile::tempdir().unwrap();
        let init_output =
            revolve(["server", "init", "--nodes", "1", "--dir"]).arg(dir.path()).output().unwrap();
        assert!(init_output.status.success(), "{}", String::from_utf8_lossy(&init_output.stderr));
        Authorities::of(dir.path()).write_client("admin", dir.path());
        let mut cluster = Self { nodes: Vec::new(), text, host, first_port: port::free_range(8), dir };
        for id in 1..=3 {
            cluster.spawn_node(id);
        }
        cluster.wait_for_members(3).await;
        cluster.wait_until_ready(1).await;
        cluster
    }

    fn spawn_node(&mut self, id: u16) {
        let local_config = localize_config(&self.text, &self.dir, self.first_port, id, self.host);
        fs::write(self.configuration(id), format!("{local_config}\n{PATIENT}")).unwrap();
        let mut command = revolve(["server", "--config"]);
        command.arg(self.configuration(id)).envs(self.environment(id));
        self.nodes.push(Child::spawn(&format!("node-{id}"), self.dir.path(), command));
    }

    fn configuration(&self, id: u16) -> PathBuf {
        self.dir.path().join(format!("shared-{id}.toml"))
    }

    fn environment(&self, id: u16) -> [(&'static str, String); 4] {
        [
            ("REVOLVE_NODE", id.to_string()),
            ("REVOLVE_DATA", self.dir.path().join(format!("data-{id}")).display().to_string()),
            ("REVOLVE_ADVERTISE", format!("{}:7800", (self.host)(id))),
            ("REVOLVE_ADVERTISE_PEER", port::loopback(self.first_port + (id - 1) * 2 + 1).to_string()),
        ]
    }

    /// Waits until a node passes the readiness check that its container uses.
    async fn wait_until_ready(&self, id: u16) {
        eventually(format!("node-{id} to be ready"), WITHIN, async || {
            let mut command = revolve(["health", "--ready", "--config"]);
            let health = command.arg(self.configuration(id)).envs(self.environment(id)).output().unwrap();
            if health.status.success() { Ok(()) } else { Err(health) }
        })
        .await;
    }

    /// Waits until the cluster status lists the advertised addresses of `nodes` nodes.
    async fn wait_for_members(&self, nodes: u16) {
        let file = |name: &str| self.dir.path().join(name);
        eventually(format!("the status to list the addresses of {nodes} nodes"), WITHIN, async || {
            let output = revolve(["cluster", "status"])
                .env("REVOLVE_ADDR", format!("https://{}", port::loopback(self.first_port)))
                .env("REVOLVE_TOKEN_FILE", file("admin.token"))
                .env("REVOLVE_CACERT", file("ca.pem"))
                .env("REVOLVE_CLIENT_CERT", file("admin.pem"))
                .env("REVOLVE_CLIENT_KEY", file("admin.key"))
                .output()
                .unwrap();
            let printed = [output.stdout, output.stderr].concat();
            let printed = String::from_utf8_lossy(&printed).into_owned();
            let all_listed = (1..=nodes).all(|id| printed.contains(&format!("{}:7800", (self.host)(id))));
            if output.status.success() && all_listed { Ok(()) } else { Err(printed) }
        })
        .await;
    }
}

/// Returns the configuration with local host names, ports and directories.
fn localize_config(text: &str, dir: &TempDir, first: u16, node_id: u16, host: fn(u16) -> String) -> String {
    let client = |id: u16| port::loopback(first + (id - 1) * 2).to_string();
    let peer = |id: u16| port::loopback(first + (id - 1) * 2 + 1).to_string();
    let mut text = text
        .replace("0.0.0.0:7800", &client(node_id))
        .replace("0.0.0.0:7801", &peer(node_id))
        .replace("/run/secrets/revolve/", &format!("{}/", dir.path().display()))
        .replace("/run/secrets/", &format!("{}/", dir.path().display()));
    for id in 1..=3 {
        text = text
            .replace(&format!("{}:7800", host(id)), &client(id))
            .replace(&format!("{}:7801", host(id)), &peer(id));
    }
    text
}

fn read_deploy_file(file: &str) -> String {
    fs::read_to_string(deploy_dir().join(file)).unwrap()
}

/// Returns the rest of the only line that starts with `prefix`.
fn only_value<'a>(text: &'a str, prefix: &str) -> &'a str {
    let found: Vec<&str> = text.lines().filter_map(|line| line.trim().strip_prefix(prefix)).collect();
    assert_eq!(found.len(), 1, "`{prefix}`: {found:?}");
    found[0]
}

fn search_path() -> String {
    std::env::var("PATH").unwrap_or_default()
}

fn deploy_dir() -> PathBuf {
    Path::new(env!("CARGO_MANIFEST_DIR")).join("../deploy")
}
