//! What the tests of `revolve adopt` share for every kind of database.

use harness::{
    Child, eventually,
    stage::{SingleNode, WITHIN},
};

pub const OLD_PASSWORD: &str = "old-Passw0rd";

/// A cluster of one node, with the files `app.password` and `superuser.password`.
pub struct Adopter {
    // Dropped first, while its log files exist.
    _process: Child,
    pub node: SingleNode,
}

impl Adopter {
    pub async fn start(superuser_password: &str) -> Self {
        let node = SingleNode::init();
        let process = node.start("").await;
        node.run(&format!(
            "echo {OLD_PASSWORD} > app.password; echo '{superuser_password}' > superuser.password"
        ));
        Self { _process: process, node }
    }

    /// Returns the command line that adopts `url` as a script would.
    pub fn command(url: &str, flags: &str) -> String {
        format!(
            "revolve adopt '{url}' --owner team --password-file app.password --superuser-password-file superuser.password {flags}"
        )
    }

    /// Adopts `url` as `name`, starts an application with the printed line, rotates, revokes and rotates. Returns the four
    /// logins that the application had, oldest first.
    pub async fn adopt_rotate_and_revoke(&self, url: &str, name: &str, flags: &str) -> Vec<(String, String)> {
        let node = &self.node;
        let output = node.run(&Self::command(url, &format!("--yes --name {name} {flags}")));
        assert!(!output.contains(OLD_PASSWORD), "{output}");
        assert!(node.run(&format!("revolve plan -f {name}.yaml")).contains("0 of "));
        node.run(&format!("revolve credential check {name}"));
        let prefix = name.to_uppercase();
        let application =
            format!("--check true -- sh -c 'echo ${prefix}_USERNAME ${prefix}_PASSWORD; exec sleep 600'");
        let mut process =
            node.spawn(name, &output.lines().next().unwrap().replace("-- YOUR-APPLICATION", &application));
        let wait_for_logins = async |count: usize| {
            eventually("the application to start", WITHIN, async || {
                process.stdout().lines().count() == count
            })
            .await;
        };
        wait_for_logins(1).await;
        let rotate = |version: u32| {
            let sentence = format!(
                "`{name}` now uses version {version}, and the target refuses version {}.\n",
                version - 1
            );
            let output = node.run(&format!("revolve rotate {name}"));
            assert!(output.starts_with(&sentence), "{output}");
        };
        rotate(2);
        let output = node.run(&format!("revolve revoke {name} --yes"));
        assert!(
            output.contains("the target refuses the revoked login, and version 3 replaces it.\n"),
            "{output}"
        );
        wait_for_logins(3).await;
        rotate(4);
        let logins = process.stdout();
        process.stop(WITHIN).await;
        let split =
            |line: &str| line.split_once(' ').map(|(user, password)| (user.to_owned(), password.to_owned()));
        logins.lines().map(|line| split(line).unwrap()).collect()
    }
}
