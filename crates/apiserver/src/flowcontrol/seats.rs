//! Tracks this server's seats (concurrency slots) and the requests that wait for them. Each priority level has fair
//! queues with shuffle sharding, and levels lend each other unused seats.
//!
//! A level's reserved seats are always available to it; the remaining seats are available to any level. When a seat
//! becomes free, levels that use fewer than their nominal seats go first, starting with the least utilized level.
//!
//! Seats are lent immediately, rather than every ten seconds as in kube-apiserver.

use super::level::{PriorityLevel, Queuing};
use crate::name_map::NameMap;
use parking_lot::Mutex;
use smol_str::SmolStr;
use std::collections::VecDeque;
use std::hash::{DefaultHasher, Hash, Hasher};
use std::sync::Arc;
use tokio::sync::oneshot;

/// A request's permission to run. Dropping it releases the seat.
#[derive(Debug)]
pub(crate) struct Seat {
    seats: Arc<Seats>,
    level: SmolStr,
}

impl Drop for Seat {
    fn drop(&mut self) {
        self.seats.release(&self.level);
    }
}

/// The result of a request for a seat.
#[derive(Debug)]
pub(super) enum SeatDecision {
    /// The request may run.
    Run(Seat),
    /// The request waits. Dropping the receiver removes it from the queue.
    Wait(oneshot::Receiver<Seat>),
    /// The request is rejected. The reason is the label value that Kubernetes' metrics use.
    Reject(&'static str),
}

/// The seats and requests of one priority level, for metrics.
#[derive(Debug, PartialEq, Eq)]
pub(crate) struct LevelCounts {
    pub(crate) level: String,
    pub(crate) nominal_seats: usize,
    pub(crate) running: usize,
    pub(crate) waiting: usize,
}

/// All seats of the server.
#[derive(Debug)]
pub(super) struct Seats {
    capacity: usize,
    state: Mutex<State>,
}

#[derive(Debug, Default)]
struct State {
    seats_in_use: usize,
    levels: NameMap<String, QueueSet>,
}

/// A priority level, its queues, and the number of its requests that are running or waiting.
#[derive(Debug, Default)]
struct QueueSet {
    level: PriorityLevel,
    /// True if the level no longer exists. The queue set is dropped when its last request has finished.
    is_removed: bool,
    seats_in_use: usize,
    waiting: usize,
    queues: Vec<Queue>,
    /// Virtual time: the `next_dispatch` of the queue that was served last.
    virtual_time: u64,
}

#[derive(Debug, Default)]
struct Queue {
    requests: VecDeque<oneshot::Sender<Seat>>,
    /// The virtual time of the next dispatch, which grows with each served request. The queue with the lowest value is
    /// served next.
    next_dispatch: u64,
}

impl QueueSet {
    fn configure(&mut self, level: PriorityLevel) {
        let queue_count = level.queuing.map_or(1, |q| q.queues);
        if self.queues.len() != queue_count {
            let waiting_requests: Vec<_> = self.queues.drain(..).flat_map(|q| q.requests).collect();
            self.queues.resize_with(queue_count, Queue::default);
            for (i, request) in waiting_requests.into_iter().enumerate() {
                self.queues[i % queue_count].requests.push_back(request);
            }
            self.virtual_time = 0;
        }
        self.level = level;
    }
    /// Returns the number of free seats that are reserved for the level.
    fn free_reserved_seats(&self) -> usize {
        self.level.reserved_seats.saturating_sub(self.seats_in_use)
    }
    fn enqueue(&mut self, queuing: Queuing, flow_hash: u64) -> Option<oneshot::Receiver<Seat>> {
        let hand = deal_hand(flow_hash, queuing.queues, queuing.hand_size);
        let shortest = hand.into_iter().min_by_key(|&q| self.queues[q].requests.len())?;
        let queue = &mut self.queues[shortest];
        let previous_length = queue.requests.len();
        queue.requests.retain(|r| !r.is_closed());
        self.waiting -= previous_length - queue.requests.len();
        if queue.requests.len() >= queuing.queue_length_limit {
            return None;
        }
        if queue.requests.is_empty() {
            queue.next_dispatch = queue.next_dispatch.max(self.virtual_time);
        }
        let (sender, receiver) = oneshot::channel();
        queue.requests.push_back(sender);
        self.waiting += 1;
        Some(receiver)
    }
    /// Removes and returns the next request.
    fn dequeue(&mut self) -> Option<oneshot::Sender<Seat>> {
        let queue = self.queues.iter_mut().filter(|q| !q.requests.is_empty()).min_by_key(|q| q.next_dispatch)?;
        self.virtual_time = queue.next_dispatch;
        queue.next_dispatch += 1;
        queue.requests.pop_front()
    }
}

impl State {
    fn drop_removed_levels(&mut self) {
        self.levels.retain(|_, queue_set| !queue_set.is_removed || queue_set.seats_in_use + queue_set.waiting > 0);
    }

    /// Returns true if the level may take another seat.
    fn can_take_seat(&self, queue_set: &QueueSet, capacity: usize) -> bool {
        if queue_set.seats_in_use < queue_set.level.reserved_seats {
            return true;
        }
        let limit = queue_set
            .level
            .borrowing_limit
            .map_or(capacity, |borrowing_limit| queue_set.level.nominal_seats + borrowing_limit);
        let reserved_for_others: usize = self
            .levels
            .values()
            .filter(|set| set.level.name != queue_set.level.name)
            .map(QueueSet::free_reserved_seats)
            .sum();
        queue_set.seats_in_use < limit && self.seats_in_use + reserved_for_others < capacity
    }
    fn take_seat(&mut self, level: &str) {
        self.seats_in_use += 1;
        if let Some(queue_set) = self.levels.get_mut(level) {
            queue_set.seats_in_use += 1;
        }
    }
    /// Returns the next request that may run, with its level.
    fn next_request(&mut self, capacity: usize) -> Option<(String, oneshot::Sender<Seat>)> {
        loop {
            let ready_levels = self.levels.values().filter(|set| set.waiting > 0 && self.can_take_seat(set, capacity));
            let rank = |set: &&QueueSet| {
                let uses_all_nominal_seats = set.seats_in_use >= set.level.nominal_seats;
                let utilization_permille = set.seats_in_use * 1000 / set.level.nominal_seats.max(1);
                (uses_all_nominal_seats, utilization_permille)
            };
            let level = ready_levels.min_by_key(rank)?.level.name.clone();
            let queue_set = self.levels.get_mut(&level)?;
            let request = queue_set.dequeue();
            queue_set.waiting = queue_set.queues.iter().map(|q| q.requests.len()).sum();
            if let Some(request) = request.filter(|r| !r.is_closed()) {
                self.take_seat(&level);
                return Some((level, request));
            }
        }
    }
}

impl Seats {
    pub(super) fn new(capacity: usize) -> Arc<Self> {
        Arc::new(Self { capacity, state: Mutex::default() })
    }

    /// Updates the priority levels. If a level is removed, its running requests keep running and its queued requests
    /// stay queued.
    pub(super) fn configure_levels(&self, levels: &[PriorityLevel]) {
        let mut state = self.state.lock();
        for queue_set in state.levels.values_mut() {
            queue_set.is_removed = true;
            let without_seats = PriorityLevel {
                name: queue_set.level.name.clone(),
                queuing: queue_set.level.queuing,
                ..PriorityLevel::default()
            };
            queue_set
                .configure(levels.iter().find(|l| l.name == queue_set.level.name).cloned().unwrap_or(without_seats));
        }
        for level in levels {
            let queue_set = state.levels.entry(level.name.clone()).or_default();
            queue_set.configure(level.clone());
            queue_set.is_removed = false;
        }
        state.drop_removed_levels();
    }

    /// Requests a seat in a priority level. `flow` is the name of the request's flow schema and its flow distinguisher.
    pub(super) fn request_seat(self: &Arc<Self>, level: &str, flow: (&str, &str)) -> SeatDecision {
        let mut state = self.state.lock();
        let Some(queue_set) = state.levels.get(level) else { return SeatDecision::Reject("concurrency-limit") };
        if queue_set.waiting == 0 && state.can_take_seat(queue_set, self.capacity) {
            state.take_seat(level);
            return SeatDecision::Run(Seat { seats: self.clone(), level: level.into() });
        }
        let Some(queuing) = queue_set.level.queuing else { return SeatDecision::Reject("concurrency-limit") };
        let queued = state.levels.get_mut(level).and_then(|queue_set| queue_set.enqueue(queuing, hash(flow)));
        drop(state);
        // The requests that were ahead of this one may all have been cancelled, in which case a seat may be free.
        self.dispatch();
        queued.map_or(SeatDecision::Reject("queue-full"), SeatDecision::Wait)
    }

    fn release(self: &Arc<Self>, level: &str) {
        {
            let mut state = self.state.lock();
            state.seats_in_use -= 1;
            if let Some(queue_set) = state.levels.get_mut(level) {
                queue_set.seats_in_use -= 1;
            }
        }
        self.dispatch();
    }

    /// Gives free seats to waiting requests. If a request has been cancelled, dropping its seat releases the seat
    /// again.
    fn dispatch(self: &Arc<Self>) {
        loop {
            let Some((level, request)) = self.state.lock().next_request(self.capacity) else { return };
            let seat = Seat { seats: self.clone(), level: level.into() };
            if request.send(seat).is_err() {
                // The request was cancelled. Dropping its seat has already called `dispatch` again.
                return;
            }
        }
    }

    /// Returns the counts for each priority level.
    pub(super) fn counts(&self) -> Vec<LevelCounts> {
        let mut state = self.state.lock();
        state.drop_removed_levels();
        state
            .levels
            .values()
            .map(|set| LevelCounts {
                level: set.level.name.clone(),
                nominal_seats: set.level.nominal_seats,
                running: set.seats_in_use,
                waiting: set.waiting,
            })
            .collect()
    }
}

fn hash(flow: (&str, &str)) -> u64 {
    let mut hasher = DefaultHasher::new();
    flow.hash(&mut hasher);
    hasher.finish()
}

/// Picks `hand_size` distinct queue indexes from the hash of a flow (shuffle sharding, KEP-1040).
fn deal_hand(mut flow_hash: u64, queues: usize, hand_size: usize) -> Vec<usize> {
    let mut hand: Vec<usize> = Vec::with_capacity(hand_size);
    for remaining in ((queues - hand_size + 1)..=queues).rev() {
        let remaining = remaining as u64;
        let mut queue_index = usize::try_from(flow_hash % remaining).unwrap_or_default();
        flow_hash /= remaining;
        let mut sorted_hand = hand.clone();
        sorted_hand.sort_unstable();
        for taken_index in sorted_hand {
            queue_index += usize::from(taken_index <= queue_index);
        }
        hand.push(queue_index);
    }
    hand
}

#[cfg(test)]
mod tests {
    use super::*;
    use std::collections::BTreeSet;

    fn level(name: &str, nominal_seats: usize, reserved_seats: usize, queue_length: usize) -> PriorityLevel {
        let queuing =
            (queue_length > 0).then_some(Queuing { queues: 8, hand_size: 2, queue_length_limit: queue_length });
        PriorityLevel { name: name.into(), nominal_seats, reserved_seats, queuing, ..PriorityLevel::default() }
    }

    fn expect_seat(decision: SeatDecision) -> Seat {
        match decision {
            SeatDecision::Run(seat) => seat,
            other => panic!("no seat: {other:?}"),
        }
    }

    fn expect_queued(decision: SeatDecision) -> oneshot::Receiver<Seat> {
        match decision {
            SeatDecision::Wait(receiver) => receiver,
            other => panic!("the request is not queued: {other:?}"),
        }
    }

    #[test]
    fn hand_has_distinct_queues() {
        for flow in [0, 1, u64::MAX, 0x1234_5678_9abc_def0] {
            let hand = deal_hand(flow, 16, 6);
            let mut unique = hand.clone();
            unique.sort_unstable();
            unique.dedup();
            assert!(unique.len() == 6 && unique.iter().all(|q| *q < 16), "{hand:?}");
        }
        assert_eq!(deal_hand(7, 1, 1), [0]);
    }

    #[test]
    fn reserved_seats_stay_free_and_other_seats_are_lent() {
        let seats = Seats::new(4);
        seats.configure_levels(&[level("a", 2, 1, 0), level("b", 2, 1, 0)]);
        let borrowed: Vec<Seat> = (0..3).map(|_| expect_seat(seats.request_seat("a", ("s", "")))).collect();
        assert!(matches!(seats.request_seat("a", ("s", "")), SeatDecision::Reject("concurrency-limit")));
        let seat_in_level_b = expect_seat(seats.request_seat("b", ("s", "")));
        assert!(matches!(seats.request_seat("b", ("s", "")), SeatDecision::Reject(_)));
        drop(borrowed);
        drop(expect_seat(seats.request_seat("b", ("s", ""))));
        drop(seat_in_level_b);
        assert!(seats.counts().iter().all(|counts| counts.running == 0));
    }

    #[test]
    fn a_seat_goes_to_the_level_below_its_share_first() {
        let seats = Seats::new(2);
        seats.configure_levels(&[level("a", 1, 0, 9), level("b", 1, 0, 9)]);
        let mut taken_seats: Vec<Seat> = (0..2).map(|_| expect_seat(seats.request_seat("a", ("s", "x")))).collect();
        let (mut waiting_a, mut waiting_b) =
            (expect_queued(seats.request_seat("a", ("s", "x"))), expect_queued(seats.request_seat("b", ("s", "y"))));
        taken_seats.pop();
        let _seat_in_level_b = waiting_b.try_recv().expect("b is below its share");
        assert!(waiting_a.try_recv().is_err());
        taken_seats.pop();
        assert!(waiting_a.try_recv().is_ok());
    }

    #[test]
    fn light_flow_is_not_starved_by_a_heavy_flow() {
        let seats = Seats::new(1);
        seats.configure_levels(&[level("a", 1, 1, 100)]);
        let first = expect_seat(seats.request_seat("a", ("s", "heavy")));
        let mut heavy_requests: Vec<_> =
            (0..50).map(|_| expect_queued(seats.request_seat("a", ("s", "heavy")))).collect();
        let light_flow = (0..).map(|i| format!("light{i}")).find(|name| {
            let hand = |flow: &str| deal_hand(hash(("s", flow)), 8, 2);
            !hand(name).iter().any(|q| hand("heavy").contains(q))
        });
        let mut light_request =
            expect_queued(seats.request_seat("a", ("s", &light_flow.expect("a flow with disjoint queues"))));
        drop(first);
        let mut served = 0;
        while light_request.try_recv().is_err() {
            let seat =
                heavy_requests.iter_mut().find_map(|request| request.try_recv().ok()).expect("a request gets a seat");
            served += 1;
            assert!(served < 4, "the light flow waits behind the heavy one");
            drop(seat);
        }
    }

    #[test]
    fn queues_are_bounded_and_skip_cancelled_requests() {
        let seats = Seats::new(1);
        seats.configure_levels(&[level("a", 1, 1, 2)]);
        let first = expect_seat(seats.request_seat("a", ("s", "x")));
        let waiting: Vec<_> = (0..4).map(|_| expect_queued(seats.request_seat("a", ("s", "x")))).collect();
        assert!(matches!(seats.request_seat("a", ("s", "x")), SeatDecision::Reject("queue-full")));
        drop(waiting);
        let mut last = expect_queued(seats.request_seat("a", ("s", "x")));
        drop(first);
        drop(last.try_recv().expect("cancelled requests are skipped"));
        drop(expect_seat(seats.request_seat("a", ("s", "x"))));
        assert_eq!(seats.counts(), [LevelCounts { level: "a".into(), nominal_seats: 1, running: 0, waiting: 0 }]);
    }

    #[test]
    fn cancelled_requests_are_not_counted_as_waiting() {
        let seats = Seats::new(1);
        let queuing = Some(Queuing { queues: 1, hand_size: 1, queue_length_limit: 9 });
        seats.configure_levels(&[PriorityLevel { queuing, ..level("a", 1, 1, 0) }]);
        let _running = expect_seat(seats.request_seat("a", ("s", "x")));
        for _ in 0..5 {
            drop(expect_queued(seats.request_seat("a", ("s", "x"))));
        }
        let _waiting = expect_queued(seats.request_seat("a", ("s", "x")));
        assert_eq!(seats.counts(), [LevelCounts { level: "a".into(), nominal_seats: 1, running: 1, waiting: 1 }]);
    }

    #[test]
    fn levels_can_be_reconfigured_while_requests_are_in_flight() {
        let seats = Seats::new(2);
        seats.configure_levels(&[level("a", 1, 1, 9), level("b", 1, 1, 9)]);
        let (seat_in_level_a, _seat_in_level_b) =
            (expect_seat(seats.request_seat("a", ("s", "x"))), expect_seat(seats.request_seat("b", ("s", "x"))));
        let mut waiting = expect_queued(seats.request_seat("a", ("s", "x")));
        seats.configure_levels(&[level("b", 1, 1, 9)]);
        assert!(matches!(seats.request_seat("c", ("s", "x")), SeatDecision::Reject(_)));
        drop(seat_in_level_a);
        let last = waiting.try_recv().expect("a request stays queued when its level is removed");
        let levels = || seats.counts().into_iter().map(|counts| counts.level).collect::<BTreeSet<_>>();
        assert!(levels().iter().eq(["a", "b"]));
        drop(last);
        assert!(levels().iter().eq(["b"]), "a removed level is dropped after its last request");
    }
}
