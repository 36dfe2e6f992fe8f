//! Pressure stall information (PSI) in `/stats/summary`. Only cgroup v2 has it.

use crate::cgroup::Cgroups;
use jiff::Timestamp;
use kybern_api::meta::time;
use kybern_json::{Value, json};

/// Adds a cgroup's pressure to the entry of the node, a pod or a container.
pub(super) fn add_to_entry(entry: &mut Value, cgroups: &Cgroups, cgroup: &str, now: Timestamp) {
    for resource in ["cpu", "memory", "io"] {
        let file = format!("{resource}.pressure");
        let Some(text) = cgroups.read(cgroup, &file, &file) else { continue };
        if entry.get(resource).is_none() {
            entry[resource] = json!({ "time": time::rfc3339(now) });
        }
        entry[resource]["psi"] = json!({ "some": parse_line(&text, "some"), "full": parse_line(&text, "full") });
    }
}

/// Parses a line such as `some avg10=0.00 avg60=0.00 avg300=0.00 total=123`. As in the kubelet, the total stays in
/// microseconds, and a missing line gives zeros.
fn parse_line(text: &str, prefix: &str) -> Value {
    let line = text.lines().find(|line| line.starts_with(prefix)).unwrap_or_default();
    let field = |name: &str| line.split(' ').find_map(|field| field.strip_prefix(name)).unwrap_or_default();
    let [avg10, avg60, avg300] = ["avg10=", "avg60=", "avg300="].map(|name| field(name).parse::<f64>().unwrap_or(0.0));
    let total: u64 = field("total=").parse().unwrap_or(0);
    json!({ "total": total, "avg10": avg10, "avg60": avg60, "avg300": avg300 })
}
