//! Divides a run into parts of about the same cost, for several hosts.

use std::str::FromStr;

use super::runner::TestJob;

/// The part `number` of `count`, counted from 1.
#[derive(Clone, Copy, Debug)]
pub struct RunPart {
    number: usize,
    count: usize,
}

impl RunPart {
    /// Keeps the jobs of this part, in their order. The jobs are dealt out by suite and name, so hosts agree without
    /// sharing anything, and each part gets its share of every group of similar tests.
    pub fn select(self, jobs: &mut Vec<TestJob>) {
        let mut sorted = Vec::from_iter(jobs.iter().map(|job| (job.suite, job.name.clone())));
        sorted.sort_unstable();
        let own = Vec::from_iter(sorted.into_iter().skip(self.number - 1).step_by(self.count));
        jobs.retain(|job| own.binary_search(&(job.suite, job.name.clone())).is_ok());
    }
}

impl FromStr for RunPart {
    type Err = &'static str;

    fn from_str(text: &str) -> Result<Self, Self::Err> {
        match text.split_once('/').map(|(number, count)| (number.parse(), count.parse())) {
            Some((Ok(number), Ok(count))) if (1..=count).contains(&number) => Ok(Self { number, count }),
            _ => Err("expected the number of a part and the number of parts, such as `1/2` or `2/2`"),
        }
    }
}

#[cfg(test)]
mod tests {
    use std::process::Command;

    use super::*;

    fn names_in(part: &str, names: &[&str]) -> Vec<String> {
        let job =
            |name: &&str| TestJob { suite: "suite", name: (*name).into(), command: Command::new("true") };
        let mut jobs = Vec::from_iter(names.iter().map(job));
        part.parse::<RunPart>().unwrap().select(&mut jobs);
        jobs.into_iter().map(|job| job.name).collect()
    }

    #[test]
    fn every_job_is_in_one_part_and_the_parts_are_equal_whatever_the_order() {
        let names = ["g", "a", "f", "b", "e", "c", "d"];
        let mut sorted = names;
        sorted.sort_unstable();
        for count in 1..=8 {
            let mut all = Vec::new();
            for number in 1..=count {
                let mut part = names_in(&format!("{number}/{count}"), &names);
                assert!(part.len().abs_diff(names.len() / count) <= 1);
                part.sort_unstable();
                assert_eq!(part, names_in(&format!("{number}/{count}"), &sorted));
                all.extend(part);
            }
            all.sort_unstable();
            assert_eq!(all, sorted);
        }
    }

    #[test]
    fn a_part_that_does_not_exist_is_refused() {
        for text in ["0/2", "3/2", "1/0", "1", "a/b", "-1/2", ""] {
            assert!(text.parse::<RunPart>().is_err(), "{text}");
        }
    }
}
