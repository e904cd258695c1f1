//! Disk faults to inject into a process: errors, stalls and lack of space. These orders are stored in a file that the layer
//! reads on every call, so a test can change them while the process runs.

use std::fmt;

/// The system calls that an order applies to.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Call {
    /// `fsync` and `fdatasync`.
    Sync,
    /// `write`, `writev` and `pwrite`.
    Write,
    /// `fallocate`.
    Allocate,
}

/// The fault to inject into a call.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Fate {
    /// The call fails with `EIO` and has no effect.
    Fails,
    /// The call blocks for as long as the order is in effect.
    Stalls,
    /// The call fails with `EINTR`, as if interrupted by a signal, and succeeds when it is retried.
    IsInterrupted,
}

/// One fault injection rule.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Order {
    /// The calls that are affected.
    pub call: Call,
    /// The fault to inject.
    pub fate: Fate,
    /// The prefix of the affected paths, relative to the watched directory. It must not contain spaces.
    pub below: String,
}

/// A limit on the free space.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Room {
    /// Distinguishes this limit from the previous one. The accounting restarts when the layer sees a new number.
    pub number: u64,
    /// How much the files may grow, in addition to any space that is freed in the meantime.
    pub bytes: u64,
}

/// All orders in effect. By default there are none, and the disk works normally.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Orders {
    /// The calls that fail or stall.
    pub orders: Vec<Order>,
    /// The limit on the free space, if any.
    pub room: Option<Room>,
}

impl Orders {
    /// Parses the output of `Display`. Invalid input indicates a bug in the test.
    ///
    /// # Errors
    /// Returns the first invalid line.
    pub fn parse(text: &str) -> Result<Self, String> {
        let mut parsed = Self::default();
        for line in text.lines() {
            let unknown = || format!("invalid order: `{line}`");
            match *line.split(' ').collect::<Vec<_>>() {
                ["room", number, bytes] => {
                    let number = number.parse().map_err(|_| unknown())?;
                    let bytes = bytes.parse().map_err(|_| unknown())?;
                    parsed.room = Some(Room { number, bytes });
                }
                [call, fate, below] => {
                    let call = match call {
                        "sync" => Call::Sync,
                        "write" => Call::Write,
                        "allocate" => Call::Allocate,
                        _ => return Err(unknown()),
                    };
                    let fate = match fate {
                        "fails" => Fate::Fails,
                        "stalls" => Fate::Stalls,
                        "is-interrupted" => Fate::IsInterrupted,
                        _ => return Err(unknown()),
                    };
                    parsed.orders.push(Order { call, fate, below: below.into() });
                }
                _ => return Err(unknown()),
            }
        }
        Ok(parsed)
    }

    /// The fault to inject into a call on `path`, which is relative to the watched directory.
    #[must_use]
    pub fn fate(&self, call: Call, path: &str) -> Option<Fate> {
        let applies = |order: &&Order| order.call == call && path.starts_with(&order.below);
        self.orders.iter().find(applies).map(|order| order.fate)
    }
}

impl fmt::Display for Orders {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        for Order { call, fate, below } in &self.orders {
            let call = match call {
                Call::Sync => "sync",
                Call::Write => "write",
                Call::Allocate => "allocate",
            };
            let fate = match fate {
                Fate::Fails => "fails",
                Fate::Stalls => "stalls",
                Fate::IsInterrupted => "is-interrupted",
            };
            writeln!(f, "{call} {fate} {below}")?;
        }
        self.room.map_or(Ok(()), |Room { number, bytes }| writeln!(f, "room {number} {bytes}"))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn orders_round_trip_and_match_by_path_prefix() {
        let order = |call, fate, below: &str| Order { call, fate, below: below.into() };
        let orders = Orders {
            orders: vec![
                order(Call::Sync, Fate::Fails, "log/"),
                order(Call::Allocate, Fate::IsInterrupted, "log/"),
                order(Call::Write, Fate::Stalls, ""),
            ],
            room: Some(Room { number: 3, bytes: 77 }),
        };
        assert_eq!(Orders::parse(&orders.to_string()), Ok(orders.clone()));
        assert_eq!(Orders::parse(""), Ok(Orders::default()));
        assert!(Orders::parse("sync sings log/").is_err());
        assert_eq!(orders.fate(Call::Sync, "log/r-0.wal"), Some(Fate::Fails));
        assert_eq!(orders.fate(Call::Sync, "state/db"), None);
        assert_eq!(orders.fate(Call::Write, "state/db"), Some(Fate::Stalls));
    }
}
