//! Regular expressions of schemas.

use kybern_cel::compile_regex;
use regex::Regex;
use smol_str::SmolStr;
use std::cell::RefCell;
use std::collections::HashMap;
use std::sync::{Arc, OnceLock};

/// A regular expression, compiled on first use. Clones share the result.
#[derive(Debug, Clone)]
pub struct Pattern(Arc<Shared>);

#[derive(Debug)]
struct Shared {
    source: SmolStr,
    compiled: OnceLock<Result<Regex, String>>,
}

impl Pattern {
    /// Returns the text.
    pub fn source(&self) -> &str {
        &self.0.source
    }
    /// Returns the compiled regular expression.
    ///
    /// # Errors
    /// If the text is not a valid regular expression.
    pub fn compiled(&self) -> Result<&Regex, &str> {
        self.0.compiled.get_or_init(|| compile_regex(&self.0.source)).as_ref().map_err(String::as_str)
    }
    /// Returns true if the text matches. An invalid pattern matches everything; validation rejects it in new
    /// definitions, but a definition from an old cluster may have one.
    pub fn matches(&self, text: &str) -> bool {
        self.compiled().map_or(true, |regex| regex.is_match(text))
    }
}

/// Deduplicates the patterns of a schema, which often repeat.
#[derive(Debug, Default)]
pub(crate) struct Patterns(RefCell<HashMap<SmolStr, Pattern>>);

impl Patterns {
    /// Returns the pattern with this text.
    pub fn get(&self, source: &str) -> Pattern {
        if let Some(existing) = self.0.borrow().get(source) {
            return existing.clone();
        }
        let source = SmolStr::new(source);
        let pattern = Pattern(Arc::new(Shared { source: source.clone(), compiled: OnceLock::new() }));
        self.0.borrow_mut().insert(source, pattern.clone());
        pattern
    }

    /// Returns the texts of all patterns.
    #[cfg(test)]
    pub fn sources(&self) -> Vec<SmolStr> {
        self.0.borrow().keys().cloned().collect()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn equal_patterns_are_compiled_once() {
        let patterns = Patterns::default();
        let (first, second) = (patterns.get("^a+$"), patterns.get("^a+$"));
        assert!(first.matches("aa") && !first.matches("b"));
        assert!(std::ptr::eq(first.compiled().expect("it compiles"), second.compiled().expect("it compiles")));
        assert!(patterns.get("(").matches("anything"));
    }
}
