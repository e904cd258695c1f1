//! People are told of what needs them, whoever leads, and whichever server is away.

use std::{fs, os::unix::fs::PermissionsExt as _, path::Path};

use client::v1;
use harness::{Cluster, Hook, MailServer, Setup, eventually, port};
use secrecy::{ExposeSecret as _, SecretString};
use serde_json::Value;

use harness::stage::WITHIN;

#[tokio::test]
async fn an_approver_gets_a_mail_with_the_next_command_although_the_leader_is_killed_before_it_is_sent() {
    let mut cluster = Cluster::start().await;
    let (folder, slack) = (tempfile::tempdir().unwrap(), Hook::start().await);
    // Nobody takes mail there yet.
    let mail_port = port::free();
    declare(&cluster, folder.path(), mail_port, &slack);
    let alice = cluster.client(cluster.token("alice", "alice", "operator").await);
    let asked = v1::RequestGrantRequest {
        target: "orders".into(),
        role: "reader".into(),
        duration_ms: 60_000,
        ticket: "INC-4711".into(),
        reason: "orders are stuck\r\nBcc: eve@example.com <!channel>".replace('\r', ""),
    };
    let grant = alice.request_grant(asked).await.unwrap().id;

    eventually("Slack to be told", WITHIN, async || slack.posted().len() == 1).await;
    let posted = slack.posted()[0].to_string();
    assert!(posted.contains("orders are stuck Bcc: eve@example.com &lt;!channel&gt;"), "{posted}");
    eventually("the status to say that mail does not arrive", WITHIN, async || {
        let status = text(&cluster, &["status"]);
        if status.contains("notification `mail` fails to deliver its messages: ") {
            Ok(())
        } else {
            Err(status)
        }
    })
    .await;

    let leader = cluster.leader().await;
    cluster.kill_node(leader);
    let mail = MailServer::start(mail_port).await;
    eventually("the approver to get a mail", WITHIN, async || !mail.messages().is_empty()).await;
    let message = mail.messages().remove(0);
    assert_eq!(message["to"], serde_json::json!(["bob@example.com"]));
    assert_eq!(message["headers"]["bcc"], Value::Null, "{message}");
    let body = message["text"].as_str().unwrap();
    let next =
        body.lines().find_map(|line| line.trim().strip_prefix("next")?.trim().strip_prefix("revolve "));
    let next = next.unwrap_or_else(|| panic!("a next command: {body}"));
    assert_eq!(next, format!("breakglass approve {grant}"));

    let token: SecretString = cluster.token("bob", "bob", "approver").await;
    let token_file = private(folder.path(), "bob.token", token.expose_secret());
    let approved = cluster.cli_as(&token_file, next.split(' '));
    assert!(approved.status.success(), "{}", String::from_utf8_lossy(&approved.stderr));
    eventually("what is over to be forgotten", WITHIN, async || {
        let all: Value =
            serde_json::from_str(&text(&cluster, &["notification", "list", "-o", "json"])).unwrap();
        let holding = |row: &Value| row["status"]["holding"] == 0 && row["status"]["failure"].is_null();
        if all.as_array().unwrap().iter().all(holding) { Ok(()) } else { Err(all.to_string()) }
    })
    .await;
    assert_eq!((slack.posted().len(), mail.messages().len()), (1, 1), "each was told once");

    let tested = text(&cluster, &["notification", "test", "mail"]);
    assert_eq!(tested, "delivered, the server answered: 250 kept\n");
}

#[tokio::test]
async fn of_many_findings_a_chat_shows_the_first_and_links_to_the_others() {
    let cluster = Cluster::start_with(Setup { nodes: 1, ..Setup::default() }).await;
    let (folder, slack) = (tempfile::tempdir().unwrap(), Hook::start().await);
    private(folder.path(), "slack.url", &slack.url());
    let apply = async |declared: &str| {
        let file = private(folder.path(), "one.yaml", &format!("apiVersion: revolve/v1\n{declared}"));
        eventually("the declaration", WITHIN, async || {
            let output = cluster.cli(["apply", "-f", file.to_str().unwrap()]);
            if output.status.success() { Ok(()) } else { Err(String::from_utf8(output.stderr)) }
        })
        .await;
    };
    apply(&format!(
        "kind: Target\nmetadata: {{name: orders}}\nspec: {{provider: postgres, breakGlassRoles: [reader], \
         params: {{host: 127.0.0.1, port: {}, admin_user: revolve}}}}",
        port::free()
    ))
    .await;
    let admin = cluster.admin();
    for number in 0..30 {
        let (target, role, reason) = ("orders".into(), "reader".into(), "stuck".into());
        let ticket = format!("INC-{number}");
        let asked = v1::RequestGrantRequest { target, role, duration_ms: 60_000, ticket, reason };
        admin.request_grant(asked).await.unwrap();
    }
    apply(
        "kind: Notification\nmetadata: {name: chat}\nspec: {owner: ops, events: [grant-waiting], kind: slack, \
         access: {url: {file: slack.url}}}",
    )
    .await;
    let posted = eventually("Slack to be told", WITHIN, async || slack.posted().pop()).await;
    let last = posted["blocks"].as_array().unwrap().last().unwrap();
    let link = format!("<http://{}/ui/findings|and 10 others: revolve status>", cluster.client_address(1));
    assert_eq!(last["text"]["text"], link);
}

fn declare(cluster: &Cluster, folder: &Path, mail_port: u16, slack: &Hook) {
    private(folder, "slack.url", &slack.url());
    let (closed, file) = (port::free(), folder.join("all.yaml"));
    let yaml = format!(
        "apiVersion: revolve/v1\nkind: Target\nmetadata: {{name: orders}}\nspec:\n  provider: postgres\n  \
         params: {{host: 127.0.0.1, port: {closed}, admin_user: revolve}}\n  breakGlassRoles: [reader]\n---\n\
         apiVersion: revolve/v1\nkind: Notification\nmetadata: {{name: mail}}\nspec:\n  owner: ops\n  \
         events: [grant-waiting]\n  kind: smtp\n  params: {{host: 127.0.0.1, port: {mail_port}, \
         from: revolve@example.com, to: bob@example.com}}\n---\n\
         apiVersion: revolve/v1\nkind: Notification\nmetadata: {{name: chat}}\nspec:\n  owner: ops\n  \
         events: [grant-waiting]\n  kind: slack\n  access: {{url: {{file: slack.url}}}}\n"
    );
    fs::write(&file, yaml).unwrap();
    text(cluster, &["apply", "-f", file.to_str().unwrap()]);
}

/// A file that its owner alone may read.
fn private(folder: &Path, name: &str, content: &str) -> std::path::PathBuf {
    let path = folder.join(name);
    fs::write(&path, content).unwrap();
    fs::set_permissions(&path, fs::Permissions::from_mode(0o600)).unwrap();
    path
}

/// What a command prints, whether it ends with 0 or with 2 because something needs attention.
fn text(cluster: &Cluster, arguments: &[&str]) -> String {
    let output = cluster.cli(arguments.iter().copied());
    let errors = String::from_utf8_lossy(&output.stderr);
    assert!(matches!(output.status.code(), Some(0 | 2)), "{arguments:?}: {errors}");
    String::from_utf8(output.stdout).unwrap()
}
