//! Converts a verb's output to bytes: media types, representations and bodies.

pub mod body;
pub mod list;
pub mod negotiate;
pub mod partial;
pub(crate) mod protobuf_list;
pub mod respond;
pub mod table;
pub mod watch;
pub(crate) mod websocket;

pub use body::Body;
pub use negotiate::{MediaType, Representation, ResponseFormat};

use crate::conversion::watch::ResourceWatcher;
use kybern_api::object::Object;
use kybern_json::Value;

/// The output of a verb, before it is rendered for a listener.
#[derive(Debug)]
pub enum VerbOutput {
    /// An object of the requested kind, and the HTTP status code.
    Object(Object, u16),
    /// A JSON object of another kind (a Status, a Scale, a review), and the HTTP status code.
    Tree(Value, u16),
    /// A collection.
    List(ListPage),
    /// A stream of changes.
    Watch(Box<ResourceWatcher>),
}

impl VerbOutput {
    /// Returns the HTTP status code.
    pub fn code(&self) -> u16 {
        match self {
            Self::Object(_, code) | Self::Tree(_, code) => *code,
            Self::List(_) | Self::Watch(_) => 200,
        }
    }
}

/// A page of a collection at one revision.
#[derive(Debug)]
pub struct ListPage {
    /// The revision.
    pub revision: u64,
    /// The objects.
    pub items: Vec<Object>,
    /// The token with which the client requests the next page.
    pub continue_token: Option<String>,
    /// The number of objects after this page, if known.
    pub remaining_item_count: Option<u64>,
}
