//! The first steps on the Overview page work as written: they lead from an empty cluster to a rotated login on a real PostgreSQL.

use std::{
    io::{Read as _, Write as _},
    net::TcpStream,
    process::Command,
};

use harness::{Cluster, Postgres, surroundings};
use secrecy::ExposeSecret as _;

#[tokio::test(flavor = "multi_thread")]
async fn the_first_steps_lead_to_a_rotation_as_written() {
    let (postgres, cluster) = tokio::join!(Postgres::start(), Cluster::start());
    let dir = tempfile::Builder::new().prefix("revolve-reader-").tempdir().unwrap();
    let binary = std::fs::canonicalize(surroundings::revolve_bin()).unwrap();
    std::os::unix::fs::symlink(binary, dir.path().join("revolve")).unwrap();
    for step in ["kind: Target", "kind: Credential", "kind: Schedule", "schedule trigger"] {
        let script = code_blocks(&fetch_now_page(&cluster))
            .replace("port: 5432", &format!("port: {}", postgres.port()));
        assert!(script.contains(step), "{step}: {script}");
        let output = Command::new("sh")
            .args(["-ec", &script])
            .current_dir(dir.path())
            .env("PATH", format!("{}:{}", dir.path().display(), std::env::var("PATH").unwrap()))
            .env("REVOLVE_ADDR", format!("http://{}", cluster.client_address(1)))
            .env("REVOLVE_TOKEN_FILE", cluster.token_file())
            .env("PGHOST", postgres.host())
            .env("PGPORT", postgres.port().to_string())
            .env("PGUSER", postgres.superuser())
            .env("PGPASSWORD", postgres.password())
            .env("PGDATABASE", "postgres")
            .output()
            .unwrap();
        let (stdout, stderr) =
            (String::from_utf8_lossy(&output.stdout), String::from_utf8_lossy(&output.stderr));
        assert!(output.status.success(), "{script}\n{stdout}\n{stderr}");
    }
    let page = fetch_now_page(&cluster);
    assert!(page.contains(">1</b> completed in 24h") && !page.contains("Your first rotation"), "{page}");
}

fn fetch_now_page(cluster: &Cluster) -> String {
    let mut node = TcpStream::connect(cluster.client_address(1)).unwrap();
    let token = cluster.admin_token();
    let request =
        format!("GET /ui HTTP/1.0\r\nHost: localhost\r\nCookie: revolve={}\r\n\r\n", token.expose_secret());
    node.write_all(request.as_bytes()).unwrap();
    let mut response = String::new();
    node.read_to_string(&mut response).unwrap();
    response.split_once("\r\n\r\n").unwrap().1.to_owned()
}

/// Returns the text of a page's code blocks.
fn code_blocks(page: &str) -> String {
    let blocks = page.split("<pre><code>").skip(1).map(|rest| rest.split_once("</code>").unwrap().0);
    let text = blocks.collect::<Vec<_>>().join("\n");
    text.replace("&lt;", "<").replace("&gt;", ">").replace("&quot;", "\"").replace("&amp;", "&")
}
