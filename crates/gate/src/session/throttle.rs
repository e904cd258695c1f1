//! Keeps refused callers from weighing on the cluster. An address has a budget of refusals; beyond it, its new proofs take
//! turns, and those that were refused get the same answer again. A proof that was accepted is not held up by its neighbours.

use std::{collections::HashMap, net::IpAddr, time::Duration};

use tokio::time::Instant;

use super::{proof::Digest, registry::Key};
use crate::{Cause, Refusal};

/// Each refusal costs this much of the budget, which grows back with time: twenty at once, then five a second.
const COST: Duration = Duration::from_millis(200);
const BUDGET: Duration = Duration::from_secs(4);
const LONGEST_WAIT: Duration = Duration::from_secs(2);
/// How long a refusal may be repeated without asking.
const REMEMBERED: Duration = Duration::from_secs(1);
/// Of each of the three tables.
const ENTRIES: usize = 10_000;

#[derive(Default)]
pub(super) struct Throttle {
    /// When the budget of an address is whole again. Addresses for which there is no room share `None`.
    whole_at: HashMap<Option<IpAddr>, Instant>,
    refused: HashMap<Key, (Instant, Refusal)>,
    accepted: HashMap<Digest, Instant>,
}

impl Throttle {
    /// How long to wait before the cluster is asked.
    pub fn turn(&mut self, key: &Key, now: Instant) -> Result<Duration, Refusal> {
        let wait = self.whole_at(key.from, now).saturating_duration_since(now + BUDGET);
        if wait.is_zero() || self.accepted.contains_key(&key.proof) {
            return Ok(Duration::ZERO);
        }
        if let Some((_, refusal)) = self.refused.get(key).filter(|(at, _)| now - *at < REMEMBERED) {
            return Err(refusal.clone());
        }
        if wait > LONGEST_WAIT {
            let message = format!("too many callers from {} were refused", key.from);
            return Err(Refusal::new(Cause::Limit, message, "try again in a few seconds"));
        }
        *self.whole_at(key.from, now) += COST;
        Ok(wait)
    }

    pub fn note_accepted(&mut self, key: &Key, now: Instant) {
        if self.accepted.len() >= ENTRIES {
            let mut seen: Vec<Instant> = self.accepted.values().copied().collect();
            let (_, &mut median, _) = seen.select_nth_unstable(ENTRIES / 2);
            self.accepted.retain(|_, at| *at > median);
        }
        self.accepted.insert(key.proof, now);
        self.refused.remove(key);
    }

    pub fn note_refused(&mut self, key: &Key, refusal: &Refusal, now: Instant) {
        self.accepted.remove(&key.proof);
        let whole_at = self.whole_at(key.from, now);
        // Beyond the budget, its turn has paid.
        if *whole_at <= now + BUDGET {
            *whole_at = (*whole_at).max(now) + COST;
        }
        if self.refused.len() < ENTRIES {
            self.refused.insert(key.clone(), (now, refusal.clone()));
        }
    }

    pub fn sweep(&mut self, now: Instant) {
        self.whole_at.retain(|_, whole_at| *whole_at > now);
        self.refused.retain(|_, (at, _)| now - *at < REMEMBERED);
    }

    fn whole_at(&mut self, from: IpAddr, now: Instant) -> &mut Instant {
        // One machine has a whole /64.
        let network = Some(match from {
            IpAddr::V4(_) => from,
            IpAddr::V6(ip) => IpAddr::V6((ip.to_bits() >> 64 << 64).into()),
        });
        let has_room = self.whole_at.len() < ENTRIES || self.whole_at.contains_key(&network);
        self.whole_at.entry(network.filter(|_| has_room)).or_insert(now)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn key(proof: u32, from: &str) -> Key {
        let mut digest = [0; 32];
        digest[..4].copy_from_slice(&proof.to_be_bytes());
        Key { listener: "orders".into(), proof: digest, task: "t".into(), from: from.parse().unwrap() }
    }

    /// How many of a hundred callers a second reach the cluster in a minute, if it refuses them all.
    fn asked(throttle: &mut Throttle, now: &mut Instant, caller: impl Fn(u32) -> Key) -> usize {
        let mut asked = 0;
        for number in 0..6000 {
            if throttle.turn(&caller(number), *now).is_ok() {
                asked += 1;
                throttle.note_refused(
                    &caller(number),
                    &Refusal::new(Cause::Unproven, "unknown token", ""),
                    *now,
                );
            }
            *now += Duration::from_millis(10);
            throttle.sweep(*now);
        }
        asked
    }

    #[test]
    fn bad_proofs_reach_the_cluster_five_times_a_second_and_hold_up_no_known_caller() {
        let (mut throttle, mut now) = (Throttle::default(), Instant::now());
        let good = key(1_000_000, "2001:db8::1");
        throttle.note_accepted(&good, now);
        let asked = asked(&mut throttle, &mut now, |number| key(number, &format!("2001:db8::{number}")));
        assert!((300..=335).contains(&asked), "{asked}");
        assert_eq!(throttle.turn(&good, now), Ok(Duration::ZERO));
        assert_eq!(throttle.turn(&key(1_000_001, "192.0.2.1"), now), Ok(Duration::ZERO));
    }

    #[test]
    fn a_caller_that_insists_hears_its_own_reason_and_leaves_room_for_its_neighbours() {
        let (mut throttle, mut now) = (Throttle::default(), Instant::now());
        let asked = asked(&mut throttle, &mut now, |_| key(1, "127.0.0.1"));
        assert!(asked <= 335, "{asked}");
        let refusal = Refusal::new(Cause::Unproven, "unknown token", "");
        throttle.note_refused(&key(1, "127.0.0.1"), &refusal, now);
        assert_eq!(throttle.turn(&key(1, "127.0.0.1"), now), Err(refusal));
        assert!(throttle.turn(&key(2, "127.0.0.1"), now).unwrap() <= COST);
    }
}
