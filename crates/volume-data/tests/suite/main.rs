//! Runs jobs in the real worker process, on real files.

mod backup;
mod capture;
mod damage;
mod support;
mod transfer;
