//! Clusters under clock skew, disk failures, power loss and network partitions.

mod clocks;
mod clocks_together;
mod daylight_saving;
mod disk_faults;
mod linearizable;
mod power_loss;
mod retention;
mod three_years;
