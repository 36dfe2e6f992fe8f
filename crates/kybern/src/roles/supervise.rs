//! Restarts the background tasks of a server when they panic.

use kybern_node_support::supervise::{panics, restart_until_cancelled};
use prometheus_client::collector::Collector;
use prometheus_client::encoding::{DescriptorEncoder, EncodeMetric};
use prometheus_client::metrics::MetricType;
use prometheus_client::metrics::counter::ConstCounter;
use prometheus_client::registry::Registry;
use tokio::task::JoinHandle;
use tokio_util::sync::CancellationToken;

/// Adds the number of panics to a server's metrics, under the same name as on nodes.
pub(super) fn register(registry: &mut Registry) {
    registry.register_collector(Box::new(PanicCollector));
}

#[derive(Debug)]
struct PanicCollector;

impl Collector for PanicCollector {
    fn encode(&self, mut encoder: DescriptorEncoder<'_>) -> Result<(), std::fmt::Error> {
        let help = "Panics of background tasks.";
        let mut family = encoder.encode_descriptor("kybern_agent_task_panics", help, None, MetricType::Counter)?;
        for (task, count) in panics() {
            ConstCounter::new(count).encode(family.encode_family(&[("task", task)])?)?;
        }
        Ok(())
    }
}

/// Spawns a task that is restarted as in [`restart_until_cancelled`].
pub(super) fn spawn<F>(
    task: &'static str,
    cancel: &CancellationToken,
    start: impl FnMut(CancellationToken) -> F + Send + 'static,
) -> JoinHandle<()>
where
    F: Future<Output = ()> + Send + 'static,
{
    tokio::spawn(restart_until_cancelled(cancel.clone(), task, start))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test(start_paused = true)]
    async fn a_task_that_panics_is_counted_and_restarted() {
        let mut previous_tokens: Vec<CancellationToken> = Vec::new();
        let task = spawn("test-restart", &CancellationToken::new(), move |token| {
            assert!(previous_tokens.iter().all(CancellationToken::is_cancelled) && !token.is_cancelled());
            previous_tokens.push(token);
            let runs = previous_tokens.len();
            async move { assert!(runs > 2, "an injected panic") }
        });
        task.await.unwrap();
        let (mut registry, mut text) = (Registry::default(), String::new());
        register(&mut registry);
        prometheus_client::encoding::text::encode(&mut text, &registry).unwrap();
        assert!(text.contains("kybern_agent_task_panics_total{task=\"test-restart\"} 2\n"), "{text}");
    }

    #[tokio::test(start_paused = true)]
    async fn a_cancelled_task_is_not_restarted() {
        let cancel = CancellationToken::new();
        let task = spawn("test-cancel", &cancel, |token| async move {
            token.cancelled().await;
            panic!("an injected panic");
        });
        cancel.cancel();
        task.await.unwrap();
        assert_eq!(panics()["test-cancel"], 1);
    }
}
