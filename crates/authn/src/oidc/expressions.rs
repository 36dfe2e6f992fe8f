//! The CEL expressions that are configured for an issuer: compiles and evaluates them, and converts their results.

use super::config::JwtAuthenticator;
use super::document::Document;
use kybern_api::attributes::UserInfo;
use kybern_cel::decl_type::{DeclType, ObjectType};
use kybern_cel::expression::{ANY_TYPE, BOOL, Expression};
use kybern_cel::value::Value;
use kybern_cel::{Environment, Type};
use kybern_json::json;
use std::sync::Arc;

/// A condition, and the message to report if it is false.
struct Rule {
    expression: Expression,
    message: String,
}

/// The compiled expressions for an issuer. `username`, `groups` and `uid` are `None` unless they are mapped by an
/// expression.
pub(super) struct Expressions {
    claim_rules: Vec<Rule>,
    pub(super) username: Option<Expression>,
    pub(super) groups: Option<Expression>,
    pub(super) uid: Option<Expression>,
    /// The keys of the user's `extra`, each with its expression.
    pub(super) extra: Vec<(String, Expression)>,
    user_rules: Vec<Rule>,
}

impl Expressions {
    /// Compiles the expressions in a validated configuration.
    pub(super) fn compile(config: &JwtAuthenticator) -> Self {
        let mappings = &config.claim_mappings;
        let compile_if_set = |source: &str| (!source.is_empty()).then(|| compile_mapping(source));
        let claim_rules = config.claim_validation_rules.iter().filter(|rule| !rule.expression.is_empty());
        Self {
            claim_rules: claim_rules
                .map(|rule| Rule { expression: compile_claim_rule(&rule.expression), message: rule.message.clone() })
                .collect(),
            username: compile_if_set(&mappings.username.expression),
            groups: compile_if_set(&mappings.groups.expression),
            uid: compile_if_set(&mappings.uid.expression),
            extra: mappings.extra.iter().map(|e| (e.key.clone(), compile_mapping(&e.value_expression))).collect(),
            user_rules: config
                .user_validation_rules
                .iter()
                .map(|rule| Rule { expression: compile_user_rule(&rule.expression), message: rule.message.clone() })
                .collect(),
        }
    }

    /// Checks the claim validation rules.
    pub(super) fn check_claims(&self, claims: &Document) -> Result<(), String> {
        self.claim_rules.iter().try_for_each(|rule| rule.check(claims))
    }

    /// Checks the user validation rules against the user that the claims were mapped to.
    pub(super) fn check_user(&self, user: &UserInfo) -> Result<(), String> {
        if self.user_rules.is_empty() {
            return Ok(());
        }
        let user = json!({"username": user.name, "uid": user.uid, "groups": user.groups, "extra": user.extra});
        let user = Document::from(&user);
        self.user_rules.iter().try_for_each(|rule| rule.check(&user))
    }
}

impl Rule {
    fn check(&self, document: &Document) -> Result<(), String> {
        match self.expression.evaluate(&[Value::dynamic(document.as_json())])? {
            Value::Bool(true) => Ok(()),
            Value::Bool(false) => {
                Err(format!("validation expression '{}' failed: {}", self.expression.source, self.message))
            }
            _ => Err("validation expression must return a boolean".into()),
        }
    }
}

/// Compiles an expression that maps claims to a user attribute. The type of its result is only known at run time.
pub(super) fn compile_mapping(source: &str) -> Expression {
    Expression::compile(source, &claims_environment(), ANY_TYPE)
}

/// Compiles a condition on claims.
pub(super) fn compile_claim_rule(source: &str) -> Expression {
    Expression::compile(source, &claims_environment(), BOOL)
}

/// Compiles a condition on the mapped user.
pub(super) fn compile_user_rule(source: &str) -> Expression {
    let string_list = || Type::list(Type::String);
    let fields = [
        ("username", Type::String),
        ("uid", Type::String),
        ("groups", string_list()),
        ("extra", Type::map(Type::String, string_list())),
    ];
    let fields = fields.map(|(name, ty)| (name.to_owned(), Arc::new(DeclType::simple(ty, 0, 1))));
    let user = Type::Object(Arc::new(ObjectType::new("kubernetes.UserInfo", fields)));
    Expression::compile(source, &Environment::new().with_schemaless_variable("user", user), BOOL)
}

fn claims_environment() -> Environment {
    Environment::new().with_schemaless_variable("claims", Type::map(Type::String, Type::Dyn))
}

/// Returns the string result of a mapping.
pub(super) fn evaluate_string(mapping: &Expression, claims: &Document) -> Result<String, String> {
    match mapping.evaluate(&[Value::dynamic(claims.as_json())])? {
        Value::String(text) => Ok(text.to_string()),
        _ => Err(format!("expression '{}' must return a string", mapping.source)),
    }
}

/// Returns the non-empty strings that a mapping evaluates to. Null counts as an empty list.
pub(super) fn evaluate_string_list(mapping: &Expression, claims: &Document) -> Result<Vec<String>, String> {
    let type_error = || format!("expression '{}' must return a string or a list of strings", mapping.source);
    let mut strings = match mapping.evaluate(&[Value::dynamic(claims.as_json())])? {
        Value::Null => Vec::new(),
        Value::String(text) => vec![text.to_string()],
        Value::List(list) => {
            let as_string = |item| {
                if let Ok(Value::String(text)) = item { Ok(text.to_string()) } else { Err(type_error()) }
            };
            list.iter().map(as_string).collect::<Result<_, _>>()?
        }
        _ => return Err(type_error()),
    };
    strings.retain(|text| !text.is_empty());
    Ok(strings)
}
