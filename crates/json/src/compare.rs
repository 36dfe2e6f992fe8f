//! Compares values with strings, numbers and booleans: `pod["status"]["phase"] == "Running"`.

use crate::Value;

/// Implements `==` between `Value` and each type, in both directions. `$is_equal` compares `$value` with `$other`.
macro_rules! comparable {
    ($($ty:ty),+: |$value:ident, $other:ident| $is_equal:expr) => {$(
        impl PartialEq<$ty> for Value {
            fn eq(&self, $other: &$ty) -> bool {
                let $value = self;
                $is_equal
            }
        }

        impl PartialEq<Value> for $ty {
            fn eq(&self, value: &Value) -> bool {
                *value == *self
            }
        }
    )+};
}

/// Implements `==` between `&Value` and each type.
macro_rules! comparable_by_reference {
    ($($ty:ty),+) => {$(
        impl PartialEq<$ty> for &Value {
            fn eq(&self, other: &$ty) -> bool {
                **self == *other
            }
        }
    )+};
}

comparable!(str, &str, String: |value, text| value.as_str() == Some(text));
comparable!(bool: |value, flag| value.as_bool() == Some(*flag));
comparable!(f64: |value, number| value.as_f64() == Some(*number));
comparable!(i64: |value, number| value.as_i64() == Some(*number));
comparable!(i32: |value, number| *value == i64::from(*number));
comparable!(u64: |value, number| value.as_u64() == Some(*number));
comparable!(u8, u16, u32: |value, number| *value == u64::from(*number));
comparable!(usize: |value, number| *value == *number as u64);
comparable_by_reference!(bool, f64, i32, i64, u8, u16, u32, u64, usize);
