//! Whether the processors have time to spare, and how much of it a process has used, according to Linux.

use std::time::Duration;
use std::{fs, thread};

const SAMPLE_TIME: Duration = Duration::from_millis(500);
/// The unit of the times in `/proc`.
const TICK: Duration = Duration::from_millis(10);

/// Watches the processors briefly, and returns whether they were idle for more than a fifth of that time. Returns `None` if
/// the host does not report that, or reports on processors that this process may not use, as in a container.
pub fn has_spare_time() -> Option<bool> {
    let cores = thread::available_parallelism().ok()?.get();
    let sample = || ProcessorTicks::parse(&fs::read_to_string("/proc/stat").ok()?, cores);
    let before = sample()?;
    thread::sleep(SAMPLE_TIME);
    let after = sample()?;
    Some(5 * after.idle.saturating_sub(before.idle) > after.total.saturating_sub(before.total))
}

/// The processor time of a process and of the children that it has waited for.
pub fn processor_time(pid: u32) -> Option<Duration> {
    let stat = fs::read_to_string(format!("/proc/{pid}/stat")).ok()?;
    // The name of the program comes first, and may contain spaces.
    let columns = stat.rsplit_once(')')?.1.split_whitespace().skip(11).take(4);
    let ticks: u32 = columns.map(|column| column.parse::<u32>().ok()).sum::<Option<_>>()?;
    Some(TICK * ticks)
}

#[derive(Debug, PartialEq, Eq)]
struct ProcessorTicks {
    idle: u64,
    total: u64,
}

impl ProcessorTicks {
    fn parse(stat: &str, cores: usize) -> Option<Self> {
        // The first line is the sum of the others.
        if stat.lines().filter(|line| line.starts_with("cpu")).count() != cores + 1 {
            return None;
        }
        let columns = stat.lines().next()?.split_whitespace().skip(1);
        let ticks: Vec<u64> = columns.map(|column| column.parse().ok()).collect::<Option<_>>()?;
        Some(Self { idle: *ticks.get(3)?, total: ticks.iter().sum() })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn ticks_count_only_if_all_processors_of_the_host_are_ours() {
        let stat = "cpu  10 0 20 300 4 0\ncpu0 5 0 10 150 2 0\ncpu1 5 0 10 150 2 0\nintr 9\n";
        assert_eq!(ProcessorTicks::parse(stat, 2), Some(ProcessorTicks { idle: 300, total: 334 }));
        assert_eq!(ProcessorTicks::parse(stat, 1), None);
    }
}
