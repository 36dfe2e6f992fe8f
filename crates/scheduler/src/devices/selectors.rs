//! Caches compiled CEL selectors and their results.

use super::budget::Budget;
use super::slice::Device;
use kybern_cel::device::DeviceSelector;
use parking_lot::Mutex;
use std::collections::HashMap;
use std::sync::Arc;
use std::sync::atomic::{AtomicU8, Ordering};

/// Maximum number of cached selectors.
const MAX_CACHED_SELECTORS: usize = 1024;
/// The cost, in steps, of compiling one byte of a selector.
const STEPS_PER_COMPILED_BYTE: usize = 8;
/// The number of bytes whose hashing or initialization counts as one step.
const BYTES_PER_STEP: usize = 32;

const NOT_EVALUATED: u8 = 0;
const NO_MATCH: u8 = 1;
const MATCH: u8 = 2;

/// A compiled CEL selector, with its cached result for each device.
#[derive(Debug)]
pub(super) struct Selector {
    program: Result<DeviceSelector, String>,
    results: Vec<AtomicU8>,
}

impl Selector {
    /// Returns true if the selector matches the device, which is at `position` in the inventory. Adds the cost of an
    /// evaluation to `cost`.
    ///
    /// # Errors
    /// The error message if the selector cannot be compiled or evaluated.
    pub(super) fn matches(&self, position: usize, device: &Device, cost: &mut u64) -> Result<bool, String> {
        let cached = &self.results[position];
        match cached.load(Ordering::Relaxed) {
            NOT_EVALUATED => {}
            result => return Ok(result == MATCH),
        }
        let program = self.program.as_ref().map_err(Clone::clone)?;
        let result = program.matches(&device.selector_input, cost).map_err(|e| format!("CEL runtime error: {e}"))?;
        cached.store(if result { MATCH } else { NO_MATCH }, Ordering::Relaxed);
        Ok(result)
    }
}

/// The selectors for one inventory, by their source.
#[derive(Debug, Default)]
pub(super) struct SelectorCache {
    device_count: usize,
    selectors: Mutex<HashMap<Arc<str>, Arc<Selector>>>,
}

impl SelectorCache {
    pub(super) fn new(device_count: usize) -> Self {
        Self { device_count, selectors: Mutex::default() }
    }

    /// Returns the compiled selector for a CEL expression.
    ///
    /// # Errors
    /// If the budget is used up.
    pub(super) fn get(&self, source: &Arc<str>, budget: &Budget) -> Result<Arc<Selector>, String> {
        budget.spend(1 + source.len() / BYTES_PER_STEP)?;
        let mut selectors = self.selectors.lock();
        if let Some(selector) = selectors.get(source) {
            return Ok(Arc::clone(selector));
        }
        budget.spend(source.len() * STEPS_PER_COMPILED_BYTE + self.device_count / BYTES_PER_STEP)?;
        if selectors.len() >= MAX_CACHED_SELECTORS {
            selectors.clear();
        }
        let results = (0..self.device_count).map(|_| AtomicU8::default()).collect();
        let selector = Arc::new(Selector { program: DeviceSelector::compile(source), results });
        selectors.insert(Arc::clone(source), Arc::clone(&selector));
        Ok(selector)
    }
}
