//! Two people sign in to the dashboard through Keycloak. Each sees and changes only their own team.

use std::fs;

use harness::{
    Cluster, Setup, eventually,
    stage::{LOOPBACK, WITHIN},
};
use serde_json::json;

use super::{process::start_keycloak, sign_in_as_admin};
use crate::recipe_servers::server::Curl;

const TEAMS: [&str; 2] = ["shop", "billing"];
const SIGN_IN: &str = "apiVersion: revolve/v1
kind: SignIn
metadata: {name: corp}
spec:
  issuer: KEYCLOAK/realms/corp
  clientId: revolve
  roles: {shop: operator, billing: operator}
  limits: [{group: shop, owners: [team-shop]}, {group: billing, owners: [team-billing]}]
---
apiVersion: revolve/v1
kind: Target
metadata: {name: keys}
spec: {provider: signing-key}
";
const TEAM_RESOURCES: &str = "---
apiVersion: revolve/v1
kind: Identity
metadata: {name: TEAM-api}
spec: {owner: team-TEAM, purpose: serves, workload: TEAM-api, environment: production}
---
apiVersion: revolve/v1
kind: Credential
metadata: {name: TEAM-key}
spec: {identity: TEAM-api, target: keys, strategy: overlapping, usernames: [TEAM]}
---
apiVersion: revolve/v1
kind: Schedule
metadata: {name: TEAM-key}
spec: {credential: TEAM-key, timing: {every: 30d}}
";

#[tokio::test]
async fn people_of_two_groups_see_and_change_only_their_own_team() {
    let setup = Setup { configuration: LOOPBACK.to_owned(), ..Setup::default() };
    let ((_process, keycloak), cluster) = tokio::join!(start_keycloak(), Cluster::start_with(setup));
    let dashboard = format!("http://{}", cluster.client_address(1));
    create_realm(&keycloak, &dashboard);
    let (file, mut yaml) = (cluster.folder().join("teams.yaml"), SIGN_IN.replace("KEYCLOAK", &keycloak.url));
    yaml.extend(TEAMS.map(|team| TEAM_RESOURCES.replace("TEAM", team)));
    fs::write(&file, yaml).unwrap();
    eventually("the resources to be applied", WITHIN, async || {
        let output = cluster.cli(["apply", "-f", file.to_str().unwrap()]);
        if output.status.success() { Ok(()) } else { Err(output) }
    })
    .await;

    for [team, other] in [TEAMS, [TEAMS[1], TEAMS[0]]] {
        let jar = cluster.folder().join(format!("{team}.cookies")).display().to_string();
        let mut browser =
            keycloak.with("--cookie", &jar).with("--cookie-jar", &jar).with("--max-redirs", "5");
        browser.url.clear();
        let form =
            browser.with("--location", "--silent").request("GET", &format!("{dashboard}/ui/sign-in/corp")).1;
        let action =
            form.split_once(" action=\"").expect(&form).1.split('"').next().unwrap().replace("&amp;", "&");
        let submitted =
            browser.with("--data", &format!("username={team}&password=secret")).with("--dump-header", "-");
        let response = submitted.request("POST", &action).1;
        let callback = response.lines().find_map(|line| line.strip_prefix("Location: ")).expect(&response);
        browser.request("GET", callback.trim());

        for page in ["credentials", "identities", "schedules"] {
            let (status, text) = browser.request("GET", &format!("{dashboard}/ui/{page}"));
            assert_eq!(status, 200, "{text}");
            assert!(
                text.contains(&format!("/ui/{page}/{team}-")) && !text.contains(&format!("{other}-")),
                "{text}"
            );
        }
        let pause = |team: &str| {
            let form = browser.with("--header", "sec-fetch-site: same-origin");
            form.with("--data", &format!("name={team}-key&text=release"))
                .request("POST", &format!("{dashboard}/ui/do/pause"))
        };
        let is_paused = |team: &str| {
            let shown = cluster.cli(["schedule", "get", &format!("{team}-key"), "-o", "json"]).stdout;
            String::from_utf8(shown).unwrap().contains("release")
        };
        let was_paused = is_paused(other);
        let (status, text) = pause(other);
        assert!(status == 403 && text.contains(&format!("only for owners team-{team}")), "{status} {text}");
        assert_eq!(is_paused(other), was_paused);
        pause(team);
        assert!(is_paused(team));
    }
}

/// Each team has a group, and a user of the same name.
fn create_realm(keycloak: &Curl, dashboard: &str) {
    let users = TEAMS.map(|team| {
        json!({
            "username": team, "firstName": team, "lastName": "team", "email": format!("{team}@example.com"),
            "emailVerified": true, "enabled": true, "groups": [team],
            "credentials": [{ "type": "password", "value": "secret" }],
        })
    });
    let mapper = json!({
        "name": "groups", "protocol": "openid-connect", "protocolMapper": "oidc-group-membership-mapper",
        "config": { "claim.name": "groups", "full.path": "false", "id.token.claim": "true" },
    });
    let client = json!({
        "clientId": "revolve", "publicClient": true, "redirectUris": [format!("{dashboard}/ui/sign-in")],
        "protocolMappers": [mapper],
    });
    let groups = TEAMS.map(|team| json!({ "name": team }));
    let realm =
        json!({ "realm": "corp", "enabled": true, "groups": groups, "users": users, "clients": [client] });
    sign_in_as_admin(keycloak).send("POST", "/admin/realms", realm);
}
