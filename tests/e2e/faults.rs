//! Clusters under clock skew and disk failures.

mod clocks;
mod clocks_together;
mod daylight_saving;
mod disk_faults;
mod retention;
mod three_years;
