//! Tests the checker itself, with correct and incorrect histories.

use super::exhaustive::is_linearizable;
use super::{Failure, History, Moment, Operation, Request, Response, WatchRecord, check, list};
use crate::model::{Event, Guard, Op, Txn, WatchItem};
use crate::state_machine::apply::apply;
use crate::state_machine::state::State;
use crate::store::Error;
use bytes::Bytes;
use kybern_fuzz::Random;
use std::sync::Arc;
use std::time::Duration;

/// Builds a correct history of sequential operations.
#[derive(Default)]
struct HistoryBuilder {
    state: State,
    history: History,
    events: Vec<(Moment, WatchItem)>,
    clock_seconds: u64,
}

impl HistoryBuilder {
    /// Returns the next moment. Moments are ten seconds apart.
    fn next_moment(&mut self) -> Moment {
        self.clock_seconds += 10;
        Moment { order: self.clock_seconds, at: Duration::from_secs(self.clock_seconds) }
    }

    fn run(&mut self, request: Request) {
        let called_at = self.next_moment();
        let response = match &request {
            Request::Write(txn) => {
                let (outcome, commit) = apply(&mut self.state, txn, 1);
                if let Some(commit) = commit {
                    let moment = self.next_moment();
                    self.events.push((moment, WatchItem::Events(commit.revision, commit.events)));
                }
                Response::Written(outcome)
            }
            Request::Read(prefix) | Request::ReadStale(prefix) | Request::ReadAt(prefix, _) => {
                Response::Keys(Ok(list(&self.state, prefix)))
            }
        };
        let returned_at = self.next_moment();
        self.history.operations.push(Operation {
            member: 1,
            called_at,
            returned_at,
            request,
            response: Some(response),
        });
    }

    fn write(&mut self, guards: Vec<Guard>, mut ops: Vec<Op>) {
        ops.push(put("marker/1", &self.clock_seconds.to_string(), None));
        self.run(Request::Write(Txn { guards, ops, term: 0 }));
    }

    fn read(&mut self) {
        self.run(Request::Read("k/".into()));
    }

    /// Returns the history with two watches: one on the whole store, and one on the clients' keys.
    fn finish(mut self) -> History {
        let client_key_events = |(moment, item): &(Moment, WatchItem)| {
            let WatchItem::Events(revision, events) = item else { return None };
            let events: Arc<[Event]> = events.iter().filter(|event| event.key.starts_with(b"k/")).cloned().collect();
            (!events.is_empty()).then_some((*moment, WatchItem::Events(*revision, events)))
        };
        let client_key_items = self.events.iter().filter_map(client_key_events).collect();
        for (prefix, items) in [("", self.events), ("k/", client_key_items)] {
            self.history.watches.push(WatchRecord { member: 1, prefix: prefix.into(), from: 2, items, error: None });
        }
        self.history
    }
}

fn put(key: &str, value: &str, ttl: Option<u64>) -> Op {
    let (key, value) = (Bytes::copy_from_slice(key.as_bytes()), Bytes::copy_from_slice(value.as_bytes()));
    Op::Put { key, value, revision_offset: None, lease: 0, ttl }
}

/// Returns a valid history with revisions 2 to 6: `k/a` is written twice, `k/b` expires, and `k/a` is deleted.
fn correct_history() -> History {
    let mut builder = HistoryBuilder::default();
    builder.write(Vec::new(), vec![put("k/a", "1", None)]);
    builder.write(vec![Guard::Revision("k/a".into(), 2)], vec![put("k/a", "2", None), put("k/b", "1", Some(1))]);
    builder.read();
    builder.write(vec![Guard::Absent("k/a".into())], vec![put("k/a", "3", None)]);
    let (_, expiry_commit) =
        apply(&mut builder.state, &Txn { ops: vec![Op::Delete("k/b".into())], ..Txn::default() }, 1);
    let (moment, expiry_commit) = (builder.next_moment(), expiry_commit.expect("k/b exists"));
    builder.events.push((moment, WatchItem::Events(expiry_commit.revision, expiry_commit.events)));
    builder.write(Vec::new(), vec![Op::Delete("k/a".into())]);
    builder.read();
    builder.write(Vec::new(), Vec::new());
    builder.finish()
}

#[test]
fn a_correct_history_is_accepted() {
    let summary = check(&correct_history()).expect("no violations");
    assert_eq!((summary.writes, summary.unknown, summary.reads, summary.items), (5, 0, 2, 9));
    assert!(is_linearizable(&correct_history().operations.iter().take(4).collect::<Vec<_>>()));
}

/// Edits the events in one watch item. `watch` and `item` are indexes.
fn edit_events(history: &mut History, watch: usize, item: usize, edit: impl Fn(&mut Vec<Event>)) {
    let (_, WatchItem::Events(_, events)) = &mut history.watches[watch].items[item] else { panic!("no events") };
    let mut changed = events.to_vec();
    edit(&mut changed);
    *events = changed.into();
}

#[test]
fn every_kind_of_violation_is_found() {
    type Corruption = fn(&mut History);
    let cases: &[(&str, &str, Corruption)] = &[
        ("durability", "an acknowledged write is lost", |h| drop(h.watches[0].items.pop())),
        ("linearizability", "a read returns an old state", |h| {
            h.operations[5].response = h.operations[2].response.clone()
        }),
        ("linearizability", "a failed guard holds", |h| h.operations[3].request = h.operations[0].request.clone()),
        ("monotonic reads", "a stale read returns an older revision", |h| {
            let (called_at, returned_at) = (h.operations[6].returned_at, h.operations[6].returned_at);
            let called_at = Moment { order: called_at.order + 1, ..called_at };
            let request = Request::ReadStale("k/".into());
            h.operations.push(Operation { called_at, returned_at, request, ..h.operations[2].clone() });
        }),
        ("key metadata", "a version is wrong", |h| {
            edit_events(h, 0, 1, |events| events[0].current.as_mut().unwrap().version = 7)
        }),
        ("consistent lists", "a key is missing from a list", |h| {
            let Some(Response::Keys(Ok(listing))) = &mut h.operations[2].response else { panic!("no list") };
            listing.keys.pop();
        }),
        ("compaction", "an available revision is reported as compacted", |h| {
            h.watches[1].error = Some(Error::Compacted(2))
        }),
        ("expiry", "a key expires too early", |h| h.watches[0].items[2].0.at = Duration::ZERO),
        ("identical members", "two members have different events", |h| {
            h.watches.push(h.watches[0].clone());
            edit_events(h, 2, 0, |events| drop(events.pop()));
        }),
        ("atomicity", "a failed write was applied", |h| {
            h.operations[0].response = Some(Response::Written(Err(Error::NoLeader(String::new()))));
        }),
        ("atomicity", "half of a write was applied", |h| edit_events(h, 0, 1, |events| drop(events.remove(0)))),
        ("atomicity", "a revision belongs to no write", |h| drop(h.operations.remove(0))),
        ("watch order", "an event arrives twice", |h| {
            let first = h.watches[1].items[0].clone();
            h.watches[1].items.push(first);
        }),
        ("watch completeness", "an event is missing", |h| drop(h.watches[1].items.remove(1))),
        ("watch contents", "a revision is split", |h| edit_events(h, 1, 1, |events| events.truncate(1))),
        ("watch completeness", "progress comes before its events", |h| {
            let moment = h.watches[1].items[0].0;
            h.watches[1].items.insert(0, (moment, WatchItem::Progress(3)));
        }),
        ("watch progress", "progress moves backwards", |h| {
            let moment = h.watches[1].items[0].0;
            h.watches[1].items.push((moment, WatchItem::Progress(2)));
        }),
        ("watch order", "a watch begins too early", |h| h.watches[1].from = 4),
    ];
    for (guarantee, description, add_violation) in cases {
        let mut history = correct_history();
        add_violation(&mut history);
        match check(&history) {
            Err(Failure::Violations(violations)) => {
                assert!(
                    violations.iter().any(|violation| violation.contains(guarantee)),
                    "{description}: {violations:#?}"
                );
            }
            other => panic!("{description}: {other:?}"),
        }
    }
}

#[test]
fn a_history_with_a_gap_is_inconclusive() {
    let mut history = correct_history();
    history.watches[0].items.remove(1);
    assert!(matches!(check(&history), Err(Failure::Inconclusive(_))));
}

/// Returns a correct history of a few overlapping operations, with some responses lost.
fn overlapping_history(random: &mut Random) -> History {
    let mut builder = HistoryBuilder::default();
    for _ in 0..6 {
        let key = *random.choose(&["k/a", "k/b"]);
        match random.below(5) {
            0 | 1 => builder.read(),
            2 => builder.write(vec![Guard::Absent(key.into())], vec![put(key, "1", None)]),
            3 => builder.write(Vec::new(), vec![Op::Delete(key.into())]),
            _ => builder.write(Vec::new(), vec![put(key, "2", None)]),
        }
    }
    let mut history = builder.finish();
    for operation in &mut history.operations {
        operation.called_at.order -= random.below(operation.called_at.order.min(60) as usize) as u64;
        operation.returned_at.order += random.below(60) as u64;
        if random.one_in(6) {
            operation.response = None;
        }
    }
    history
}

/// Gives one operation the times or the response of another operation.
fn corrupt(history: &mut History, random: &mut Random) {
    let (target, source) = (random.below(history.operations.len()), random.below(history.operations.len()));
    if random.one_in(2) {
        let (called_at, returned_at) = (history.operations[source].called_at, history.operations[source].returned_at);
        history.operations[target].called_at = called_at;
        history.operations[target].returned_at = returned_at;
    } else {
        let response = history.operations[source].response.clone();
        history.operations[target].response = response;
    }
}

#[test]
fn every_accepted_history_is_linearizable() {
    let mut random = Random::new(1);
    let mut rejected_count = 0;
    for _ in 0..1_000 {
        let mut history = overlapping_history(&mut random);
        if let Err(failure) = check(&history) {
            panic!("a correct history was rejected: {failure}\n{history:#?}");
        }
        assert!(is_linearizable(&history.operations.iter().collect::<Vec<_>>()), "{history:#?}");
        corrupt(&mut history, &mut random);
        match check(&history) {
            Ok(_) => assert!(is_linearizable(&history.operations.iter().collect::<Vec<_>>()), "{history:#?}"),
            Err(_) => rejected_count += 1,
        }
    }
    assert!(rejected_count > 150, "only {rejected_count} histories were rejected");
}
