//! Checks that the working version is compatible with every release: with its data, its running nodes, its command
//! line and its public interfaces. README.md describes the checks and how to add a release.

#![allow(clippy::unwrap_used, reason = "a test fails by panicking")]

mod cli;
mod cluster;
mod fixture;
mod interfaces;
mod json;
mod release;
mod rolling_upgrade;
mod scenario;
mod stored_data;

use release::Release;

/// Names the release whose fixture and baselines `every_release_is_recorded` writes.
const RECORD_VARIABLE: &str = "REVOLVE_TEST_RECORD";

macro_rules! release_tests {
    ($($module:ident = $version:literal $(with $archive_test:ident)?,)*) => {
        const TESTED_VERSIONS: &[&str] = &[$($version),*];

        $(mod $module {
            use crate::{Release, rolling_upgrade, scenario, stored_data};

            #[tokio::test]
            async fn stored_data_is_read_completely() {
                stored_data::check_data_directories(&Release::find($version)).await;
            }

            #[tokio::test]
            async fn stored_data_is_served_without_an_archive() {
                stored_data::check_start_without_archive(&Release::find($version)).await;
            }

            #[tokio::test]
            async fn backup_is_restored_with_its_ledger() {
                stored_data::check_restore(&Release::find($version)).await;
            }

            #[tokio::test]
            async fn rolling_upgrade_loses_no_acknowledged_write() {
                rolling_upgrade::check(&Release::find($version)).await;
            }

            #[tokio::test]
            async fn cli_scenario_still_works() {
                scenario::check(&Release::find($version)).await;
            }

            $(#[tokio::test]
            async fn $archive_test() {
                stored_data::check_archive(&Release::find($version)).await;
            })?
        })*
    };
}

release_tests! {
    v0_1_0 = "0.1.0",
    v0_2_0 = "0.2.0",
    v0_3_0 = "0.3.0",
    v0_4_0 = "0.4.0",
    v0_5_0 = "0.5.0" with archive_is_restored_with_the_root_key_alone,
}

#[tokio::test]
async fn every_release_is_recorded() {
    if let Some(version) = std::env::var_os(RECORD_VARIABLE) {
        let release = Release::find(version.to_str().unwrap());
        scenario::record_fixture(&release).await;
        interfaces::record_baselines(&release).await;
    }

    let releases = Release::all();
    let versions: Vec<&str> = releases.iter().map(|release| release.version.as_str()).collect();
    assert_eq!(versions, TESTED_VERSIONS, "releases.txt and `release_tests!` must list the same versions");
    for release in &releases {
        assert!(
            release.fixture_path().is_file() && interfaces::has_baselines(release),
            "the fixture or the baselines of {0} are missing: run this test with {RECORD_VARIABLE}={0}",
            release.version
        );
    }
}
