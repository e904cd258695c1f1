//! Parses ACL users and builds the rules that change their passwords. A server stores only the SHA-256 of a password,
//! and accepts that hash in a rule.

use sha2::{Digest as _, Sha256};

/// A line of `ACL LIST`.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct User {
    pub name: String,
    pub is_on: bool,
    /// Whether it accepts any password.
    pub takes_any: bool,
    /// Password hashes, newest last.
    pub hashes: Vec<String>,
    pub rules: Vec<String>,
}

impl User {
    /// Reads a line such as `user app on #5e88… ~app:* resetchannels -@all +get`.
    pub fn read(line: &str) -> Option<Self> {
        let mut words = words(line).into_iter();
        if words.next()? != "user" {
            return None;
        }
        let mut user = Self { name: words.next()?.to_owned(), ..Self::default() };
        for word in words {
            match (word, word.strip_prefix('#')) {
                ("on", _) => user.is_on = true,
                ("off", _) => user.is_on = false,
                ("nopass", _) => user.takes_any = true,
                (_, Some(hash)) => user.hashes.push(hash.to_owned()),
                (rule, None) => user.rules.push(rule.to_owned()),
            }
        }
        Some(user)
    }

    /// The rules that add a password. Working passwords stay, since they may be in use. Those of a disabled user were
    /// retired.
    pub fn adding(&self, new: &str, current: Option<&str>) -> Vec<String> {
        let mut kept: Vec<&str> = self.hashes.iter().map(String::as_str).filter(|_| self.is_on).collect();
        kept.extend(current.filter(|current| !self.hashes.iter().any(|hash| hash == current)));
        kept.retain(|hash| *hash != new);
        having(kept.into_iter().chain([new]))
    }

    /// The rules that remove `old` and keep `survivor`, or none if that is already the case. Passwords are listed in
    /// the order they were added. When an overlap ends, all that are older than the survivor are removed. When a newer
    /// one is rolled back, only that one is removed.
    pub fn removing(&self, old: &str, survivor: &str) -> Vec<String> {
        let position = |hash: &str| self.hashes.iter().position(|it| it == hash);
        let first_kept = match (position(old), position(survivor)) {
            (Some(old), Some(survivor)) if old < survivor => survivor,
            (Some(_), None) => self.hashes.len(),
            (Some(_) | None, _) => 0,
        };
        let mut remaining: Vec<&str> =
            self.hashes[first_kept..].iter().map(String::as_str).filter(|hash| *hash != old).collect();
        if !remaining.contains(&survivor) {
            remaining.push(survivor);
        }
        if self.is_on && remaining == self.hashes { Vec::new() } else { having(remaining) }
    }

    /// Whether it accepts this password.
    pub fn has(&self, hash: &str) -> bool {
        self.is_on && self.hashes.iter().any(|it| it == hash)
    }
}

/// The rules that leave a user with exactly these passwords.
fn having<'a>(hashes: impl IntoIterator<Item = &'a str>) -> Vec<String> {
    let hashes = hashes.into_iter().map(|hash| format!("#{hash}"));
    ["resetpass".to_owned()].into_iter().chain(hashes).chain(["on".to_owned()]).collect()
}

/// Hashes a password as the server stores it.
pub fn hash(password: &str) -> String {
    hex::encode(Sha256::digest(password.as_bytes()))
}

/// Splits at spaces, except within parentheses.
fn words(line: &str) -> Vec<&str> {
    let (mut found, mut begin, mut depth) = (Vec::new(), 0, 0_u32);
    for (at, character) in line.char_indices().chain([(line.len(), ' ')]) {
        match character {
            '(' => depth += 1,
            ')' => depth = depth.saturating_sub(1),
            ' ' if depth == 0 || at == line.len() => {
                found.extend(Some(&line[begin..at]).filter(|word| !word.is_empty()));
                begin = at + 1;
            }
            _ => {}
        }
    }
    found
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_listed_user_is_read_with_its_selectors() {
        let line =
            "user app on sanitize-payload #aa #bb ~app:* resetchannels -@all +get (~x* resetchannels +set)";
        let user = User::read(line).unwrap();
        assert_eq!((user.name.as_str(), user.is_on, user.takes_any), ("app", true, false));
        assert_eq!(user.hashes, ["aa", "bb"]);
        assert_eq!(user.rules.last().unwrap(), "(~x* resetchannels +set)");
        assert_eq!(user.rules.len(), 6);
        assert!(User::read("user default on nopass ~* &* +@all").unwrap().takes_any);
        assert_eq!(User::read("nobody"), None);
    }

    #[test]
    fn passwords_in_use_stay_beside_the_new_one_until_the_overlap_ends() {
        let user = |hashes: &[&str]| User {
            is_on: true,
            hashes: hashes.iter().map(|hash| (*hash).to_owned()).collect(),
            ..User::default()
        };
        let two = user(&["1", "2"]);
        assert_eq!(two.adding("3", Some("1")), ["resetpass", "#1", "#2", "#3", "on"]);
        assert_eq!(two.adding("2", Some("1")), ["resetpass", "#1", "#2", "on"], "repeated");
        assert_eq!(
            two.adding("3", Some("0")),
            ["resetpass", "#1", "#2", "#0", "#3", "on"],
            "the current password is missing here"
        );
        assert_eq!(User { is_on: false, ..two.clone() }.adding("3", None), ["resetpass", "#3", "on"]);

        let three = user(&["1", "2", "3"]);
        assert_eq!(three.removing("1", "3"), ["resetpass", "#3", "on"], "the overlap is over");
        assert_eq!(three.removing("3", "1"), ["resetpass", "#1", "#2", "on"], "rolled back");
        assert_eq!(
            three.removing("1", "2"),
            ["resetpass", "#2", "#3", "on"],
            "the next password is already installed"
        );
        assert_eq!(three.removing("1", "4"), ["resetpass", "#4", "on"], "the server was down");
        assert!(three.removing("0", "2").is_empty());
    }

    #[test]
    fn a_password_is_hashed_as_the_server_does() {
        assert_eq!(hash("old"), "cba06b5736faf67e54b07b561eae94395e774c517a7d910a54369e1263ccfbd4");
    }
}
