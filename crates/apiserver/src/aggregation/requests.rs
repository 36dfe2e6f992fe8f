//! Sends requests from in-process components (controllers, autoscaling) to extension API servers.

use super::aggregator::Aggregator;
use super::client::Connector;
use super::headers::set_user;
use super::services::RemoteApi;
use crate::error::not_allowed;
use crate::request::authorized::AuthorizedRequest;
use crate::request::body::RequestBody;
use crate::request::info::Verb;
use crate::response::body::Body;
use crate::response::{ListPage, VerbOutput};
use bytes::Bytes;
use http::{HeaderValue, Method, Request, StatusCode, Uri, header};
use kybern_api::attributes::UserInfo;
use kybern_api::error::{Reason, Status};
use kybern_client::codec::{parse_object, parse_page};
use kybern_client::http::{object_path, push_query};
use kybern_client::transport::Resource;
use kybern_client::write::{DeleteOptions, Propagation};
use kybern_json::json;
use std::time::Duration;

const JSON: &str = "application/json";
const TIMEOUT: Duration = Duration::from_secs(30);
/// Maximum size of a response in bytes.
const MAX_RESPONSE_BYTES: usize = 64 << 20;

/// Sends an authorized request to an extension API server.
///
/// # Errors
/// The Status that the extension API server returned. Returns 405 for watch requests, because no component needs them.
pub(crate) async fn send_request(
    aggregator: &Aggregator,
    api: &RemoteApi,
    auth: &AuthorizedRequest,
    payload: RequestBody,
) -> Result<VerbOutput, Status> {
    let attributes = &auth.attributes;
    let client = RemoteClient { connector: &aggregator.connector, api, user: &attributes.user };
    let resource = Resource::new(&attributes.group, &attributes.version, &attributes.resource);
    // In a list request, the name comes from the field selector and must not be part of the path.
    let name = if auth.verb == Verb::List { "" } else { &attributes.name };
    let mut path = object_path(&resource, &attributes.namespace, name, &attributes.subresource);
    push_query(&mut path, auth.query.pairs());
    if auth.verb == Verb::DeleteCollection {
        if aggregator.document(api).lacks_verb(&attributes.resource, "deletecollection") {
            client.delete_each(&resource, &attributes.namespace, &path).await?;
        } else {
            client.delete_collection(&resource, &attributes.namespace, &path, payload).await?;
        }
        return Ok(VerbOutput::Tree(json!({}), 200));
    }
    let method = match auth.verb {
        Verb::Get | Verb::List => Method::GET,
        Verb::Create => Method::POST,
        Verb::Update => Method::PUT,
        Verb::Patch => Method::PATCH,
        Verb::Delete => Method::DELETE,
        verb => return Err(not_allowed(&attributes.group, &attributes.resource, verb)),
    };
    let response = client.call(method, &path, payload).await?;
    Ok(match auth.verb {
        Verb::Get => VerbOutput::Object(parse_object(&response)?, 200),
        Verb::List => {
            let page = parse_page(&response)?;
            let continue_token = Some(page.continue_token).filter(|token| !token.is_empty());
            VerbOutput::List(ListPage {
                revision: page.revision,
                items: page.items,
                continue_token,
                remaining_item_count: None,
            })
        }
        _ => {
            let decode_error = |e| Status::internal(format!("cannot decode the extension API server's response: {e}"));
            VerbOutput::Tree(kybern_json::from_slice(&response).map_err(decode_error)?, 200)
        }
    })
}

/// Sends a user's requests to an extension API server.
struct RemoteClient<'a> {
    connector: &'a Connector,
    api: &'a RemoteApi,
    user: &'a UserInfo,
}

impl RemoteClient<'_> {
    /// Deletes the collection at `path`. If the server does not support `deletecollection`, deletes the objects one by
    /// one.
    async fn delete_collection(
        &self,
        resource: &Resource,
        namespace: &str,
        path: &str,
        payload: RequestBody,
    ) -> Result<(), Status> {
        match self.call(Method::DELETE, path, payload).await {
            Err(status) if is_not_found_or_unsupported(&status) => self.delete_each(resource, namespace, path).await,
            result => result.map(drop),
        }
    }

    /// Lists the collection at `path` and deletes its objects one by one.
    async fn delete_each(&self, resource: &Resource, namespace: &str, path: &str) -> Result<(), Status> {
        let list = match self.call(Method::GET, path, RequestBody::default()).await {
            Err(status) if is_not_found_or_unsupported(&status) => return Ok(()),
            list => list?,
        };
        let options = DeleteOptions { propagation: Some(Propagation::Background), ..DeleteOptions::default() };
        let body = RequestBody { content_type: JSON.to_owned(), bytes: options.to_json().to_string().into() };
        for object in parse_page(&list)?.items {
            let path = object_path(resource, namespace, &object.metadata.name, "");
            match self.call(Method::DELETE, &path, body.clone()).await {
                Err(status) if !is_not_found_or_unsupported(&status) => return Err(status),
                _ => {}
            }
        }
        Ok(())
    }

    async fn call(&self, method: Method, path: &str, payload: RequestBody) -> Result<Bytes, Status> {
        let unavailable = |message: String| Status::new(Reason::ServiceUnavailable, message);
        if !self.api.is_available {
            return Err(unavailable("service unavailable".into()));
        }
        let RequestBody { content_type, bytes } = payload;
        let mut request = Request::new(if bytes.is_empty() { Body::empty() } else { Body::full(bytes) });
        *request.method_mut() = method;
        *request.uri_mut() = path.parse::<Uri>().map_err(|e| Status::bad_request(e.to_string()))?;
        let headers = request.headers_mut();
        headers.insert(header::ACCEPT, HeaderValue::from_static(JSON));
        if !content_type.is_empty() {
            let media_type = HeaderValue::try_from(content_type).map_err(|e| Status::bad_request(e.to_string()))?;
            headers.insert(header::CONTENT_TYPE, media_type);
        }
        set_user(headers, self.user).map_err(unavailable)?;
        let exchange = async {
            let (parts, body) = self.api.server.send(self.connector, request).await?.into_parts();
            let body = self.connector.read_body(body, MAX_RESPONSE_BYTES).await?;
            Ok::<_, String>((parts.status, body))
        };
        let result = tokio::time::timeout(TIMEOUT, exchange).await;
        let result = result.unwrap_or_else(|_| Err("context deadline exceeded".into()));
        let unreachable_error = |message| unavailable(format!("error trying to reach service: {message}"));
        let (status, body) = result.map_err(unreachable_error)?;
        if status.is_success() { Ok(body) } else { Err(error_status(status, &body)) }
    }
}

/// Returns true if the object or collection does not exist, or the server does not support the method for it.
fn is_not_found_or_unsupported(status: &Status) -> bool {
    matches!(status.reason, Reason::NotFound | Reason::MethodNotAllowed)
}

/// Returns the Status in an error response. If the body is not a Status, creates one with the body as its message.
fn error_status(status: StatusCode, body: &[u8]) -> Status {
    let code = status.as_u16();
    Status::from_json(code, body).unwrap_or_else(|| {
        let reason = match status {
            StatusCode::NOT_FOUND => Reason::NotFound,
            StatusCode::FORBIDDEN => Reason::Forbidden,
            StatusCode::METHOD_NOT_ALLOWED => Reason::MethodNotAllowed,
            _ => Reason::ServiceUnavailable,
        };
        Status { code, ..Status::new(reason, String::from_utf8_lossy(body).trim().to_owned()) }
    })
}
