//! The continuous backup at MinIO.

mod suite_stores {
    use harness::stage::SingleNode;

    use super::super::{
        super::minio::{Minio, SECRET_KEY},
        RESTORE, UP_TO_DATE,
    };

    const ENVIRONMENT: &str = "AWS_SHARED_CREDENTIALS_FILE=keys AWS_EC2_METADATA_DISABLED=true";

    fn write_key(node: &SingleNode, secret: &str) {
        node.run(&format!(
            "printf '[default]\\naws_access_key_id = revolve\\naws_secret_access_key = {secret}\\n' >keys"
        ));
    }

    #[tokio::test(flavor = "multi_thread")]
    async fn a_key_changes_without_a_restart_and_a_confirmation_waits_for_the_original_to_fall_silent() {
        let (mut minio, node) = (Minio::new(), SingleNode::init());
        minio.start().await;
        let section = minio.cluster_setup("[history]\nbackup_days = 1\n").configuration;
        node.run(&format!("cat >>node-1.toml <<'END'\n{section}END"));
        write_key(&node, "a-former-key");
        let mut server = node.start(ENVIRONMENT).await;
        node.run_until_success("revolve finding list --kind backup-failing | grep -q signature").await;
        write_key(&node, SECRET_KEY);
        node.run_until_success(UP_TO_DATE).await;

        server.kill();
        node.run(&format!(
            "mv \"$(sed -n 's/^data = \"\\(.*\\)\"/\\1/p' node-1.toml)\" lost; env {ENVIRONMENT} {RESTORE}"
        ));
        let mut server = node.start(ENVIRONMENT).await;
        assert!(
            node.run("revolve cluster snapshot confirm --reason checked --yes")
                .contains("may still be running")
        );
        node.run_until_success(UP_TO_DATE).await;

        server.kill();
        node.run(
            "data=$(sed -n 's/^data = \"\\(.*\\)\"/\\1/p' node-1.toml); mv $data restored; mv lost $data",
        );
        let start = format!("env {ENVIRONMENT} timeout 60 revolve server --config node-1.toml");
        node.assert_refused(&start, "a restored cluster has replaced this one");
    }
}
