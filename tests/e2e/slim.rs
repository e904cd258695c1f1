//! The slim build does what the README shows, says how to get what it leaves out, has no switches for tests, and keeps
//! away from the data of a cluster that uses more.

use std::{fs, process::Command};

use harness::{
    Child, Cluster, Postgres, Setup,
    cluster::revolve_at,
    dev::Dev,
    eventually,
    stage::{SingleNode, WITHIN, demo::DemoStage, no_overlap, schedule},
    surroundings::slim_revolve_bin,
};

const ADVICE: &str = "cargo install --locked --path crates/cli";
const KAFKA: &str = "provider: kafka, params: {host: 127.0.0.1, port: 9, admin_user: revolve}, adminPassword: {env: ADMIN_PASSWORD}";

#[tokio::test]
async fn the_three_commands_of_the_readme_work_after_pasting_the_export_line() {
    let (dev, postgres) =
        tokio::join!(async { Dev::start_binary(&slim_revolve_bin(), &[]).await }, Postgres::start());
    let admin = postgres.admin().await;
    admin.batch_execute("CREATE ROLE app LOGIN PASSWORD 'old-password'").await.unwrap();
    admin.batch_execute("CREATE DATABASE shop OWNER app").await.unwrap();
    let (directory, printed) = (tempfile::tempdir().unwrap(), dev.output());
    let export = printed.lines().find(|line| line.starts_with("  export ")).unwrap();
    let shell = |script: &str| {
        let mut shell = Command::new("sh");
        shell.args(["-ec", &format!("umask 077; {export}; {script}")]).current_dir(directory.path());
        shell.env("XDG_CONFIG_HOME", directory.path());
        shell
    };
    let run = |script: &str| {
        let output = shell(script).output().unwrap();
        assert!(output.status.success(), "{script}: {output:?}");
        String::from_utf8(output.stdout).unwrap()
    };

    run(&format!("echo old-password > app.password; echo '{}' > superuser.password", postgres.password()));
    let answers =
        "--owner team --password-file app.password --superuser-password-file superuser.password --yes";
    run(&format!("revolve adopt postgres://app@{}/shop {answers}", postgres.address()));
    let exec =
        "exec revolve exec --token-file shop.token --credential shop --consumer shop --env DATABASE_URL=url";
    let application = shell(&format!("{exec} --check true -- sh -c 'echo $DATABASE_URL; exec sleep 600'"));
    let mut application = Child::spawn("application", directory.path(), application);
    eventually("the application to start", WITHIN, async || !application.stdout().is_empty()).await;
    let rotated = run("revolve rotate shop");
    assert!(rotated.starts_with("`shop` now uses version 2, and the target refuses version 1."), "{rotated}");

    assert!(postgres.try_login("app", "old-password").await.is_err());
    let url = application.stdout().lines().last().unwrap().to_owned();
    tokio_postgres::connect(&url, tokio_postgres::NoTls).await.map(drop).unwrap();
    application.stop(WITHIN).await;
}

#[tokio::test]
async fn no_variable_turns_on_a_crash_point_or_a_planted_bug() {
    let mut stage = DemoStage::with_credential(Setup::default()).await;
    stage.apply(vec![schedule(no_overlap()).into()]).await;
    stage.cluster.stop_node(1, WITHIN).await;
    let directory = stage.cluster.folder().to_owned();
    fs::write(directory.join("crash"), "install.after").unwrap();
    fs::write(directory.join("pause"), "verify").unwrap();
    let mut command = revolve_at(&slim_revolve_bin(), ["server", "--config", "node-1.toml"]);
    command.current_dir(&directory).envs([
        ("REVOLVE_CRASH_AT", "install.before"),
        ("REVOLVE_CRASH_FILE", "crash"),
        ("REVOLVE_PAUSE_FILE", "pause"),
        ("REVOLVE_MUTATION", "revision-skipped"),
    ]);
    let mut node = Child::spawn("slim", &directory, command);
    stage.cluster.ready(1).await;

    stage.rotate().await;
    assert_eq!(Vec::from_iter(stage.events().await.iter().map(|event| event.revision)), [1, 2, 3]);
    assert_eq!(node.exit_status(), None);
}

#[tokio::test]
async fn a_command_or_kind_that_is_left_out_says_how_to_get_it() {
    let node = SingleNode::init();
    let slim = slim_revolve_bin();
    let _process = node.spawn("node", &format!("'{}' server --config node-1.toml", slim.display()));
    node.run_until_success("revolve token list").await;
    for line in [
        "gate --config gate.yaml",
        "dev --gate",
        "operator crds",
        "target explain kafka",
        "store explain vault-kv",
    ] {
        node.assert_refused(&format!("'{}' {line}", slim.display()), ADVICE);
    }
    assert!(node.run(&format!("'{}' target kinds", slim.display())).contains(ADVICE));
    node.assert_refused(
        &format!("ADMIN_PASSWORD=secret {}", SingleNode::apply("Target", "events", KAFKA)),
        ADVICE,
    );
}

#[tokio::test]
async fn a_slim_node_stops_in_a_cluster_with_a_kind_that_it_lacks_and_loses_nothing() {
    let mut cluster = Cluster::start_three_nodes().await;
    let leader = cluster.leader().await;
    let id = cluster.ids().into_iter().find(|id| *id != leader).unwrap();
    cluster.stop_node(id, WITHIN).await;
    let directory = cluster.folder().to_owned();
    let start_slim = |name| {
        let mut command = revolve_at(&slim_revolve_bin(), ["server", "--config"]);
        command.arg(directory.join(format!("node-{id}.toml")));
        Child::spawn(name, &directory, command)
    };
    let assert_refuses = async |mut node: Child| {
        assert!(!node.wait(WITHIN).await.success());
        let log = node.stderr();
        assert!(
            log.contains("target `events` has the kind `kafka`") && log.contains(ADVICE),
            "{}",
            node.tail()
        );
    };

    let running = start_slim("running");
    cluster.ready(id).await;
    let file = directory.join("kafka.yaml");
    fs::write(
        &file,
        format!("{{apiVersion: revolve/v1, kind: Target, metadata: {{name: events}}, spec: {{{KAFKA}}}}}"),
    )
    .unwrap();
    let mut apply = cluster.command(["apply", "-f", file.to_str().unwrap()]);
    apply
        .env("ADMIN_PASSWORD", "secret")
        .env("REVOLVE_ADDR", format!("http://{}", cluster.client_address(leader)));
    let applied = apply.output().unwrap();
    assert!(applied.status.success(), "{applied:?}");
    assert_refuses(running).await;
    assert_refuses(start_slim("restarted")).await;

    cluster.start_node(id);
    cluster.ready(id).await;
    let mut read = cluster.command(["target", "get", "events"]);
    assert!(
        read.env("REVOLVE_ADDR", format!("http://{}", cluster.client_address(id)))
            .output()
            .unwrap()
            .status
            .success()
    );
    assert!(cluster.cli(["audit", "verify"]).status.success());
}
