//! Notifies pods of changes to their devices.

use crate::pods::Command;
use tokio::sync::mpsc;

/// Triggers pod syncs. The default notifier does nothing.
#[derive(Debug, Clone, Default)]
pub struct PodNotifier(Option<mpsc::Sender<Command>>);

impl PodNotifier {
    /// Creates a notifier that sends commands to the pod workers through this channel.
    pub fn new(commands: mpsc::Sender<Command>) -> Self {
        Self(Some(commands))
    }

    /// Triggers a sync of the pods with these UIDs, so that their workers check the devices and report the pods'
    /// status.
    pub fn notify(&self, uids: Vec<String>) {
        let Some(commands) = self.0.clone().filter(|_| !uids.is_empty()) else { return };
        tokio::spawn(async move {
            for uid in uids {
                // Sending only fails when the agent is shutting down.
                commands.send(Command::Sync { uid }).await.ok();
            }
        });
    }
}
