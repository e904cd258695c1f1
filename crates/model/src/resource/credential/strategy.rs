//! Validates the users of a credential's strategy.

use crate::{
    apply::{check, refuse},
    caps,
    refusal::{Code, Refusal},
};
pub use types::strategy::Strategy;

pub(super) fn check_strategy(strategy: &Strategy) -> Result<(), Refusal> {
    let names = strategy.usernames();
    for name in &names {
        check::required_text("username", name, Code::TextRequired)?;
        if name.len() > caps::USERNAME_BYTES {
            return refuse(
                Code::TooLong,
                format!("user name `{name}` is longer than {} bytes", caps::USERNAME_BYTES),
            );
        }
    }
    if let [first, second] = names[..]
        && first == second
    {
        return refuse(Code::OutOfRange, format!("`alternating-users` needs two users, both are `{first}`"));
    }
    Ok(())
}
