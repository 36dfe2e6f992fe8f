//! Resolves pod counts that are given either as an integer or as a percentage.

use k8s_openapi::apimachinery::pkg::util::intstr::IntOrString;

/// The rounding direction when a percentage does not yield a whole number.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Rounding {
    /// Rounds up.
    Up,
    /// Rounds down.
    Down,
}

/// Returns `value` itself if it is an integer, or else that percentage of `total`. Invalid percentages, which
/// validation rejects, count as 0.
pub(crate) fn scaled_value(value: &IntOrString, total: i32, rounding: Rounding) -> i32 {
    let percent = match value {
        IntOrString::Int(n) => return (*n).max(0),
        IntOrString::String(s) => s.trim_end_matches('%').parse::<i64>().unwrap_or(0),
    };
    let scaled = i64::from(total.max(0)).saturating_mul(percent.max(0));
    let rounded = match rounding {
        Rounding::Up => scaled.saturating_add(99) / 100,
        Rounding::Down => scaled / 100,
    };
    i32::try_from(rounded).unwrap_or(i32::MAX)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn percentages_are_rounded_and_never_overflow() {
        let percent = |s: &str| IntOrString::String(s.into());
        assert_eq!(scaled_value(&percent("25%"), 3, Rounding::Up), 1);
        assert_eq!(scaled_value(&percent("25%"), 3, Rounding::Down), 0);
        assert_eq!(scaled_value(&percent("100%"), 7, Rounding::Down), 7);
        assert_eq!(scaled_value(&IntOrString::Int(2), 7, Rounding::Down), 2);
        assert_eq!(scaled_value(&IntOrString::Int(-2), 7, Rounding::Down), 0);
        assert_eq!(scaled_value(&percent("200%"), i32::MAX, Rounding::Up), i32::MAX);
        assert_eq!(scaled_value(&percent("9223372036854775807%"), i32::MAX, Rounding::Up), i32::MAX);
        assert_eq!(scaled_value(&percent("much"), 7, Rounding::Up), 0);
    }
}
