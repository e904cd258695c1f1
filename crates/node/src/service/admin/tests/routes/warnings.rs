//! What `apply` says about applications that a change can leave behind.

use super::*;

async fn warnings(estate: &Estate, resource: v1::Resource) -> String {
    format!("{:?}", estate.apply("admin", vec![resource]).await.unwrap().changes)
}

#[tokio::test]
async fn apply_warns_when_a_required_consumer_starts_to_end_the_overlap_of_a_store() {
    const WARNING: &str = "if other applications read its stores";
    let estate = Estate::start().await;
    let credential = v1::Credential {
        strategy: "alternating-users".into(),
        usernames: vec!["shop_a".into(), "shop_b".into()],
        ..login("shop", "erp", &[("vault", "shop")])
    };
    assert!(!warnings(&estate, credential.into()).await.contains(WARNING));
    for (required, is_warned) in [(false, false), (true, true), (true, false)] {
        let consumer = v1::Consumer { required, ..subscriber("web", &["shop"]) };
        assert_eq!(warnings(&estate, consumer.into()).await.contains(WARNING), is_warned);
    }
}

#[tokio::test]
async fn apply_names_the_consumers_that_keep_the_old_address_of_a_target() {
    let estate = Estate::start().await;
    for (server, is_warned) in [("erp", false), ("mine", true)] {
        let text = warnings(&estate, estate.web_target("erp", server, estate::ERP_TOKEN).into()).await;
        assert_eq!(text.contains("`app` keep the old address"), is_warned, "{text}");
    }
}
