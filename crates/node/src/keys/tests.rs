use model::{
    command::{Command, DestroyDataKey, PutTarget, ResealValues, ResealedValue, StampedCommand},
    resource::target::SecretPolicy,
    time::Time,
};
use secrecy::ExposeSecret as _;

use super::*;

fn apply(state: &mut State, command: impl Into<Command>) {
    let stamped = StampedCommand { at: Time(1), actor: "test".into(), command: command.into() };
    state.apply(&stamped).unwrap_or_else(|refusal| panic!("{refusal}"));
}

fn location() -> SecretLocation {
    SecretLocation::Target("db".parse().unwrap())
}

fn new_data_key(keys: &Keyring, state: &State) -> AddDataKey {
    keys.new_data_key(state, "test".into()).unwrap()
}

fn add_data_key(keys: &Keyring, state: &mut State) {
    let command = new_data_key(keys, state);
    apply(state, command);
}

fn put_target_secret(keys: &Keyring, state: &mut State, secret: &str) {
    let admin = Some(keys.seal(state, &secret.into(), &location().associated_data()).unwrap());
    let target = PutTarget {
        name: "db".parse().unwrap(),
        provider: "postgres".into(),
        params: [].into(),
        admin,
        secrets: SecretPolicy::default(),
        break_glass_roles: Vec::new(),
        network: None,
        profile: None,
        without_approver: None,
        requires_review: None,
    };
    apply(state, target);
}

fn open_target_secret(keys: &Keyring, state: &State) -> Result<String, KeyError> {
    let sealed = state.sealed_value_at(&location()).unwrap();
    keys.open(state, sealed, &location().associated_data()).map(|secret| secret.expose_secret().to_owned())
}

fn announce(state: &mut State, keys: &Keyring) {
    apply(state, model::command::AnnounceKeys { node: NodeId(1), held: keys.root_key_ids() });
}

fn roots() -> [RootKey; 2] {
    ["11".repeat(32), "22".repeat(32)].map(|text| RootKey::from_text(&text).unwrap())
}

#[test]
fn a_secret_opens_before_during_and_after_its_key_is_replaced() {
    let keys = Keyring::new(vec![RootKey::generate()]);
    let mut state = State::default();
    assert!(matches!(keys.data_key(&state), Err(KeyError::NoDataKey)));
    add_data_key(&keys, &mut state);
    put_target_secret(&keys, &mut state, "hunter2");
    add_data_key(&keys, &mut state);
    assert_eq!(open_target_secret(&keys, &state).unwrap(), "hunter2");
    let before = state.clone();
    let sealed = state.sealed_value_at(&location()).unwrap().clone();
    let resealed = keys.reseal(&state, &location(), &sealed).unwrap();
    assert_eq!((sealed.data_key_id(), resealed.data_key_id()), (Some(1), Some(2)));
    let value = ResealedValue { location: location(), old_digest: sealed.digest(), sealed: resealed };
    apply(&mut state, ResealValues { from: 1, values: vec![value] });
    apply(&mut state, DestroyDataKey { id: 1 });
    keys.evict_destroyed(&state);
    assert_eq!(open_target_secret(&keys, &state).unwrap(), "hunter2");
    let result = keys.open(&state, &sealed, &location().associated_data());
    assert!(matches!(result, Err(KeyError::DataKeyGone(1))));
    // A call that read the state earlier can still open the secret.
    assert_eq!(open_target_secret(&keys, &before).unwrap(), "hunter2");
}

#[test]
fn a_replaced_root_key_no_longer_unwraps_the_data_keys() {
    let ([old, new], [former, _]) = (roots(), roots());
    let (old_id, new_id) = (old.id(), new.id());
    let (keys, former) = (Keyring::new(vec![old, new]), Keyring::new(vec![former]));
    let mut state = State::default();
    add_data_key(&keys, &mut state);
    put_target_secret(&keys, &mut state, "hunter2");
    announce(&mut state, &keys);
    let ids = |keys: &Keyring, state: &State| -> Vec<_> {
        keys.root_keys(state).iter().map(|root| root.id()).collect()
    };
    assert_eq!((ids(&keys, &state), keys.active_root_key(&state).unwrap()), (vec![old_id, new_id], old_id));
    former.check_data_keys(&state).unwrap();
    let rewrap = former.rewrap(&state, new_id, [NodeId(1)].into(), "test".into());
    assert!(matches!(rewrap, Err(KeyError::WrongRootKey { .. })), "the keyring lacks the new root key");

    let rewrap = keys.rewrap(&state, new_id, [NodeId(1)].into(), "test".into()).unwrap();
    apply(&mut state, rewrap);
    assert_eq!((ids(&keys, &state), keys.active_root_key(&state).unwrap()), (vec![new_id, old_id], new_id));
    let peer_key_id = keys.peer_root_keys(&state)[0].id();
    assert_eq!(peer_key_id, old_id, "peers' certificates stay under the former key until it is retired");
    assert_eq!(open_target_secret(&keys, &state).unwrap(), "hunter2");
    let error = former.check_data_keys(&state).unwrap_err();
    let message = error.to_string();
    assert!(message.contains(&new_id.to_string()) && message.contains(&old_id.to_string()), "{message}");
    assert!(error.remedy().contains("root_key_file"));

    let finish =
        model::command::FinishRootKey { id: old_id, nodes: [NodeId(1)].into(), reason: "test".into() };
    apply(&mut state, finish);
    assert_eq!(ids(&keys, &state), [new_id], "a retired key does not authenticate peers");
    assert_eq!(keys.peer_root_keys(&state)[0].id(), new_id);
}

#[test]
fn root_keys_that_cannot_unwrap_the_data_keys_are_rejected() {
    let [old, new] = roots();
    let keys = Keyring::new(vec![old]);
    let mut state = State::default();
    add_data_key(&keys, &mut state);
    put_target_secret(&keys, &mut state, "hunter2");
    let ids_before = keys.root_key_ids();
    assert!(matches!(keys.replace_root_keys(vec![new], &state), Err(KeyError::WrongRootKey { .. })));
    assert_eq!(keys.root_key_ids(), ids_before);
    let [old, new] = roots();
    keys.replace_root_keys(vec![new, old], &state).unwrap();
    assert_eq!(keys.root_key_ids().len(), 2);
}

#[test]
fn an_altered_data_key_is_not_reported_as_a_wrong_root_key() {
    let keys = Keyring::new(vec![RootKey::generate()]);
    let mut state = State::default();
    let mut altered_key = new_data_key(&keys, &state);
    altered_key.wrapped[20] ^= 1;
    apply(&mut state, altered_key);
    assert!(matches!(keys.check_data_keys(&state), Err(KeyError::Seal(SealError::WrongRootKey(1)))));
}
