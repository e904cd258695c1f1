//! An SSH key at two hosts.

use harness::{Proxy, stage::SingleNode};
use tempfile::TempDir;

use super::site::{Mishap, SecretKind, declare, set_unreachable};
use crate::ssh::fixture::{SshServer, login_command, start_servers};

pub struct SshKey {
    servers: Vec<SshServer>,
    /// Revolve reaches each host through one.
    proxies: Vec<Proxy>,
    is_second_healthy: bool,
    _directory: TempDir,
}

impl SecretKind for SshKey {
    const FILES: &[(&str, &str, Option<&str>)] = &[("shop", "value", Some("{{private_key}}"))];

    async fn start(node: &SingleNode) -> Self {
        let directory = tempfile::tempdir().unwrap();
        let (servers, mut proxies) = (start_servers(directory.path(), 2).await, Vec::new());
        node.run(&format!(
            "cp '{0}/known_hosts' '{0}/revolve.pub' .; cp '{0}/revolve' admin.ssh",
            directory.path().display()
        ));
        let mut known_hosts = node.run("cat known_hosts");
        for server in &servers {
            let proxy = Proxy::start(server.address().parse().unwrap()).await;
            known_hosts = known_hosts.replace(&format!(":{} ", server.port), &format!(":{} ", proxy.port()));
            proxies.push(proxy);
        }
        let target = format!(
            "provider: ssh, access: {{private_key: {{file: admin.ssh}}}}, \
             params: {{hosts: '{}, {}', login_user: revolve, known_hosts: {known_hosts:?}}}",
            proxies[0].address(),
            proxies[1].address()
        );
        declare(node, "shop", &target, "strategy: overlapping, usernames: [deploy]");
        Self { servers, proxies, is_second_healthy: true, _directory: directory }
    }

    fn use_value(&self, application: &str) -> String {
        let healthy = &self.servers[..if self.is_second_healthy { 2 } else { 1 }];
        let logins = healthy.iter().map(|server| login_command(server.port, &format!("{application}.value")));
        Vec::from_iter(logins).join("; ")
    }

    fn use_copy(&self) -> String {
        Vec::from_iter(self.servers.iter().map(|server| login_command(server.port, "copy.value")))
            .join(" || ")
    }

    async fn set_mishap(&mut self, _: &SingleNode, mishap: Mishap, is_on: bool) -> String {
        let second = &mut self.servers[1];
        match mishap {
            Mishap::PlaceDown if is_on => second.stop(),
            Mishap::PlaceDown => second.start().await,
            Mishap::PlaceRejects => {
                drop(second.run(&format!("chmod {} home/deploy/.ssh", if is_on { 500 } else { 700 })))
            }
            Mishap::IssuerFails | Mishap::ConsumerDead => {
                set_unreachable(&self.proxies[0], is_on);
                return set_unreachable(&self.proxies[1], is_on);
            }
        }
        self.is_second_healthy = !is_on;
        self.proxies[1].address().to_string()
    }
}
