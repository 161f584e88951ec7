//! Caches and outputs on disks that are small, full or lose power.

mod cache_reads;
mod data_folders;
mod full_disk;
mod giving_back;
mod output_disk;
mod power;
mod written_once;
