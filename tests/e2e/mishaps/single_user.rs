//! One user at PostgreSQL, with a store at OpenBao. Each new password ends the previous one, so the applications cannot work
//! throughout, as they do in the table. They must get the next password while the store is still down.

use harness::{Openbao, Postgres, Proxy, stage::SingleNode};

use super::{
    api_key::{read_stored_password, start_store},
    database::{DatabaseLogin, ROLES, log_in},
    site::{Mishap, SecretKind, Site, declare, set_unreachable},
};

#[derive(Clone, Copy, Debug)]
enum Intervention {
    Abort,
    RevokeNewVersion,
}

// The proxy must keep working while the test waits for a command.
#[tokio::test(flavor = "multi_thread", worker_threads = 1)]
async fn a_store_goes_down_after_the_password_has_changed() {
    let mut site = Site::<SingleUserLogin>::start().await;
    for intervention in [None, Some(Intervention::Abort), Some(Intervention::RevokeNewVersion)] {
        eprintln!("=== a rotation, and then {intervention:?}");
        site.keep_copy_of_value();
        site.stop_judging();
        let id = site.trigger_and_stop_in("publish").await;
        site.begin(Mishap::PlaceDown).await;
        site.release("publish");
        wait_for_replacements(&mut site).await;
        if let Some(intervention) = intervention {
            site.keep_copy_of_value();
            site.stop_judging();
            let new = site.current_version().await;
            site.node.run(&match intervention {
                Intervention::Abort => format!("revolve rotation abort {id} --reason test --yes"),
                Intervention::RevokeNewVersion => format!(
                    "revolve revocation create version shop@{new} --reason-code key-compromise --reason leaked --yes"
                ),
            });
            wait_for_replacements(&mut site).await;
        }
        site.end(Mishap::PlaceDown).await;
        site.watch("the rotation to finish", async |site| site.is_idle().await).await;
        site.assert_replaced().await;
    }
}

async fn wait_for_replacements(site: &mut Site<SingleUserLogin>) {
    for application in 0..2 {
        site.wait_for_replacement(application).await;
    }
}

struct SingleUserLogin {
    server: Postgres,
    store: Openbao,
    store_proxy: Proxy,
}

impl SecretKind for SingleUserLogin {
    const FILES: &[(&str, &str, Option<&str>)] = DatabaseLogin::FILES;

    async fn start(node: &SingleNode) -> Self {
        let (server, (store, store_proxy)) = (Postgres::start().await, start_store(node).await);
        server.admin().await.batch_execute(ROLES).await.unwrap();
        node.run("printf admin-of-the-test >admin.password");
        let target = format!(
            "provider: postgres, adminPassword: {{file: admin.password}}, \
             params: {{host: 127.0.0.1, port: {}, admin_user: revolve}}",
            server.port()
        );
        let credential = "strategy: single-user, usernames: [app_a], stores: [{store: vault, path: shop}]";
        declare(node, "shop", &target, credential);
        Self { server, store, store_proxy }
    }

    fn use_value(&self, application: &str) -> String {
        log_in(&self.server, application)
    }

    /// A store that has another password than the applications counts too.
    fn use_copy(&self) -> String {
        let read = read_stored_password(&self.store);
        format!(
            r#"{} || test "user=app_a password=$({read})" != "$(cat web1.value)""#,
            self.use_value("copy")
        )
    }

    async fn set_mishap(&mut self, _: &SingleNode, mishap: Mishap, is_on: bool) -> String {
        assert_eq!(mishap, Mishap::PlaceDown);
        set_unreachable(&self.store_proxy, is_on)
    }
}
