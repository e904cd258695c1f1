//! What the tests of `revolve adopt` share for every kind of database.

use std::{fs, sync::mpsc, thread, time::Duration};

use harness::{
    Child, eventually,
    stage::{SingleNode, WITHIN},
};

pub const OLD_PASSWORD: &str = "old-Passw0rd";
const LOGIN_INTERVAL: Duration = Duration::from_millis(100);
/// Saves its login where the traffic reads it.
const APPLICATION: &str =
    "--check true -- sh -c 'echo $SHOP_USERNAME $SHOP_PASSWORD >new; mv new login; exec sleep 600'";

/// A cluster of one node, with the files `app.password` and `superuser.password`.
pub struct Adopter {
    // Dropped first, while its log files exist.
    _process: Child,
    pub node: SingleNode,
}

impl Adopter {
    pub async fn start(superuser_password: &str) -> Self {
        Self::start_node(SingleNode::init(), superuser_password).await
    }

    /// Starts a node that surveys its targets every second.
    pub async fn start_with_quick_surveys(superuser_password: &str) -> Self {
        let node = SingleNode::init();
        node.run(r"printf '\n[limits]\nwatch_every_ms = 1000\n' >>node-1.toml");
        Self::start_node(node, superuser_password).await
    }

    async fn start_node(node: SingleNode, superuser_password: &str) -> Self {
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

    /// Adopts `url` as `shop`, and starts an application that saves its user and password in the file `login`.
    pub fn adopt_and_start(&self, url: &str) -> Child {
        let output = self.node.run(&Self::command(url, "--yes --name shop"));
        self.node.spawn("shop", &output.lines().next().unwrap().replace("-- YOUR-APPLICATION", APPLICATION))
    }

    pub async fn wait_until_nothing_is_critical(&self) {
        let script = "revolve finding list >findings || [ $? = 2 ]; ! grep CRITICAL findings";
        self.node.run_until_success(script).await;
    }

    /// Adopts the user `app`, rotates and undoes that, twice, while `log_in` is called with the application's login.
    /// `list_users` describes the server's users and their rights. It needs a runtime with several threads.
    pub fn adopt_and_undo_under_traffic(
        &self,
        url: &str,
        flags: &str,
        log_in: impl AsyncFn(&str, &str) -> Result<(), String> + Sync,
        list_users: impl AsyncFn() -> String,
    ) {
        let (runtime, login_file) = (tokio::runtime::Handle::current(), self.node.path("login"));
        fs::write(&login_file, format!("app {OLD_PASSWORD}")).unwrap();
        let (running, has_ended) = mpsc::channel::<()>();
        let (runtime, log_in) = (&runtime, &log_in);
        let traffic = move || {
            while has_ended.recv_timeout(LOGIN_INTERVAL) == Err(mpsc::RecvTimeoutError::Timeout) {
                let login = fs::read_to_string(&login_file).unwrap();
                let (user, password) = login.trim().split_once(' ').unwrap();
                assert_eq!(runtime.block_on(log_in(user, password)), Ok(()), "a login of `{user}` failed");
            }
        };
        tokio::task::block_in_place(|| {
            thread::scope(|scope| {
                let _running = running;
                scope.spawn(traffic);
                let users = runtime.block_on(list_users());
                // After one rotation, the application has to return from its second user.
                let files = [2, 1].map(|rotations| {
                    let yaml = runtime.block_on(self.adopt_rotate_and_undo(url, flags, rotations));
                    assert_eq!(runtime.block_on(list_users()), users);
                    let password = fs::read_to_string(self.node.path("app.password")).unwrap();
                    runtime.block_on(log_in("app", password.trim())).unwrap();
                    yaml
                });
                assert_eq!(files[0], files[1]);
            });
        });
    }

    /// Returns the YAML of the adoption, and leaves the last password in `app.password`.
    async fn adopt_rotate_and_undo(&self, url: &str, flags: &str, rotations: usize) -> String {
        let node = &self.node;
        let output = node.run(&Self::command(url, &format!("--yes --name shop {flags}")));
        let yaml = node.run("grep -v reviewBy shop.yaml");
        let mut application =
            node.spawn("shop", &output.lines().next().unwrap().replace("-- YOUR-APPLICATION", APPLICATION));
        for _ in 0..rotations {
            node.run("revolve rotate shop");
        }
        let plan = node.run("revolve unadopt shop --dry-run");
        assert_eq!(plan.contains("Rotate once more"), rotations == 1, "{plan}");
        node.assert_refused("revolve unadopt shop", "add --yes");
        let output = node
            .run(&format!("revolve unadopt shop --yes --superuser-password-file superuser.password {flags}"));
        let password = node
            .run("[ $(stat -c %a shop.password) = 600 ]; mv shop.password app.password; cat app.password");
        assert!(!output.contains(password.trim()), "{output}");
        assert_eq!(node.run("cat login"), format!("app {password}"));
        for kind in ["credential", "schedule", "consumer", "identity", "target"] {
            assert_eq!(node.run(&format!("revolve {kind} list -o name")), "", "{kind}");
        }
        application.stop(WITHIN).await;
        yaml
    }

    /// Adopts `url` as `shop` with no superuser. `run` gets the statements that the first attempt prints.
    pub async fn adopt_by_hand(&self, url: &str, run: impl AsyncFn(&str)) {
        let command =
            format!("revolve adopt '{url}' --owner team --name shop --password-file app.password --yes");
        let printed = self.node.try_run(&command).unwrap_err();
        assert!(printed.contains("could not check that the server's admin may run"), "{printed}");
        for statement in printed.lines().filter_map(|line| line.strip_prefix("  ")) {
            if statement.starts_with(|c: char| c.is_ascii_uppercase()) {
                run(statement).await;
            }
        }
        self.node.run(&format!("{command}; revolve credential check shop; ! ls *.setup"));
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
