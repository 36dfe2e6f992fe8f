//! The test harnesses, which need the crate's private items.

mod fuzz;
mod histories;
mod released_formats;
pub(crate) mod simulation;
mod storage_suite;
