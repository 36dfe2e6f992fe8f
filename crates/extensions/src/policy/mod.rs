//! Admission policies: CEL expressions that validate requests or change their objects.

mod binding;
mod mutating;
mod strategy;
mod type_check;
mod validating;

pub use binding::{Binding, ParamRef};
pub use mutating::{MutatingPolicy, Mutation, Patch};
pub use strategy::POLICY_STRATEGIES;
pub use type_check::{ExpressionWarning, type_check};
pub use validating::{PolicyDecision, ValidatingPolicy, Violation};

use crate::expression::{Conditions, Expression, ExpressionInputs, compile_variables, environment};
use crate::webhook::MatchResources;
use kybern_api::tree::{list, text};
use kybern_cel::{Environment, Type};
use serde_json::Value;

/// Maximum cost of all expressions of a policy for one binding and one parameter object. For a mutating policy, it
/// applies to each mutation.
const POLICY_COST_BUDGET: u64 = 10_000_000;

/// The common parts of validating and mutating policies.
#[derive(Debug)]
pub struct Policy {
    /// The policy's name.
    pub name: String,
    /// The requests that the policy applies to.
    pub matches: MatchResources,
    /// True if errors are ignored.
    pub ignores_failure: bool,
    /// API version and kind of its parameters.
    pub param_kind: Option<(String, String)>,
    match_conditions: Conditions,
    variables: Vec<Expression>,
}

impl Policy {
    /// Compiles a policy's spec. Also returns the environment of its other expressions.
    fn compile(name: &str, spec: &Value) -> (Self, Environment) {
        let parameters = spec.get("paramKind").filter(|kind| kind.is_object());
        let env = environment(&Type::Dyn, parameters.map(|_| &Type::Dyn));
        let (variables, env) = compile_variables(list(spec, "variables"), env);
        let policy = Self {
            name: name.to_owned(),
            matches: MatchResources::parse(&spec["matchConstraints"], "resourceRules"),
            ignores_failure: spec["failurePolicy"] == "Ignore",
            param_kind: parameters.map(|kind| (text(kind, "apiVersion").to_owned(), text(kind, "kind").to_owned())),
            match_conditions: Conditions::parse(list(spec, "matchConditions"), parameters.is_some()),
            variables,
        };
        (policy, env)
    }

    /// Returns true if the policy has match conditions.
    pub fn has_conditions(&self) -> bool {
        !self.match_conditions.is_empty()
    }

    /// Returns true if all match conditions are true.
    ///
    /// # Errors
    /// If a condition cannot be evaluated and no other condition is false.
    pub fn meets_conditions<'a>(&'a self, inputs: ExpressionInputs<'a>) -> Result<bool, String> {
        self.match_conditions.all_match(&inputs.with_variables(&self.variables))
    }
}
