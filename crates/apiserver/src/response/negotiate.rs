//! Negotiates the representation and the media type of a response.

use crate::request::query::{Query, unsupported_option};
use http::{HeaderMap, header};
use kybern_api::codec;
use kybern_api::error::{Reason, Status};

/// A media type in which objects are sent.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum MediaType {
    /// `application/json`
    Json,
    /// `application/yaml`
    Yaml,
    /// `application/vnd.kubernetes.protobuf`
    Protobuf,
}

impl MediaType {
    /// Returns the Content-Type.
    pub fn as_str(self) -> &'static str {
        match self {
            Self::Json => "application/json",
            Self::Yaml => "application/yaml",
            Self::Protobuf => codec::PROTOBUF,
        }
    }
}

/// The part of an object that a table row includes.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum IncludeObjectPolicy {
    /// Its metadata.
    Metadata,
    /// Nothing.
    None,
    /// The whole object.
    Object,
}

/// The representation of objects.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Representation {
    /// The object itself.
    Object,
    /// A table row that describes the object.
    Table(IncludeObjectPolicy),
    /// Only the object's metadata.
    PartialObjectMetadata,
}

impl Representation {
    /// Returns the number that identifies the representation in a `FrameKey`, the cache key for encoded watch events.
    pub fn frame_key_bits(self) -> u8 {
        match self {
            Self::Object => 0,
            Self::Table(IncludeObjectPolicy::Metadata) => 1,
            Self::Table(IncludeObjectPolicy::None) => 2,
            Self::Table(IncludeObjectPolicy::Object) => 3,
            Self::PartialObjectMetadata => 4,
        }
    }
}

/// The version of `meta.k8s.io` for Table and PartialObjectMetadata responses. The versions differ only in name.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum MetaVersion {
    /// `v1`
    V1,
    /// `v1beta1`, which older dashboards request.
    V1beta1,
}

impl MetaVersion {
    fn by_name(name: &str) -> Option<Self> {
        match name {
            "v1" => Some(Self::V1),
            "v1beta1" => Some(Self::V1beta1),
            _ => None,
        }
    }

    /// Returns the `apiVersion`.
    pub fn api_version(self) -> &'static str {
        match self {
            Self::V1 => "meta.k8s.io/v1",
            Self::V1beta1 => "meta.k8s.io/v1beta1",
        }
    }
}

/// The result of the negotiation.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct ResponseFormat {
    /// The media type.
    pub media: MediaType,
    /// The representation.
    pub representation: Representation,
    /// The version of `meta.k8s.io` for a Table or PartialObjectMetadata.
    pub meta_version: MetaVersion,
    /// True if the client asked for a PartialObjectMetadataList, and not for a PartialObjectMetadata.
    pub wants_partial_list: bool,
    /// True for indented output.
    pub pretty: bool,
    /// True when the client accepts gzip.
    pub gzip: bool,
    /// True if a watch is sent over a WebSocket, with one message per event.
    pub websocket: bool,
}

impl Default for ResponseFormat {
    fn default() -> Self {
        Self {
            media: MediaType::Json,
            representation: Representation::Object,
            meta_version: MetaVersion::V1,
            wants_partial_list: false,
            pretty: false,
            gzip: false,
            websocket: false,
        }
    }
}

const NOT_ACCEPTABLE_MESSAGE: &str = "only the following media types are accepted: \
    application/json, application/yaml, application/vnd.kubernetes.protobuf";
/// The 406 error message for kinds that have no protobuf encoding.
pub(super) const NO_PROTOBUF: &str = "only the following media types are accepted: application/json, application/yaml";
const META_GROUP: &str = "meta.k8s.io";

/// The formats that an endpoint offers.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum OfferedFormats {
    /// Objects of one kind, which can also be sent as a Table or as PartialObjectMetadata.
    Objects {
        /// True if the kind has a protobuf encoding.
        protobuf: bool,
    },
    /// A document that cannot be sent as a Table or as PartialObjectMetadata, such as a Status or a discovery document.
    Document,
    /// A document that is always JSON.
    Json,
}

/// Selects the client's preferred clause of the Accept header among those that the endpoint can serve.
///
/// # Errors
/// 406 if no clause can be served, 422 for an unknown `includeObject`.
pub fn negotiate(
    headers: &HeaderMap,
    query: &Query,
    offered_formats: OfferedFormats,
) -> Result<ResponseFormat, Status> {
    // A header that is not ASCII becomes `?`, which matches no media type.
    let accept = headers.get(header::ACCEPT).map(|value| value.to_str().unwrap_or("?")).unwrap_or_default();
    let chosen =
        if accept.is_empty() { Some(ResponseFormat::default()) } else { select_clause(accept, offered_formats) };
    let not_acceptable_message = match offered_formats {
        OfferedFormats::Objects { protobuf: false } => NO_PROTOBUF,
        OfferedFormats::Objects { protobuf: true } | OfferedFormats::Document => NOT_ACCEPTABLE_MESSAGE,
        OfferedFormats::Json => "only the following media types are accepted: application/json",
    };
    let mut chosen = chosen.ok_or_else(|| Status::new(Reason::NotAcceptable, not_acceptable_message))?;
    if let Representation::Table(include) = &mut chosen.representation {
        *include = self::parse_include_object(query)?;
    }
    chosen.pretty |= wants_pretty(headers, query);
    chosen.gzip = accepts_gzip(headers);
    chosen.websocket = kybern_stream::negotiate::is_websocket(headers);
    Ok(chosen)
}

/// Negotiates the format of objects with the OpenAPI definition `schema`. Looks up whether they have a protobuf
/// encoding only if that can affect the result.
///
/// # Errors
/// See [`negotiate`].
pub(crate) fn negotiate_for_schema(headers: &HeaderMap, query: &Query, schema: &str) -> Result<ResponseFormat, Status> {
    match negotiate(headers, query, OfferedFormats::Objects { protobuf: true }) {
        Ok(format) if format.media != MediaType::Protobuf => Ok(format),
        result if codec::has_protobuf(schema) => result,
        _ => negotiate(headers, query, OfferedFormats::Objects { protobuf: false }),
    }
}

/// The media types of responses, in the order in which wildcards select them.
const MEDIA_TYPES: [MediaType; 3] = [MediaType::Json, MediaType::Yaml, MediaType::Protobuf];

fn select_clause(accept: &str, offered_formats: OfferedFormats) -> Option<ResponseFormat> {
    let mut clauses: Vec<Clause<'_>> = accept.split(',').map(Clause::new).collect();
    // The only wildcard that Kubernetes' router accepts is `*/*`, so `application/*` counts only if the header also
    // lists a supported type.
    if !clauses.iter().any(|c| c.media == "*/*" || c.is_supported_type()) {
        return None;
    }
    // The sort is stable: the first of several equal clauses wins.
    clauses.sort_by_key(|clause| (std::cmp::Reverse(clause.quality), clause.media.contains('*')));
    clauses.iter().find_map(|clause| MEDIA_TYPES.into_iter().find_map(|media| clause.negotiate(media, offered_formats)))
}

/// One clause of an Accept header.
struct Clause<'a> {
    media: &'a str,
    /// The quality in thousandths.
    quality: u16,
    parameters: Vec<(&'a str, &'a str)>,
}

impl<'a> Clause<'a> {
    fn new(text: &'a str) -> Self {
        let mut parts = text.split(';').map(str::trim);
        let media = parts.next().unwrap_or_default();
        let parameters: Vec<_> = parts.filter_map(|part| part.split_once('=')).collect();
        let quality = parameters.iter().find(|(name, _)| *name == "q").and_then(|(_, q)| q.parse::<f32>().ok());
        Self { media, quality: (quality.unwrap_or(1.0).clamp(0.0, 1.0) * 1000.0) as u16, parameters }
    }

    fn is_supported_type(&self) -> bool {
        MEDIA_TYPES.into_iter().any(|media| self.is_exactly(media))
    }

    fn is_exactly(&self, media: MediaType) -> bool {
        self.media == media.as_str()
            || media == MediaType::Yaml && matches!(self.media, "text/yaml" | "application/x-yaml")
    }

    /// Returns the result for `media`, if this clause accepts it and the endpoint offers it.
    fn negotiate(&self, media: MediaType, offered_formats: OfferedFormats) -> Option<ResponseFormat> {
        let is_accepted = self.is_exactly(media) || matches!(self.media, "*/*" | "application/*");
        if !is_accepted || offered_formats == OfferedFormats::Json && media != MediaType::Json {
            return None;
        }
        let parameter = |name: &str| self.parameters.iter().find(|(key, _)| *key == name).map(|(_, value)| *value);
        if parameter("stream").is_some_and(|stream| stream != "watch" || media == MediaType::Yaml) {
            return None;
        }
        let (representation, meta_version) = match (parameter("as"), parameter("g"), parameter("v")) {
            (None, None, None) => (Representation::Object, MetaVersion::V1),
            (Some(kind), Some(META_GROUP), Some(version))
                if matches!(offered_formats, OfferedFormats::Objects { .. }) =>
            {
                let representation = match kind {
                    "Table" if media != MediaType::Protobuf => Representation::Table(IncludeObjectPolicy::Metadata),
                    "PartialObjectMetadata" | "PartialObjectMetadataList" => Representation::PartialObjectMetadata,
                    _ => return None,
                };
                (representation, MetaVersion::by_name(version)?)
            }
            _ => return None,
        };
        // Only full objects need the kind's own protobuf message. PartialObjectMetadata has one for every kind.
        if media == MediaType::Protobuf
            && offered_formats == (OfferedFormats::Objects { protobuf: false })
            && representation == Representation::Object
        {
            return None;
        }
        Some(ResponseFormat {
            media,
            representation,
            meta_version,
            wants_partial_list: parameter("as") == Some("PartialObjectMetadataList"),
            pretty: parameter("pretty") == Some("1"),
            ..ResponseFormat::default()
        })
    }
}

fn parse_include_object(query: &Query) -> Result<IncludeObjectPolicy, Status> {
    match query.get("includeObject") {
        None | Some("Metadata") => Ok(IncludeObjectPolicy::Metadata),
        Some("None") => Ok(IncludeObjectPolicy::None),
        Some("Object") => Ok(IncludeObjectPolicy::Object),
        Some(v) => Err(unsupported_option("TableOptions", "includeObject", v, &["Metadata", "None", "Object"])),
    }
}

fn wants_pretty(headers: &HeaderMap, query: &Query) -> bool {
    if let Some(value) = query.get("pretty") {
        return matches!(value, "1" | "t" | "T" | "true" | "True" | "TRUE");
    }
    let agent = headers.get(header::USER_AGENT).and_then(|v| v.to_str().ok()).unwrap_or_default();
    ["curl", "Wget", "Mozilla/5.0"].iter().any(|a| agent.starts_with(a))
}

/// Returns true if the Accept-Encoding header lists gzip. A weight of zero means "not acceptable" (RFC 9110, 12.4.2).
pub(crate) fn accepts_gzip(headers: &HeaderMap) -> bool {
    let accept_encoding = headers.get(header::ACCEPT_ENCODING).and_then(|v| v.to_str().ok()).unwrap_or_default();
    let is_zero_weight = |parameter: &str| parameter.strip_prefix("q=").is_some_and(|q| q.parse::<f32>() == Ok(0.0));
    accept_encoding.split(',').any(|coding| {
        let mut parts = coding.split(';').map(str::trim);
        parts.next() == Some("gzip") && !parts.any(is_zero_weight)
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    fn negotiate_accept(
        accept: &str,
        offered_formats: OfferedFormats,
    ) -> Result<(MediaType, Representation, MetaVersion), u16> {
        let mut headers = HeaderMap::new();
        headers.insert(header::ACCEPT, accept.parse().expect("a header"));
        negotiate(&headers, &Query::default(), offered_formats)
            .map(|n| (n.media, n.representation, n.meta_version))
            .map_err(|s| s.code)
    }

    #[test]
    fn preferred_supported_clause_is_selected() {
        use {MediaType::*, MetaVersion::*, Representation::*};
        let table = Table(IncludeObjectPolicy::Metadata);
        let cases = [
            ("", Ok((Json, Object, V1))),
            ("*/*", Ok((Json, Object, V1))),
            ("application/yaml", Ok((Yaml, Object, V1))),
            ("application/json;as=Table;v=v1;g=meta.k8s.io,application/json", Ok((Json, table, V1))),
            ("application/json;as=Table;v=v9;g=meta.k8s.io,application/json", Ok((Json, Object, V1))),
            ("application/json;as=Table;v=v1beta1;g=meta.k8s.io", Ok((Json, table, V1beta1))),
            ("application/yaml;as=Table;v=v1;g=meta.k8s.io", Ok((Yaml, table, V1))),
            ("application/json;as=Table;v=v1", Err(406)),
            ("application/vnd.kubernetes.protobuf,application/json", Ok((Protobuf, Object, V1))),
            ("application/json,application/vnd.kubernetes.protobuf", Ok((Json, Object, V1))),
            ("application/json;q=0.5,application/yaml;q=0.9", Ok((Yaml, Object, V1))),
            ("*/*,application/yaml", Ok((Yaml, Object, V1))),
            ("application/json;as=PartialObjectMetadataList;g=meta.k8s.io;v=v1", Ok((Json, PartialObjectMetadata, V1))),
            (
                "application/vnd.kubernetes.protobuf;as=PartialObjectMetadata;g=meta.k8s.io;v=v1beta1",
                Ok((Protobuf, PartialObjectMetadata, V1beta1)),
            ),
            ("application/vnd.kubernetes.protobuf;stream=watch", Ok((Protobuf, Object, V1))),
            ("application/json;stream=other", Err(406)),
            ("text/html, application/vnd.kubernetes.protobuf", Ok((Protobuf, Object, V1))),
            ("application/vnd.kubernetes.protobuf;as=Table;g=meta.k8s.io;v=v1", Err(406)),
            ("application/*", Err(406)),
            ("text/html", Err(406)),
        ];
        for (accept, expected) in cases {
            assert_eq!(negotiate_accept(accept, OfferedFormats::Objects { protobuf: true }), expected, "{accept}");
        }
    }

    #[test]
    fn endpoints_serve_only_the_formats_they_offer() {
        use {MediaType::*, MetaVersion::V1, Representation::*};
        let no_protobuf = OfferedFormats::Objects { protobuf: false };
        let partial = "application/vnd.kubernetes.protobuf;as=PartialObjectMetadata;g=meta.k8s.io;v=v1";
        let cases = [
            ("application/vnd.kubernetes.protobuf", no_protobuf, Err(406)),
            ("application/vnd.kubernetes.protobuf,application/json", no_protobuf, Ok((Json, Object, V1))),
            (partial, no_protobuf, Ok((Protobuf, PartialObjectMetadata, V1))),
            (partial, OfferedFormats::Document, Err(406)),
            (
                "application/json;as=Table;v=v1;g=meta.k8s.io,application/json",
                OfferedFormats::Document,
                Ok((Json, Object, V1)),
            ),
            ("application/vnd.kubernetes.protobuf", OfferedFormats::Document, Ok((Protobuf, Object, V1))),
            ("application/yaml", OfferedFormats::Json, Err(406)),
            ("application/yaml,*/*", OfferedFormats::Json, Ok((Json, Object, V1))),
        ];
        for (accept, offered_formats, expected) in cases {
            assert_eq!(negotiate_accept(accept, offered_formats), expected, "{accept} {offered_formats:?}");
        }
    }

    #[test]
    fn gzip_with_a_weight_of_zero_is_not_accepted() {
        let headers = |value| HeaderMap::from_iter([(header::ACCEPT_ENCODING, http::HeaderValue::from_static(value))]);
        for value in ["gzip", "br, gzip;q=0.5", "br;q=0,gzip"] {
            assert!(accepts_gzip(&headers(value)), "{value}");
        }
        for value in ["", "br", "gzip;q=0", "br, gzip; q=0.0"] {
            assert!(!accepts_gzip(&headers(value)), "{value}");
        }
    }

    #[test]
    fn negotiating_for_a_schema_offers_protobuf_only_if_the_schema_has_it() {
        let accept_headers = [
            "",
            "*/*",
            "text/html",
            "application/yaml",
            "application/vnd.kubernetes.protobuf",
            "application/vnd.kubernetes.protobuf,application/json",
            "application/vnd.kubernetes.protobuf;as=PartialObjectMetadata;g=meta.k8s.io;v=v1",
        ];
        let query = Query::default();
        for (schema, protobuf) in [("io.k8s.api.core.v1.Pod", true), ("com.example.v1.Widget", false)] {
            for accept in accept_headers {
                let headers = HeaderMap::from_iter([(header::ACCEPT, http::HeaderValue::from_static(accept))]);
                let expected = negotiate(&headers, &query, OfferedFormats::Objects { protobuf });
                assert_eq!(negotiate_for_schema(&headers, &query, schema), expected, "{schema} {accept}");
            }
        }
    }
}
