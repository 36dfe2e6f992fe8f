//! CEL expressions that inspect a request: the expressions of admission policies and the match conditions of webhooks.

mod conditions;
mod inputs;
mod types;

pub use conditions::Conditions;
pub(crate) use conditions::check_conditions;
pub use inputs::{Evaluated, ExpressionInputs};
pub(crate) use inputs::{compile_variables, environment};
pub use kybern_cel::expression::Expression;
pub(crate) use kybern_cel::expression::{ANYTHING, BOOL, ResultTypes, STRING, STRING_OR_NULL};

use crate::path::Path;
use kybern_api::error::Cause;

/// The result of an apply configuration: an object to merge into the request's object.
pub(crate) const CONFIGURATION: ResultTypes = (&["Object"], "Object");
/// The operations of a JSON patch.
pub(crate) const JSON_PATCH: ResultTypes = (&["list(JSONPatch)"], "list(JSONPatch)");

/// Reports an expression that is missing (with the message `missing_message`) or does not compile.
pub(crate) fn check_expression(
    expression: &Expression,
    path: &Path<'_>,
    missing_message: &str,
    causes: &mut Vec<Cause>,
) {
    if expression.source.trim().is_empty() {
        causes.push(path.required(missing_message));
    } else if let Err(error) = &expression.program {
        causes.push(path.invalid(format_args!("{:?}", expression.source), error));
    }
}
