//! Fails each call to the mock of a recipe in turn.

use std::collections::BTreeMap;

use harness::{
    port,
    sweep::{FaultSweep, SweptCalls, WireProtocol},
};
use secrecy::SecretString;

use super::mock::MockProcess;

pub async fn sweep_mock(recipe: &str) {
    let (calls, relay) = (SweptCalls::default(), port::free());
    let mock = MockProcess::start(&[recipe, "--relay", &relay.to_string()]).await;
    let settings = &mock.settings;
    calls.relay_from(relay, WireProtocol::Http, settings["port"].to_string().parse().unwrap());
    let [params, access]: [BTreeMap<String, String>; 2] =
        ["params", "access"].map(|name| serde_json::from_value(settings[name].clone()).unwrap());
    let access = Vec::from_iter(access.iter().map(|(name, secret)| (name.as_str(), secret.as_str())));
    let accounts: Vec<String> = serde_json::from_value(settings["accounts"].clone()).unwrap();
    let mut sweep = FaultSweep::for_accounts(&calls, recipe, params, &access, &accounts);
    sweep.first_value = settings["first_value"].as_str().map(|value| SecretString::from(value).into());
    sweep.run().await;
    assert_eq!(mock.process.stderr(), "", "the mock received an unexpected request");
}
