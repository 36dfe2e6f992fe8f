//! The DNS server, which listens on the cluster's DNS address over UDP and TCP.

mod permits;
mod sockets;

use super::cache::Cache;
use super::custom::CustomConfig;
use super::forward::{DnsReply, Question, Upstream};
use super::system_resolver::SystemResolver;
use super::zone::{Answer, QueryType, Zone, parse_reverse_name};
use arc_swap::ArcSwap;
use hickory_proto::op::{Edns, Metadata, OpCode, ResponseCode};
use hickory_proto::rr::rdata::{A, AAAA, CNAME, PTR, SOA, SRV, TXT};
use hickory_proto::rr::{Name, RData, Record, RecordType};
use hickory_server::server::{Request, ResponseHandle, ResponseHandler};
use hickory_server::zone_handler::MessageResponseBuilder;
use kybern_api::net::IpFamily;
use kybern_supervise as supervise;
use parking_lot::RwLock;
use permits::Permits;
use std::net::IpAddr;
use std::str::FromStr;
use std::sync::Arc;

/// The TTL of cluster names in seconds, as in CoreDNS.
const TTL: u32 = 5;
/// Bounds the memory for queries that wait for an upstream server. Further ones fail at once.
const MAX_FORWARDED_QUERIES: usize = 4096;
/// The longest chain of ExternalName Services that is followed. The limit also breaks loops.
const MAX_ALIASES: usize = 8;

/// A DNS server that answers from the cluster's zone and forwards other queries. Cheap to clone.
#[derive(Debug, Clone)]
pub struct DnsServer {
    zone: Arc<RwLock<Zone>>,
    upstream: Option<Upstream>,
    system_resolver: Arc<SystemResolver>,
    custom: Arc<ArcSwap<CustomConfig>>,
    cache: Arc<Cache>,
    forward_permits: Permits,
}

impl DnsServer {
    /// Creates a server for this zone. It forwards queries for other names to `upstream` or, if that is None, to the
    /// machine's own DNS servers.
    pub(super) fn new(zone: Arc<RwLock<Zone>>, upstream: Option<Upstream>) -> Self {
        Self {
            zone,
            upstream,
            system_resolver: Arc::default(),
            custom: Arc::default(),
            cache: Arc::default(),
            forward_permits: Permits::new(MAX_FORWARDED_QUERIES),
        }
    }

    /// Returns a handle through which the stub domains and static hosts can be replaced while the server is running.
    pub(super) fn custom_config(&self) -> Arc<ArcSwap<CustomConfig>> {
        self.custom.clone()
    }

    /// Returns the response code and records for a cluster name or a static host. None if the name must be forwarded.
    fn lookup_cluster(&self, name: &Name, record_type: RecordType) -> Option<(ResponseCode, Vec<Record>)> {
        let lowercase_name = name.to_lowercase().to_ascii();
        let query_type = match record_type {
            RecordType::A => QueryType::Address(IpFamily::V4),
            RecordType::AAAA => QueryType::Address(IpFamily::V6),
            RecordType::SRV => QueryType::Srv,
            RecordType::PTR => QueryType::Ptr,
            RecordType::TXT => QueryType::Txt,
            _ => QueryType::Other,
        };
        let record = |data| Record::from_rdata(name.clone(), TTL, data);
        let parse_target = |t: &str| Name::from_str(&format!("{}.", t.trim_end_matches('.'))).ok();
        let answers: Vec<Record> = match self.zone.read().lookup(lowercase_name.trim_end_matches('.'), query_type) {
            Answer::OutOfZone => return self.lookup_hosts(name, record_type),
            Answer::NxDomain => return Some((ResponseCode::NXDomain, Vec::new())),
            Answer::NoData => Vec::new(),
            Answer::Addresses(all) => all.into_iter().map(|a| record(address_record(a))).collect(),
            Answer::Cname(to) => parse_target(&to).map(|n| record(RData::CNAME(CNAME(n)))).into_iter().collect(),
            Answer::Txt(text) => vec![record(RData::TXT(TXT::new(vec![text.to_owned()])))],
            Answer::Ptr(all) => {
                all.iter().filter_map(|n| parse_target(n)).map(|n| record(RData::PTR(PTR(n)))).collect()
            }
            Answer::Srv(all) => {
                // As in CoreDNS, the targets share a total weight of about 100 equally.
                let weight = u16::try_from(100 / all.len().max(1)).unwrap_or(1).max(1);
                let srv =
                    |(port, n): (u16, String)| Some(record(RData::SRV(SRV::new(0, weight, port, parse_target(&n)?))));
                all.into_iter().filter_map(srv).collect()
            }
        };
        Some((ResponseCode::NoError, answers))
    }

    /// Looks up `name`, which may be a reverse name, in the static hosts from the ConfigMap. None if it is not listed.
    fn lookup_hosts(&self, name: &Name, record_type: RecordType) -> Option<(ResponseCode, Vec<Record>)> {
        let lowercase_name = name.to_lowercase().to_ascii();
        let (lowercase_name, custom) = (lowercase_name.trim_end_matches('.'), self.custom.load());
        let record = |data| Record::from_rdata(name.clone(), TTL, data);
        if let Some(names) = parse_reverse_name(lowercase_name).and_then(|a| custom.names(a)) {
            let names = names.iter().filter_map(|n| Name::from_str(&format!("{n}.")).ok());
            let records =
                names.filter(|_| record_type == RecordType::PTR).map(|n| record(RData::PTR(PTR(n)))).collect();
            return Some((ResponseCode::NoError, records));
        }
        let records = custom.addresses(lowercase_name)?.iter().map(|a| record(address_record(*a)));
        Some((ResponseCode::NoError, records.filter(|r| r.record_type() == record_type).collect()))
    }

    /// Returns the cluster zone's SOA record, which sets the TTL of negative answers.
    fn soa_record(&self) -> Option<Record> {
        let domain = Name::from_str(&format!("{}.", self.zone.read().domain())).ok()?;
        let server = Name::from_str("ns.dns").ok()?.append_domain(&domain).ok()?;
        let mailbox = Name::from_str("hostmaster").ok()?.append_domain(&domain).ok()?;
        let (serial, refresh_seconds, retry_seconds, expire_seconds) = (1, 7200, 1800, 86400);
        let soa = SOA::new(server, mailbox, serial, refresh_seconds, retry_seconds, expire_seconds, TTL);
        Some(Record::from_rdata(domain, TTL, RData::SOA(soa)))
    }

    /// Resolves a question. For an ExternalName Service, the answer includes the target's addresses, because libc
    /// resolvers do not follow a CNAME with a second query.
    async fn resolve(&self, mut question: Question, client: IpAddr) -> DnsReply {
        let mut records = Vec::new();
        while let Some((code, answers)) = self.lookup_cluster(&question.query.name, question.query.query_type) {
            let authorities = if answers.is_empty() { self.soa_record().into_iter().collect() } else { Vec::new() };
            let target = alias_target(&answers)
                .filter(|_| is_address_type(question.query.query_type) && records.len() < MAX_ALIASES);
            records.extend(answers);
            match target {
                Some(target) => question.query.name = target,
                None => return DnsReply { code, answers: records, authorities, truncated: false, authoritative: true },
            }
        }
        let mut reply = self.query_upstream(question, client).await;
        reply.authoritative = !records.is_empty();
        records.append(&mut reply.answers);
        DnsReply { answers: records, ..reply }
    }

    /// Returns an answer from the cache or from the upstream servers.
    async fn query_upstream(&self, question: Question, client: IpAddr) -> DnsReply {
        let lowercase_name = question.query.name.to_lowercase().to_ascii();
        let stub_domain_upstream = self.custom.load().upstream(lowercase_name.trim_end_matches('.')).cloned();
        let upstream =
            stub_domain_upstream.or_else(|| self.upstream.clone()).unwrap_or_else(|| self.system_resolver.servers());
        if upstream.is_empty() {
            return DnsReply::with_code(ResponseCode::Refused);
        }
        let key = (upstream, question);
        if let Some(cached) = self.cache.get(&key) {
            return cached;
        }
        let Some(_permit) = self.forward_permits.try_acquire(client) else {
            return DnsReply::with_code(ResponseCode::ServFail);
        };
        let (upstream, question) = &key;
        let Some(reply) = upstream.query(question).await else { return DnsReply::with_code(ResponseCode::ServFail) };
        self.cache.put(key, &reply);
        reply
    }

    async fn handle_request(&self, request: &Request, mut response_handler: ResponseHandle) {
        let dnssec_ok = request.edns.as_ref().map(|edns| edns.flags().dnssec_ok);
        let reply = match request.request_info() {
            Err(_) => DnsReply::with_code(ResponseCode::FormErr),
            Ok(info) if info.metadata.op_code != OpCode::Query => DnsReply::with_code(ResponseCode::NotImp),
            Ok(info) => {
                let (query, checking_disabled) = (info.query.original().clone(), info.metadata.checking_disabled);
                let resolution = self.resolve(Question { query, dnssec_ok, checking_disabled }, request.src().ip());
                let reply = supervise::catch_panic("DNS query", resolution).await;
                reply.unwrap_or_else(|| DnsReply::with_code(ResponseCode::ServFail))
            }
        };
        let mut metadata = Metadata::response_from_request(&request.metadata);
        metadata.response_code = reply.code;
        metadata.authoritative = reply.authoritative;
        metadata.truncation = reply.truncated;
        metadata.recursion_available = true;
        // The EDNS record echoes the maximum payload size that the client accepts.
        let edns = request.edns.as_ref().map(|client_edns| {
            let mut edns = Edns::new();
            edns.set_max_payload(client_edns.max_payload()).set_dnssec_ok(client_edns.flags().dnssec_ok);
            edns
        });
        let mut builder = MessageResponseBuilder::from_message_request(request);
        if let Some(edns) = &edns {
            builder.edns(edns);
        }
        let response = builder.build(metadata, &reply.answers, &reply.authorities, [], []);
        if let Err(e) = response_handler.send_response(response).await {
            tracing::debug!("cannot answer {}: {e}", request.src().ip());
        }
    }
}

/// Returns the target if the answer is a single CNAME record.
fn alias_target(answers: &[Record]) -> Option<Name> {
    match answers {
        [Record { data: RData::CNAME(CNAME(target)), .. }] => Some(target.clone()),
        _ => None,
    }
}

fn is_address_type(record_type: RecordType) -> bool {
    matches!(record_type, RecordType::A | RecordType::AAAA)
}

fn address_record(address: IpAddr) -> RData {
    match address {
        IpAddr::V4(a) => RData::A(A(a)),
        IpAddr::V6(a) => RData::AAAA(AAAA(a)),
    }
}

#[cfg(test)]
mod tests;
