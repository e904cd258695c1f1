//! Saves a server's users, unless the server might not start from the saved file.
//!
//! `CONFIG REWRITE` copies every user and module into the main file. Redis then fails to start if an `include` file or
//! its command line defines one of them too, and no command shows either. So Revolve rewrites the file only if:
//!
//! - the server runs on this host, and its files show that this is safe. If they show the opposite, nothing else counts;
//! - the target has `rewrite_config: true`;
//! - its user was granted `+config|rewrite` by name, which confirms the same for users, but not for modules; or
//! - the server has already rewritten the file since it started, so that doing it again adds no duplicate.
//!
//! Redis also writes some ACL rules in a form that it cannot read. Those prevent saving to either kind of file.
//!
//! A file that cannot be written stops a planned rotation. It stops neither a retirement nor the replacement of a revoked
//! login. Those are made in memory, and the retirement stays pending until the server has saved it.

use ::redis::RedisError;
use provider_sdk::Fault;

use crate::{
    errors,
    local_config::{RewriteRisk, assess_rewrite},
    session::RedisSession,
    user::AclUser,
};

pub const REWRITE_RULE: &str = "+config|rewrite";
pub const REWRITE_ADVICE: &str = "`CONFIG REWRITE` leaves Redis unable to restart if an `include` file or its command \
    line defines users or loads modules, and Revolve cannot see those. Move the users to an `aclfile`, or confirm that \
    there are none with the target parameter `rewrite_config: true` (`--param rewrite_config=true` for `revolve adopt`)";
/// These are part of the server, and have no `loadmodule` line.
const BUILT_IN_MODULES: [&str; 2] = ["lua", "vectorset"];

/// Where a server persists its users.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum UserPersistence {
    AclFile,
    /// If not `is_confirmed`, a rewrite is safe only because the server has already done one since it started.
    ConfigFile {
        is_confirmed: bool,
    },
    MemoryOnly,
    /// The server has no command that reports it.
    Unknown,
    /// The server might not start from the saved file. Holds the reason and the next step.
    Unsafe(String),
}

impl UserPersistence {
    /// The command that saves the users, if they can be saved safely.
    const fn save_command(&self) -> Option<[&'static str; 2]> {
        match self {
            Self::AclFile | Self::Unknown => Some(["ACL", "SAVE"]),
            Self::ConfigFile { .. } => Some(["CONFIG", "REWRITE"]),
            Self::MemoryOnly | Self::Unsafe(_) => None,
        }
    }
}

/// Where a server persists its users, before it is known whether saving them is safe.
pub struct UserFile {
    persistence: UserPersistence,
    /// The server's `INFO`, if the users are in its configuration file.
    info: String,
}

impl RedisSession {
    pub async fn user_persistence(&self) -> Result<UserPersistence, Fault> {
        self.assess_user_file(self.read_user_file().await?).await
    }

    /// The quick part of [`Self::user_persistence`]. Call it before changing users, because it counts `ACL SETUSER`.
    pub async fn read_user_file(&self) -> Result<UserFile, Fault> {
        let (persistence, mut info) = (self.find_user_file().await?, String::new());
        if matches!(persistence, UserPersistence::ConfigFile { .. }) {
            info = self.query(&["INFO", "server", "commandstats", "modules"]).await?;
        }
        Ok(UserFile { persistence, info })
    }

    /// The rest of [`Self::user_persistence`]. It lists the rules of all users, which is slow at a server that has many.
    pub async fn assess_user_file(&self, file: UserFile) -> Result<UserPersistence, Fault> {
        let UserFile { mut persistence, info } = file;
        if persistence == UserPersistence::MemoryOnly {
            return Ok(persistence);
        }
        let place = &self.place;
        let is_config_file = matches!(persistence, UserPersistence::ConfigFile { .. });
        let lines: Vec<String> = self.query(&["ACL", "LIST"]).await?;
        for line in &lines {
            if let Some(problem) = find_unreadable_rule(line, is_config_file) {
                let name = line.split(' ').nth(1).unwrap_or_default();
                return Ok(UserPersistence::Unsafe(format!(
                    "{place} might not restart after saving its users, because `{name}` has {problem}: change that user first"
                )));
            }
        }
        if is_config_file {
            let risk = if self.is_on_loopback { assess_rewrite(&info, &lines) } else { RewriteRisk::Unknown };
            let own_lines = lines.iter().filter(|line| line.split(' ').nth(1) == Some(&self.admin_user));
            let is_granted_by_name = own_lines.filter_map(|line| AclUser::parse(line)).any(|user| {
                // Redis 7.0 can list the rule by name although it was granted with a category.
                let has_category = user.rules.iter().any(|rule| rule.starts_with("+@"));
                !has_category && user.rules.iter().any(|rule| rule == REWRITE_RULE)
            });
            let are_users_safe =
                risk == RewriteRisk::None || (risk == RewriteRisk::Unknown && is_granted_by_name);
            if risk == RewriteRisk::Duplicates {
                persistence = UserPersistence::Unsafe(format!(
                    "{place} could not restart after `CONFIG REWRITE`, because an `include` file defines users or loads modules: move the users to an `aclfile`"
                ));
            } else if self.is_rewrite_confirmed || (are_users_safe && !has_loaded_modules(&info)) {
                persistence = UserPersistence::ConfigFile { is_confirmed: true };
            } else if risk == RewriteRisk::Suspected || count_calls(&info, "config|rewrite") == 0 {
                persistence = UserPersistence::Unsafe(format!("{place} has no ACL file. {REWRITE_ADVICE}"));
            }
        }
        Ok(persistence)
    }

    /// Fails if saving the users is unsafe. Changes nothing.
    pub async fn check_safe_to_save(&self) -> Result<UserPersistence, Fault> {
        let persistence = self.user_persistence().await?;
        if let UserPersistence::Unsafe(reason) = &persistence {
            return Err(Fault::rejected(reason));
        }
        Ok(persistence)
    }

    /// Persists the users so that they survive a restart, if the server has a file for them.
    pub async fn save_users(&self) -> Result<(), Fault> {
        self.save_users_to(&self.user_persistence().await?).await.map(drop)
    }

    /// Returns `false` if the server has no file that its users can safely be saved in.
    pub async fn save_users_to(&self, persistence: &UserPersistence) -> Result<bool, Fault> {
        self.send_save(persistence).await.map_err(|error| self.save_fault(&error))
    }

    /// Like [`Self::save_users_to`], but also returns `false` if the server cannot write its file.
    pub async fn save_users_if_writable(&self, persistence: &UserPersistence) -> Result<bool, Fault> {
        match self.send_save(persistence).await {
            Err(error) if error.code() == Some(errors::GENERIC_ERROR) => Ok(false),
            result => result.map_err(|error| self.save_fault(&error)),
        }
    }

    /// Returns the reason if the server cannot write its file. The statistics do not show whether its last attempt
    /// failed, so this saves again if any did.
    pub async fn find_save_failure(&self, persistence: &UserPersistence) -> Result<Option<Fault>, Fault> {
        let Some(command) = persistence.save_command() else { return Ok(None) };
        let info: String = self.query(&["INFO", "commandstats"]).await?;
        let failures = read_counter(&info, &command.join("|").to_lowercase(), "failed_calls=");
        if failures.is_none_or(|count| count == 0) {
            return Ok(None);
        }
        Ok(self.save_users_to(persistence).await.err())
    }

    async fn send_save(&self, persistence: &UserPersistence) -> Result<bool, RedisError> {
        let Some(command) = persistence.save_command() else { return Ok(false) };
        match self.query_raw::<()>(&command).await {
            Err(error) if errors::has_no_acl_file(&error) => Ok(false),
            result => result.map(|()| true),
        }
    }

    fn save_fault(&self, error: &RedisError) -> Fault {
        errors::classify_write_error(error)
            .with_context(&self.place)
            .with_advice("its users would not survive a restart: give it an `aclfile` that it can write")
    }

    async fn find_user_file(&self) -> Result<UserPersistence, Fault> {
        let file = match self.query_raw::<Vec<String>>(&["CONFIG", "GET", "aclfile"]).await {
            Ok(file) => file,
            Err(error) if error.code() == Some(errors::GENERIC_ERROR) => return Ok(UserPersistence::Unknown),
            Err(error) => return Err(errors::classify_read_error(&error).with_context(&self.place)),
        };
        if file.get(1).is_some_and(|path| !path.is_empty()) {
            return Ok(UserPersistence::AclFile);
        }
        if self.info.has_config_file {
            return Ok(UserPersistence::ConfigFile { is_confirmed: self.is_rewrite_confirmed });
        }
        if self.info.run_id.is_empty() {
            // `INFO` may have been refused, and only it shows a configuration file.
            self.check_discovery()?;
        }
        Ok(UserPersistence::MemoryOnly)
    }
}

/// Describes what Redis could not read back from a line of `ACL LIST`, which it saves as it is.
fn find_unreadable_rule(line: &str, is_config_file: bool) -> Option<&'static str> {
    if is_config_file && line.contains(['"', '\'']) {
        return Some("a quote in its name or rules");
    }
    let words: Vec<&str> = line.split(' ').skip(2).collect();
    let mut is_in_selectors = false;
    for (word, next) in words.iter().zip(words.iter().skip(1)) {
        is_in_selectors |= word.starts_with('(');
        if is_in_selectors && word.ends_with(')') && !next.starts_with('(') {
            return Some("a selector with a pattern that ends in `)`");
        }
        if matches!(*word, "~*" | "(~*") && next.starts_with(['~', '%']) {
            return Some("another key pattern after `~*`");
        }
    }
    None
}

/// Reads lines such as `module:name=search,ver=20810`.
fn has_loaded_modules(info: &str) -> bool {
    let mut names = info.lines().filter_map(|line| line.strip_prefix("module:name=")?.split(',').next());
    names.any(|name| !BUILT_IN_MODULES.contains(&name))
}

/// Counts a command's successful calls.
pub fn count_calls(info: &str, command: &str) -> usize {
    let count = |name: &str| read_counter(info, command, name);
    count("calls=").zip(count("failed_calls=")).map_or(0, |(calls, failed)| calls.saturating_sub(failed))
}

/// Reads a field of a line such as `cmdstat_config|rewrite:calls=2,usec=9,failed_calls=1`.
fn read_counter(info: &str, command: &str, name: &str) -> Option<usize> {
    let line = info.lines().find_map(|line| line.strip_prefix(&format!("cmdstat_{command}:")))?;
    line.split(',').find_map(|field| field.strip_prefix(name)?.parse::<usize>().ok())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_failed_rewrite_and_a_built_in_module_do_not_count() {
        let info = "cmdstat_config|rewrite:calls=2,rejected_calls=3,failed_calls=1\r\n";
        assert_eq!(["config|rewrite", "config"].map(|command| count_calls(info, command)), [1, 0]);
        assert!(has_loaded_modules("module:name=vectorset,ver=1\r\nmodule:name=search,ver=2\r\n"));
        assert!(!has_loaded_modules("# Modules\r\nmodule:name=vectorset,ver=1\r\n"));
    }
}
