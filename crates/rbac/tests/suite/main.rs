//! Tests of authorization.

mod bindings;
mod defaults;
mod escalation;
mod matrix;
mod nodes;
mod support;
