//! Every AWS client in a second account, through roles that have exactly the policies of the guide.

use std::{collections::BTreeSet, fs, time::Duration};

use harness::{Child, Moto, Postgres, eventually, stage::SingleNode, surroundings};
use serde_json::{Value, json};

const GUIDES: &str = concat!(env!("CARGO_MANIFEST_DIR"), "/../docs/guides");
const READER: &str = concat!(env!("CARGO_MANIFEST_DIR"), "/e2e/aws/reader.py");
const DELAYS: &str = "--param propagation_delay=8s --param last_use_delay=4s";
const ROTATION_TIMEOUT: Duration = Duration::from_secs(120);

struct Accounts {
    _server: Child,
    node: SingleNode,
    moto: Moto,
    setup: Value,
}

fn role_arn(policy: &str) -> String {
    format!("arn:aws:iam::222222222222:role/revolve-{policy}")
}

fn role_params(policy: &str) -> String {
    format!("region: us-east-1, role_arn: '{}', external_id: shop-7f3a", role_arn(policy))
}

/// The variables that make a process this user of the emulator.
fn variables(moto: &Moto, setup: &Value, user: &str) -> String {
    let common = moto.environment().into_iter().map(|(name, value)| format!("{name}={value} "));
    format!(
        "{}AWS_ACCESS_KEY_ID={} AWS_SECRET_ACCESS_KEY={}",
        common.collect::<String>(),
        setup[user][0],
        setup[user][1]
    )
}

impl Accounts {
    /// The node runs in the first account, and has its archive in the second.
    async fn start() -> Self {
        let (moto, node) = (Moto::start_strict(GUIDES).await, SingleNode::init());
        let setup = serde_json::from_slice(&fs::read(moto.folder().join("setup.json")).unwrap()).unwrap();
        node.run(&format!(
            "printf '[history]\\narchive = \"s3://archive/revolve\"\\nbackup_days = 1\\ns3_role_arn = \"{}\"\\n\
             s3_external_id = \"shop-7f3a\"\\n' >>node-1.toml",
            role_arn("Archive")
        ));
        Self { _server: node.start(&variables(&moto, &setup, "node")).await, node, moto, setup }
    }

    fn as_user(&self, user: &str, line: &str) -> String {
        format!("env {} {line}", variables(&self.moto, &self.setup, user))
    }

    fn reader(name: &str) -> String {
        format!("{} {READER} {name}", surroundings::moto_python().display())
    }

    async fn rotate(&self, name: &str) {
        let id = self.node.run(&format!("revolve rotate {name} -o json 2>rotate.log | jq -r .id"));
        self.await_settled(id.trim()).await;
    }

    async fn await_settled(&self, rotation: &str) {
        let script = format!(
            "revolve rotation get {rotation} -o json >state; cat state; jq -e '.stage == \"settled\"' state"
        );
        eventually("the rotation to settle", ROTATION_TIMEOUT, async || self.node.try_run(&script)).await;
    }

    /// Asserts that no call was denied, and that the policies allow nothing that was not used, apart from `unused`.
    fn assert_policies_fit(&self, policies: &[&str], unused: &[&str]) {
        let calls = fs::read_to_string(self.moto.folder().join("calls")).unwrap();
        assert_eq!(
            BTreeSet::from_iter(calls.lines().filter(|call| !call.starts_with("allowed"))),
            BTreeSet::new()
        );
        for policy in policies {
            let statements = self.setup["policies"][policy].as_array().unwrap().iter();
            let actions = statements.flat_map(|it| {
                it["Action"].as_array().cloned().unwrap_or_else(|| vec![it["Action"].clone()])
            });
            for action in actions.map(|action| action.as_str().unwrap().to_owned()) {
                let is_used = calls.contains(&format!("allowed {policy} {action} "));
                assert!(is_used || unused.contains(&action.as_str()), "`{action}` is not needed");
            }
        }
    }

    /// Returns the key ids with which a reader has called.
    fn assert_no_call_failed(&self, reader: &str) -> BTreeSet<String> {
        let calls = fs::read_to_string(self.node.path(&format!("{reader}.calls"))).unwrap();
        calls
            .lines()
            .map(|call| call.strip_prefix("ok ").unwrap_or_else(|| panic!("{call}")).to_owned())
            .collect()
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn an_access_key_is_adopted_rotated_twice_and_given_back_without_a_failed_call() {
    let accounts = Accounts::start().await;
    let (node, key) = (&accounts.node, &accounts.setup["deploy"]);
    let [id, secret] = [0, 1].map(|index| key[index].as_str().unwrap());
    node.run(&format!(
        "printf '\\357\\273\\277Access key ID,Secret access key\\r\\n{id},{secret}\\r\\n' >deploy.csv"
    ));
    let adopt = format!(
        "revolve adopt aws-iam --account deploy --param region=us-east-1 --param role_arn={} {DELAYS} --owner team \
         --password-file deploy.csv --param external_id=shop-7f3a",
        role_arn("Keys")
    );
    let command =
        node.run(&format!("{adopt} -o json >adopted 2>log || {{ cat log; false; }}; jq -r .command adopted"));
    node.run("sed -i '/kind: Schedule/,/^---/s/^spec:/spec:\\n  policy: {overlapQuiet: 1s, ackWithin: 5s}/' deploy.yaml; revolve apply -f deploy.yaml");
    node.assert_refused(
        "revolve exec --credential deploy --env AWS_SECRET_ACCESS_KEY=secret_access_key -- true",
        "AWS_ACCESS_KEY_ID=username",
    );
    // A copy of the application that Revolve does not know still uses the first key.
    let unknown = node.spawn("unknown", &accounts.as_user("deploy", &Accounts::reader("key")));
    let command = command
        .trim()
        .replace("-- YOUR-APPLICATION", &format!("--check true -- {}", Accounts::reader("key")));
    let mut application = node.spawn("application", &accounts.as_user("tester", &command));
    node.run_until_success("test -s key.calls").await;

    node.run("revolve schedule trigger deploy");
    node.run_until_success("revolve rotation get deploy | grep -q 's3 in us-east-1, last at'").await;
    drop(unknown);
    accounts.await_settled("rot-1").await;
    accounts.rotate("deploy").await;
    application.stop_blocking(nix::sys::signal::Signal::SIGTERM, ROTATION_TIMEOUT);
    let used = accounts.assert_no_call_failed("key");
    assert_eq!(used.len(), 3, "{used:?}");

    node.run("revolve unadopt deploy --yes; rm key.calls; [ -z \"$(revolve target list -o name)\" ]");
    let with_own_key =
        accounts.as_user("tester", &format!("$(cat deploy.password) {}", Accounts::reader("key")));
    let _application = node.spawn("returned", &with_own_key);
    node.run_until_success("test -s key.calls").await;
    assert!(accounts.assert_no_call_failed("key").is_subset(&used));
    // Deleting from the archive takes a day.
    accounts.assert_policies_fit(&["Assume", "Keys", "Archive"], &["s3:DeleteObject"]);
}

#[tokio::test(flavor = "multi_thread")]
async fn a_replicated_secret_is_adopted_rotated_twice_and_given_back_without_a_failed_login() {
    let (accounts, postgres) = tokio::join!(Accounts::start(), Postgres::start());
    let node = &accounts.node;
    let users = "CREATE ROLE revolve LOGIN CREATEROLE PASSWORD 'administrator' IN ROLE pg_signal_backend, pg_read_all_stats; \
        CREATE ROLE shop LOGIN PASSWORD 'the-first-password' ADMIN revolve";
    postgres.admin().await.batch_execute(users).await.unwrap();
    let secret = json!({ "host": "127.0.0.1", "port": postgres.port(), "username": "shop", "password": "the-first-password" });
    node.run(&accounts.as_user("tester", &format!("SECRET='{secret}' {}", Accounts::reader("setup"))));
    let params =
        format!("host: 127.0.0.1, port: {}, admin_user: revolve, manage_second_user: true", postgres.port());
    let target = format!("provider: postgres, params: {{{params}}}, adminPassword: {{env: SECRET}}");
    node.run(&format!("SECRET=administrator {}", SingleNode::apply("Target", "pg", &target)));
    node.run(&SingleNode::apply(
        "Store",
        "other",
        &format!("kind: aws-secrets-manager, params: {{{}}}", role_params("Secrets")),
    ));
    node.run(
        "revolve adopt --from-store other --prefix prod/ --secret prod/shop --owner team --overlap 1s --yes",
    );
    let _reader = node.spawn("reader", &accounts.as_user("tester", &Accounts::reader("secret")));
    node.run_until_success("test -s login").await;

    let log_in = async || {
        let login = fs::read_to_string(node.path("login")).unwrap();
        let (user, password) = login.split_once(' ').unwrap();
        postgres
            .try_login(user, password)
            .await
            .unwrap_or_else(|error| panic!("`{user}` is refused: {error:?}"));
    };
    let traffic = async {
        loop {
            log_in().await;
            tokio::time::sleep(Duration::from_millis(200)).await;
        }
    };
    let rotations = async {
        node.run("revolve schedule trigger prod-shop");
        accounts.await_settled("rot-1").await;
        let failure = accounts.moto.folder().join("replica-fails");
        fs::write(&failure, "").unwrap();
        node.run("revolve schedule trigger prod-shop");
        node.run_until_success(
            "revolve rotation get rot-2 | grep -q 'replica in `eu-west-1` is not in sync'",
        )
        .await;
        node.assert_refused("revolve credential check prod-shop", "replica in `eu-west-1` is not in sync");
        log_in().await;
        fs::remove_file(failure).unwrap();
        accounts.await_settled("rot-2").await;
    };
    tokio::select! { () = traffic => {}, () = rotations => {} }
    node.run("revolve unadopt prod-shop --yes || [ $? = 2 ]; [ -z \"$(revolve credential list -o name)\" ]");
    log_in().await;
    accounts.assert_no_call_failed("secret");
    accounts.assert_policies_fit(&["Secrets"], &["secretsmanager:CreateSecret"]);
}

#[tokio::test(flavor = "multi_thread")]
async fn the_other_clients_assume_their_roles_and_only_an_admin_chooses_one() {
    let accounts = Accounts::start().await;
    let (node, key, url) = (&accounts.node, &accounts.setup["node"], accounts.moto.endpoint());
    let wrap = format!(
        "--wrap aws-kms --wrap-param key_id={} --wrap-param region=us-east-1 --wrap-param role_arn={} --wrap-param external_id=shop-7f3a",
        accounts.setup["kms_key"],
        role_arn("RootKey")
    );
    node.run(&accounts.as_user("node", &format!("revolve key generate root --to new.key {wrap}")));
    node.run(&accounts.as_user("node", "revolve key check root --from new.key"));

    let with_key = |kind, name, spec: &str| {
        let spec =
            format!("{spec}, access: {{access_key_id: {{env: ID}}, secret_access_key: {{env: SECRET}}}}");
        format!("ID={} SECRET={} {}", key[0], key[1], SingleNode::apply(kind, name, &spec))
    };
    let resources = [
        (
            "Store",
            "parameters",
            format!("kind: aws-parameter-store, params: {{{}, url: '{url}'}}", role_params("Parameters")),
        ),
        (
            "Store",
            "secrets",
            format!(
                "kind: aws-secrets-manager, params: {{{}, endpoint_url: '{url}'}}",
                role_params("Secrets")
            ),
        ),
        (
            "Target",
            "console",
            format!(
                "provider: aws-iam, params: {{{}, endpoint_url: '{url}'}}, breakGlassRoles: [database-admins]",
                role_params("BreakGlass")
            ),
        ),
    ];
    node.run("revolve token issue ops --role operator --out ops.token; revolve token issue bob --role approver --principal bob --out bob.token");
    for (kind, name, spec) in &resources {
        node.assert_refused(
            &format!("REVOLVE_TOKEN_FILE=ops.token {}", with_key(kind, name, spec)),
            "would assume the role",
        );
        node.run(&with_key(kind, name, spec));
    }
    declare_key_with_stores(&accounts);
    for _ in 0..2 {
        accounts.rotate("app").await;
    }
    node.run(
        "revolve breakglass request --target console --role database-admins --ttl 5m --ticket INC-1 --reason test
         revolve --token-file bob.token breakglass approve bg-1; revolve breakglass reveal bg-1; revolve breakglass end bg-1 --reason done --yes",
    );
    node.run_until_success("revolve breakglass get bg-1 >state; cat state; grep -q awaiting-review state")
        .await;
    accounts.assert_policies_fit(&["RootKey", "Parameters", "Secrets"], &["secretsmanager:ListSecrets"]);

    let wrong = format!("revolve key generate root --to other.key {}", wrap.replace("shop-7f3a", "wrong"));
    node.assert_refused(&accounts.as_user("node", &wrong), "check the role's trust policy and external id");
}

/// Declares the credential `app`: an access key that is written to the stores `parameters` and `secrets`.
fn declare_key_with_stores(accounts: &Accounts) {
    let node = &accounts.node;
    let delays = "propagation_delay: 8s, last_use_delay: 1s";
    node.run(&SingleNode::apply(
        "Target",
        "app",
        &format!("provider: aws-iam, params: {{{}, {delays}}}", role_params("Keys")),
    ));
    node.run(&SingleNode::apply(
        "Identity",
        "app",
        "owner: team, purpose: test, workload: app, environment: test",
    ));
    let declare_credential = |keys: &str| {
        let stores = format!(
            "stores: [{{store: parameters, path: /prod/app}}, {{store: secrets, path: prod/app, keys: {keys}}}]"
        );
        let spec = format!(
            "identity: app, target: app, strategy: overlapping, usernames: [deploy], adoptPassword: {{env: SECRET}}, {stores}"
        );
        format!("SECRET={} {}", accounts.setup["deploy"][1], SingleNode::apply("Credential", "app", &spec))
    };
    node.run(&declare_credential(
        "{AWS_ACCESS_KEY_ID: '{{username}}', AWS_SECRET_ACCESS_KEY: '{{secret_access_key}}'}",
    ));
    node.run(&SingleNode::apply(
        "Schedule",
        "app",
        "credential: app, timing: {every: 30d}, policy: {overlapMax: 1s}",
    ));
}
