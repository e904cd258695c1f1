//! The console blocks of the tutorials run as written, against `revolve dev` and a real PostgreSQL.

use std::{
    fs,
    io::Write as _,
    process::{Command, Stdio},
};

use harness::{
    Child, Postgres,
    console::{ConsoleCommand, page},
    dev::Dev,
    eventually,
    stage::WITHIN,
    surroundings,
};
use snapbox::IntoData as _;
use tempfile::TempDir;

const FIRST_ROTATION: &str = include_str!("../../../docs/tutorials/first-rotation.md");
const YOUR_APPLICATION: &str = include_str!("../../../docs/tutorials/your-application.md");
const RESPOND_TO_A_LEAK: &str = include_str!("../../../docs/tutorials/respond-to-a-leak.md");
const TEAMS: &str = include_str!("../../../docs/guides/teams.md");
const EXAMPLES: &str = concat!(env!("CARGO_MANIFEST_DIR"), "/../examples");

#[tokio::test]
async fn the_tutorials_run_as_written() {
    let mut reader = Reader::start().await;
    reader.follow(FIRST_ROTATION).await;
    reader.follow(YOUR_APPLICATION).await;
    let application = reader.application.as_ref().unwrap();
    assert_eq!(application.stdout(), "shop: connected as app\nshop: connected as app_b\n", "no order failed");
    reader.follow(RESPOND_TO_A_LEAK).await;
    let mut application = reader.application.take().unwrap();
    eventually("the replacement", WITHIN, async || application.stdout().ends_with("connected as app\n"))
        .await;
    // If the replacement arrives together with the revocation, the program is restarted without a stop of its own.
    let is_logged = |log: String| log.contains("started again") || log.contains("to switch to version 3");
    eventually("a log line", WITHIN, async || is_logged(application.stderr())).await;
    application.stop(WITHIN).await;

    // The cluster holds the only copy of the password, so stopping it must not remove its data.
    reader.dev.process.stop(WITHIN).await;
    let output = reader.dev.output();
    let data = output.rsplit_once("revolve dev --data ").expect(&output).1.trim();
    let resumed = Dev::start(&["--data", data]).await;
    let _stopped = std::mem::replace(&mut reader.dev, resumed);
    let login =
        "revolve exec --credential shop --env URL=url -- sh -c 'psql \"$URL\" -Atc \"SELECT session_user\"'";
    assert_eq!(reader.run(login).await, (Some(0), "app\n".to_owned()));
    reader.dev.process.stop(WITHIN).await;
}

#[tokio::test]
async fn without_a_superuser_adopt_waits_until_its_statements_have_been_run() {
    let reader = Reader::start().await;
    let admin = reader.postgres.admin().await;
    admin.batch_execute("CREATE ROLE app LOGIN PASSWORD 'old-password'").await.unwrap();
    let mut mistaken = Terminal::open(&reader, "revolve adopt postgres://app@127.0.0.1:5432/postgres");
    mistaken.answer("password of `app`: ", "mistyped").await;
    let (code, screen) = mistaken.finish().await;
    assert!(
        code == Some(5) && !screen.contains("Superuser"),
        "a wrong password is reported before further questions: {screen}"
    );

    let mut terminal = Terminal::open(
        &reader,
        "revolve adopt postgres://app@127.0.0.1:5432/postgres --owner team --name app",
    );
    for (question, answer) in
        [("password of `app`: ", "old-password"), ("]: ", ""), ("yourself): ", ""), ("Enter: ", "")]
    {
        terminal.answer(question, answer).await;
    }
    eventually("the reminder", WITHIN, async || terminal.screen().contains("not there yet")).await;
    let screen = terminal.screen();
    let statements: String = screen.lines().filter(|line| line.ends_with(';')).collect();
    admin.batch_execute(&statements).await.unwrap();
    terminal.answer("all statements, then press Enter: ", "").await;
    let (code, screen) = terminal.finish().await;
    assert_eq!(code, Some(0), "{screen}");
    let check = reader.shell("revolve credential check app").output().unwrap();
    assert!(check.status.success(), "{check:?}");
}

#[tokio::test]
async fn the_guide_takes_an_admin_from_one_team_to_two() {
    let mut reader = Reader::start().await;
    let roles = "CREATE ROLE revolve LOGIN SUPERUSER PASSWORD 'admin'; CREATE ROLE repair_shop; CREATE ROLE repair_billing; \
                 CREATE ROLE shop_a LOGIN; CREATE ROLE shop_b LOGIN; CREATE ROLE billing_a LOGIN; CREATE ROLE billing_b LOGIN";
    reader.postgres.admin().await.batch_execute(roles).await.unwrap();
    let (directory, port) = (reader.directory.path().to_owned(), reader.postgres.port().to_string());
    for block in TEAMS.split("```yaml\n# ").skip(1) {
        let (name, text) = block.split_once("```").unwrap().0.split_once('\n').unwrap();
        let text = text.replace("5432", &port).replace("https://login.example.com", "http://127.0.0.1:1");
        fs::write(directory.join(name), text).unwrap();
    }
    let one_team = "printf admin >admin.pw && chmod 600 admin.pw && \
        { sed '/teams:/,$d' target.yaml; echo '  adminPassword: {file: admin.pw}'; echo ---; sed s/billing/shop/g billing.yaml; } \
        >shop.yaml && revolve apply -f shop.yaml && revolve rotate shop";
    let (code, output) = reader.run(one_team).await;
    assert_eq!(code, Some(0), "{output}");

    reader.follow(TEAMS).await;

    let read = async |name: &str| {
        reader.run(&format!("revolve secret get {name} --token-file billing-api.token -o json")).await
    };
    let login: serde_json::Value = serde_json::from_str(&read("billing").await.1).unwrap();
    reader.postgres.try_login("billing_a", login["password"].as_str().unwrap()).await.unwrap();
    let (code, output) = read("shop").await;
    assert!(code != Some(0) && output.contains("not covered by the subscription"), "{output}");
    let (_, refusal) = reader.run("revolve rotate shop --token-file billing.token").await;
    assert!(refusal.contains("credential `shop` of team-shop"), "{refusal}");

    // The team's pattern `billing_*` covers no administrator.
    let roles = "CREATE ROLE billing_dba CREATEROLE; CREATE ROLE billing_root SUPERUSER; \
                 CREATE ROLE billing_member IN ROLE billing_dba; CREATE ROLE billing_job";
    reader.postgres.admin().await.batch_execute(roles).await.unwrap();
    for (user, is_refused) in [("dba", true), ("root", true), ("member", true), ("job", false)] {
        let credential = format!(
            "apiVersion: revolve/v1\nkind: Credential\nmetadata: {{name: billing-{user}}}\n\
             spec: {{identity: billing, target: pg, strategy: single-user, usernames: [billing_{user}]}}\n"
        );
        fs::write(directory.join("matched.yaml"), credential).unwrap();
        let (code, output) = reader.run("revolve apply -f matched.yaml --token-file billing.token").await;
        assert_eq!(code != Some(0), is_refused, "{output}");
        assert_eq!(output.contains("takes over the administrator"), is_refused, "{output}");
    }
}

/// The host of someone who follows the tutorials.
struct Reader {
    /// What runs in the second terminal.
    application: Option<Child>,
    postgres: Postgres,
    dev: Dev,
    directory: TempDir,
}

impl Reader {
    async fn start() -> Self {
        let directory = tempfile::Builder::new().prefix("revolve-reader-").tempdir().unwrap();
        let revolve = fs::canonicalize(surroundings::revolve_bin()).unwrap();
        std::os::unix::fs::symlink(revolve, directory.path().join("revolve")).unwrap();
        std::os::unix::fs::symlink(EXAMPLES, directory.path().join("examples")).unwrap();
        Self { application: None, postgres: Postgres::start().await, dev: Dev::start(&[]).await, directory }
    }

    async fn follow(&mut self, tutorial: &str) {
        for ConsoleCommand { machine, command, code, output: expected } in page(tutorial) {
            if !machine.is_empty() {
                let child =
                    Child::spawn(&machine, self.directory.path(), self.shell(&format!("exec {command}")));
                eventually(command, WITHIN, async || child.stdout() == expected).await;
                let client = self
                    .postgres
                    .client(self.postgres.superuser(), self.postgres.password(), "shop")
                    .await
                    .unwrap();
                eventually("an order", WITHIN, async || {
                    !client.query("TABLE orders", &[]).await.unwrap().is_empty()
                })
                .await;
                self.application = Some(child);
                continue;
            }
            let (actual_code, output) = self.run(&command).await;
            assert_eq!(actual_code, Some(code), "`{command}`\n{output}");
            if !expected.is_empty() {
                let comparison =
                    snapbox::Assert::new().try_eq(Some(&command), output.into_data(), expected.into_data());
                comparison.unwrap_or_else(|difference| panic!("`{command}`\n{difference}"));
            }
        }
    }

    /// Runs a command, on a terminal if it asks questions.
    async fn run(&self, command: &str) -> (Option<i32>, String) {
        let answers = if command.starts_with("revolve adopt") {
            vec![
                ("password of `app`: ", "old-password"),
                ("[postgres]: ", ""),
                ("yourself): ", self.postgres.password()),
                ("owns this login [reader]: ", "team-shop"),
                ("[y/N] ", "y"),
            ]
        } else if command == "revolve leak check" {
            vec![("press Enter: ", "old-password")]
        } else if command.contains("revolve leak revoke") {
            vec![("revoking the leaked values: ", "revoke")]
        } else {
            let output = self.shell(&format!("exec 2>&1; {command}")).output().unwrap();
            return (output.status.code(), String::from_utf8(output.stdout).unwrap());
        };
        let mut terminal = Terminal::open(self, command);
        for (question, answer) in answers {
            terminal.answer(question, answer).await;
        }
        terminal.finish().await
    }

    fn shell(&self, command: &str) -> Command {
        let port = self.postgres.port().to_string();
        let mut shell = Command::new("sh");
        shell.args(["-c", &command.replace("5432", &port)]).current_dir(self.directory.path());
        shell.env("PATH", format!("{}:{}", self.directory.path().display(), std::env::var("PATH").unwrap()));
        shell.envs(["REVOLVE_ADDR", "REVOLVE_TOKEN_FILE"].map(|name| (name, self.dev.variable(name))));
        shell.envs([
            ("PGHOST", self.postgres.host()),
            ("PGPORT", &port),
            ("PGUSER", self.postgres.superuser()),
        ]);
        shell.envs([("PGPASSWORD", self.postgres.password()), ("PGDATABASE", "postgres")]);
        shell.envs([("USER", "reader"), ("TERM", "dumb"), ("SHELL", "/bin/sh")]);
        shell
    }
}

/// A command that runs on a pseudo-terminal, which `script` provides.
struct Terminal {
    process: tokio::process::Child,
    keyboard: std::io::PipeWriter,
    directory: std::path::PathBuf,
}

impl Terminal {
    fn open(reader: &Reader, command: &str) -> Self {
        let directory = reader.directory.path().to_owned();
        fs::write(directory.join("screen"), "").unwrap();
        let quoted = provider_sdk::shell::shell_quote(&format!("tty > tty; exec {command}"));
        let mut shell = reader.shell(&format!("exec script -qec {quoted} /dev/null > screen"));
        let (input, keyboard) = std::io::pipe().unwrap();
        shell.stdin(Stdio::from(input));
        Self {
            process: tokio::process::Command::from(shell).kill_on_drop(true).spawn().unwrap(),
            keyboard,
            directory,
        }
    }

    fn screen(&self) -> String {
        fs::read_to_string(self.directory.join("screen")).unwrap().replace('\r', "")
    }

    async fn answer(&mut self, question: &str, answer: &str) {
        eventually(question.to_owned(), WITHIN, async || {
            let screen = self.screen();
            // A password is typed only once the terminal has stopped echoing.
            let is_password = screen.lines().last().is_some_and(|line| line.contains("assword of"));
            if screen.ends_with(question) && !(is_password && self.echoes()) { Ok(()) } else { Err(screen) }
        })
        .await;
        writeln!(self.keyboard, "{answer}").unwrap();
    }

    fn echoes(&self) -> bool {
        let device = fs::read_to_string(self.directory.join("tty")).unwrap();
        let settings = Command::new("stty").args(["-a", "-F", device.trim()]).output().unwrap().stdout;
        String::from_utf8(settings).unwrap().split_whitespace().any(|setting| setting == "echo")
    }

    async fn finish(mut self) -> (Option<i32>, String) {
        let status = tokio::time::timeout(WITHIN, self.process.wait()).await;
        let status =
            status.unwrap_or_else(|_| panic!("the command did not exit:\n{}", self.screen())).unwrap();
        (status.code(), self.screen().lines().flat_map(|line| [line.trim_end(), "\n"]).collect())
    }
}
