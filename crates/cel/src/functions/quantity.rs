//! Resource quantities, such as `100m` or `2Gi`.

use super::{OverloadSpec, arguments};
use crate::cost::Cost;
use crate::error::{EvalError, Result};
use crate::value::Value;
use kybern_api::meta::quantity::Quantity;
use std::cmp::Ordering;
use std::sync::Arc;

pub(super) const TABLE: &[OverloadSpec] = &[
    ("quantity(string) -> Quantity", Cost::Scan, quantity),
    (
        "isQuantity(string) -> bool",
        Cost::Scan,
        |a| arguments!(a, Value::String(text) => Ok(Value::Bool(text.parse::<Quantity>().is_ok()))),
    ),
    (
        "sign(Quantity) -> int",
        Cost::Fixed(1),
        |a| arguments!(a, Value::Quantity(q) => Ok(Value::Int((**q).cmp(&Quantity::ZERO) as i64))),
    ),
    (".isGreaterThan(Quantity, Quantity) -> bool", Cost::Fixed(1), |a| {
        compare(a).map(|order| Value::Bool(order.is_gt()))
    }),
    (".isLessThan(Quantity, Quantity) -> bool", Cost::Fixed(1), |a| compare(a).map(|order| Value::Bool(order.is_lt()))),
    (".compareTo(Quantity, Quantity) -> int", Cost::Fixed(1), |a| compare(a).map(|order| Value::Int(order as i64))),
    (
        ".asApproximateFloat(Quantity) -> double",
        Cost::Fixed(1),
        |a| arguments!(a, Value::Quantity(q) => Ok(Value::Double(q.to_f64()))),
    ),
    (".asInteger(Quantity) -> int", Cost::Fixed(1), |a| {
        arguments!(a, Value::Quantity(q) => match q.is_integer() {
            true => Ok(Value::Int(q.value())),
            false => Err(EvalError::new("cannot convert value to integer")),
        })
    }),
    (
        ".isInteger(Quantity) -> bool",
        Cost::Fixed(1),
        |a| arguments!(a, Value::Quantity(q) => Ok(Value::Bool(q.is_integer()))),
    ),
    (".add(Quantity, Quantity) -> Quantity", Cost::Fixed(1), |a| apply_arithmetic(a, |left, right| left + right)),
    (".add(Quantity, int) -> Quantity", Cost::Fixed(1), |a| apply_arithmetic(a, |left, right| left + right)),
    (".sub(Quantity, Quantity) -> Quantity", Cost::Fixed(1), |a| apply_arithmetic(a, |left, right| left - right)),
    (".sub(Quantity, int) -> Quantity", Cost::Fixed(1), |a| apply_arithmetic(a, |left, right| left - right)),
];

fn quantity<'a>(arguments: &[Value<'a>]) -> Result<Value<'a>> {
    let [Value::String(text)] = arguments else { return Err(EvalError::NoSuchOverload) };
    let quantity = text.parse::<Quantity>().map_err(|e| EvalError::new(e.to_string()))?;
    Ok(Value::Quantity(Arc::new(quantity)))
}

fn compare(arguments: &[Value<'_>]) -> Result<Ordering> {
    arguments!(arguments, Value::Quantity(a), Value::Quantity(b) => Ok(a.cmp(b)))
}

fn apply_arithmetic<'a>(arguments: &[Value<'a>], operation: fn(Quantity, Quantity) -> Quantity) -> Result<Value<'a>> {
    let (a, b) = match arguments {
        [Value::Quantity(a), Value::Quantity(b)] => (**a, **b),
        [Value::Quantity(a), Value::Int(b)] => (**a, Quantity::from_int(*b)),
        _ => return Err(EvalError::NoSuchOverload),
    };
    Ok(Value::Quantity(Arc::new(operation(a, b))))
}
