//! Taking over a Redis login, and a workflow that uses Redis and PostgreSQL together.

mod adopt;
mod nightly_job;
mod restart;

use harness::break_in::LoginServer;

use crate::break_in::BreakIn;

#[tokio::test(flavor = "multi_thread")]
async fn leaked_logins_are_ended_together() {
    BreakIn::start(LoginServer::redis().await).await.check_all_are_ended_together().await;
}
