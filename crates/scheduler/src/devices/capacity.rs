//! The capacities of a device, and the amounts of them that a request consumes.

use kybern_api::meta::quantity::Quantity;
use kybern_api::tree;
use kybern_json::Value;
use smol_str::SmolStr;

/// Amounts of capacities or counters, sorted by name.
pub(crate) type Amounts = Vec<(SmolStr, Quantity)>;

/// One capacity of a device, with its request policy.
#[derive(Debug, PartialEq)]
pub(super) struct Capacity {
    pub(super) name: SmolStr,
    pub(super) total: Quantity,
    default: Option<Quantity>,
    /// The valid amounts in ascending order, or empty.
    valid_values: Vec<Quantity>,
    min: Option<Quantity>,
    max: Option<Quantity>,
    step: Option<Quantity>,
}

/// Returns the quantity at a dotted path.
pub(super) fn quantity_at(parent: &Value, path: &str) -> Option<Quantity> {
    Quantity::from_value(tree::at(parent, path)?).ok()
}

impl Capacity {
    pub(super) fn read(name: &str, capacity: &Value) -> Self {
        let valid_values = tree::list(capacity, "requestPolicy.validValues").iter();
        Self {
            name: name.into(),
            total: quantity_at(capacity, "value").unwrap_or(Quantity::ZERO),
            default: quantity_at(capacity, "requestPolicy.default"),
            valid_values: valid_values.filter_map(|value| Quantity::from_value(value).ok()).collect(),
            min: quantity_at(capacity, "requestPolicy.validRange.min"),
            max: quantity_at(capacity, "requestPolicy.validRange.max"),
            step: quantity_at(capacity, "requestPolicy.validRange.step"),
        }
    }

    /// Returns true if `name` refers to this capacity. The driver's domain is optional.
    pub(super) fn has_name(&self, driver: &str, name: &str) -> bool {
        without_domain(&self.name, driver) == without_domain(name, driver)
    }

    /// Returns this capacity's entry in a list of amounts.
    pub(super) fn amount_in(&self, driver: &str, amounts: &Amounts) -> Option<Quantity> {
        amounts.iter().filter(|(name, _)| self.has_name(driver, name)).map(|(_, amount)| *amount).max()
    }

    /// Returns the amount that a request consumes, or `None` if the capacity or its policy does not allow the request.
    /// A request without an amount consumes the policy's default, or else the whole capacity.
    pub(super) fn consumed_by(&self, requested: Option<Quantity>) -> Option<Quantity> {
        let Some(requested) = requested else { return Some(self.default.unwrap_or(self.total).max(Quantity::ZERO)) };
        let amount = self.round_up(requested)?;
        // The API accepts negative requests, which would add to the capacity that is left.
        (!amount.is_negative() && amount <= self.total && self.max.is_none_or(|max| amount <= max)).then_some(amount)
    }

    fn round_up(&self, requested: Quantity) -> Option<Quantity> {
        match (self.min, self.step) {
            (Some(min), _) if requested < min => Some(min),
            // Kubernetes counts steps in whole units.
            (Some(min), Some(step)) => {
                let shortfall = min.value().checked_sub(requested.value())?.checked_rem_euclid(step.value())?;
                Some(Quantity::from_int(requested.value().checked_add(shortfall)?).formatted_like(step))
            }
            _ if self.valid_values.is_empty() => Some(requested),
            _ => self.valid_values.iter().copied().find(|value| *value >= requested),
        }
    }
}

fn without_domain<'a>(name: &'a str, domain: &str) -> &'a str {
    name.strip_prefix(domain).and_then(|rest| rest.strip_prefix('/')).unwrap_or(name)
}
