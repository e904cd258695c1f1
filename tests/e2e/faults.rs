//! Clusters under wrong clocks, failing disks, power cuts and partitions.

mod clocks;
mod clocks_together;
mod daylight_saving;
mod disk_faults;
mod linearizable;
mod power_loss;
