//! `revolve adopt` at Redis.

use harness::Redis;

use crate::adoption::{Adopter, OLD_PASSWORD};

#[tokio::test]
async fn an_adopted_login_rotates_with_the_same_rules() {
    let redis = Redis::start("administrator").await;
    redis.run(&format!("ACL SETUSER app on >{OLD_PASSWORD} ~shop:* -@all +@read +@write +ping")).await;
    let adopter = Adopter::start("administrator").await;
    let logins = adopter
        .adopt_rotate_and_revoke(&format!("redis://app@127.0.0.1:{}/0", redis.port()), "cache", "")
        .await;
    let (current, older) = logins.split_last().unwrap();
    for (user, password) in older {
        assert!(redis.open(user, password).await.is_err(), "`{user}` still logs in");
    }
    assert_eq!(current.0, "app_b");
    let mut connection = redis.open(&current.0, &current.1).await.unwrap();
    connection.command("SET shop:1 x").await.unwrap();
    assert!(connection.command("SET other x").await.is_err());
}
