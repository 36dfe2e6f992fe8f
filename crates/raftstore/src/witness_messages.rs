//! Messages for the program of the witness. It has no API, so the servers pass them on through the peer port, where
//! only members are accepted.

use crate::context::MemberContext;
use crate::membership::members;
use crate::net::peers::ChannelKind;
use crate::node::RaftStore;
use bytes::Bytes;
use kybern_wire::raft as wire;
use std::sync::Arc;
use tonic::{Code, Status};

/// Answers the messages that servers pass on to this member.
#[async_trait::async_trait]
pub trait MessageHandler: Send + Sync + 'static {
    /// Answers a message.
    ///
    /// # Errors
    /// The reason for which it is refused.
    async fn handle(&self, message: Bytes) -> Result<Bytes, String>;
}

/// Reasons for which a message has no answer.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum MessageError {
    /// There is no witness.
    #[error("the cluster has no witness")]
    NoWitness,
    /// The witness has a version that does not know messages.
    #[error("the version of the witness does not know this request")]
    Unsupported,
    /// The witness refuses the message.
    #[error("{0}")]
    Refused(String),
    /// The witness cannot be reached, or has not caught up with the cluster yet.
    #[error("the witness does not respond: {0}")]
    Unavailable(String),
}

impl RaftStore {
    /// Answers the messages to this member from now on. Call it when the member has caught up.
    pub fn set_message_handler(&self, handler: Arc<dyn MessageHandler>) {
        // The first one stays.
        let _ = self.context.message_handler.set(handler);
    }

    /// Passes a message on to the program of the witness, and returns its answer.
    ///
    /// # Errors
    /// See [`MessageError`].
    pub async fn ask_witness(&self, content: Bytes) -> Result<Bytes, MessageError> {
        let context = &self.context;
        let witness = members(context).into_iter().find(|member| member.member.is_witness());
        let witness = witness.ok_or(MessageError::NoWitness)?;
        let call = async {
            let mut client = context.peers.client(&witness.member.peer, ChannelKind::Bulk, Some(witness.id)).await?;
            client.ask_witness(wire::WitnessMessage { content }).await
        };
        let response: Result<_, Status> = call.await;
        response.map(|response| response.into_inner().content).map_err(|status| match status.code() {
            Code::Unimplemented => MessageError::Unsupported,
            Code::InvalidArgument => MessageError::Refused(status.message().to_owned()),
            _ => {
                context.peers.disconnect(&witness.member.peer, ChannelKind::Bulk);
                MessageError::Unavailable(status.message().to_owned())
            }
        })
    }
}

/// Answers a message to this member.
pub(crate) async fn handle_message(context: &MemberContext, message: Bytes) -> Result<Bytes, Status> {
    let handler = context.message_handler.get().ok_or_else(|| Status::unavailable("it has not caught up yet"))?;
    handler.handle(message).await.map_err(Status::invalid_argument)
}
