//! Queues of the workers. Pushing never blocks. Instead, the sender checks the size of the queue, and accepts
//! no new requests while the queue is large.

use std::collections::VecDeque;
use std::sync::Arc;
use std::time::Duration;

use clusterkit_core::replica::ReplicaKey;
use parking_lot::Mutex;
use tokio::sync::Notify;
use tokio::time;

use super::StateInput;
use super::limits::{STEP_BYTES_MAX, STEP_INPUTS_MAX};

/// Inputs in order, with their total size in bytes.
#[derive(Debug)]
pub(crate) struct Queue<T> {
    waiting: Mutex<QueueState<T>>,
    bytes_of: fn(&T) -> usize,
    /// Wakes the workers that wait for inputs.
    notify: Notify,
}

#[derive(Debug)]
struct QueueState<T> {
    /// Inputs with their sizes.
    inputs: VecDeque<(usize, T)>,
    bytes: usize,
    is_closed: bool,
}

impl<T> QueueState<T> {
    fn push(&mut self, bytes: usize, input: T) {
        self.bytes += bytes;
        self.inputs.push_back((bytes, input));
    }
}

impl<T> Queue<T> {
    /// Creates a queue. `bytes_of` returns the size of an input.
    pub(crate) fn new(bytes_of: fn(&T) -> usize) -> Arc<Self> {
        let waiting = QueueState { inputs: VecDeque::new(), bytes: 0, is_closed: false };
        Arc::new(Self { waiting: Mutex::new(waiting), bytes_of, notify: Notify::new() })
    }

    /// Adds an input at the end. Never blocks. Drops the input if the queue is closed.
    pub(crate) fn push(&self, input: T) {
        drop(self.try_push(input, usize::MAX));
    }

    /// Adds inputs like [`push`](Self::push), and wakes a worker only after the last one.
    pub(crate) fn extend(&self, inputs: impl ExactSizeIterator<Item = T>) {
        if inputs.len() == 0 {
            return;
        }
        let mut waiting = self.waiting.lock();
        if !waiting.is_closed {
            inputs.for_each(|input| waiting.push((self.bytes_of)(&input), input));
        }
        drop(waiting);
        self.notify.notify_one();
    }

    /// Adds an input like [`push`](Self::push). Returns the input if the queue is closed, or already has
    /// `count_max` inputs.
    pub(super) fn try_push(&self, input: T, count_max: usize) -> Result<(), T> {
        let mut waiting = self.waiting.lock();
        if waiting.is_closed || waiting.inputs.len() >= count_max {
            return Err(input);
        }
        waiting.push((self.bytes_of)(&input), input);
        drop(waiting);
        self.notify.notify_one();
        Ok(())
    }

    /// Returns the size of the waiting inputs, in bytes. From [`QUEUED_BYTES_MAX`](super::QUEUED_BYTES_MAX)
    /// on, no new requests may be accepted.
    pub(crate) fn bytes(&self) -> usize {
        self.waiting.lock().bytes
    }

    /// Takes the inputs of one step. Waits for the first input until the timeout, and then returns no inputs.
    /// Returns `None` once the queue is closed and empty.
    pub(super) async fn wait(&self, timeout: Option<Duration>) -> Option<Vec<T>> {
        match timeout {
            Some(timeout) => drop(time::timeout(timeout, self.ready()).await),
            None => self.ready().await,
        }
        // Checked first, because no input is added after the queue is closed.
        let is_closed = self.is_closed();
        let inputs = self.take(STEP_INPUTS_MAX);
        (!inputs.is_empty() || !is_closed).then_some(inputs)
    }

    /// Takes a single input, without a timeout, and leaves the others to other workers. Otherwise like
    /// [`wait`](Self::wait).
    pub(super) async fn wait_for_one(&self) -> Option<T> {
        loop {
            self.ready().await;
            let is_closed = self.is_closed();
            if let Some(input) = self.take(1).pop() {
                if !self.waiting.lock().inputs.is_empty() {
                    // Wakes the next worker.
                    self.notify.notify_one();
                }
                return Some(input);
            }
            if is_closed {
                return None;
            }
        }
    }

    /// Waits until there is an input or the queue is closed.
    pub(crate) async fn ready(&self) {
        loop {
            // Created before the check, so that no later notification is missed.
            let notified = self.notify.notified();
            let is_ready = |waiting: &QueueState<T>| waiting.is_closed || !waiting.inputs.is_empty();
            if is_ready(&self.waiting.lock()) {
                return;
            }
            notified.await;
        }
    }

    /// Takes the next inputs without waiting: up to this number and [`STEP_BYTES_MAX`], but at least one.
    pub(crate) fn take(&self, count_max: usize) -> Vec<T> {
        let mut waiting = self.waiting.lock();
        let (mut taken, mut bytes_taken) = (Vec::new(), 0);
        while taken.len() < count_max
            && let Some((bytes, input)) = waiting
                .inputs
                .pop_front_if(|(bytes, _)| taken.is_empty() || bytes_taken + *bytes <= STEP_BYTES_MAX)
        {
            bytes_taken += bytes;
            taken.push(input);
        }
        waiting.bytes -= bytes_taken;
        taken
    }

    fn is_closed(&self) -> bool {
        self.waiting.lock().is_closed
    }

    /// Closes the queue. Waiting inputs can still be taken.
    pub(super) fn close(&self) {
        self.waiting.lock().is_closed = true;
        self.notify.notify_waiters();
    }
}

/// Queues of the state workers.
#[derive(Debug, Clone)]
pub(crate) struct StateQueue(pub(super) Vec<Arc<Queue<StateInput>>>);

impl StateQueue {
    /// Adds an input after the other inputs of its replica. Never blocks.
    pub(crate) fn push(&self, input: StateInput) {
        self.0[worker_of(input.key(), self.0.len())].push(input);
    }

    /// Returns the size of the waiting inputs of the worker that has most, in bytes. From
    /// [`QUEUED_BYTES_MAX`](super::QUEUED_BYTES_MAX) on, no new writes may be accepted.
    pub(crate) fn bytes(&self) -> usize {
        self.0.iter().map(|queue| queue.bytes()).max().unwrap_or(0)
    }
}

/// Returns the index of the state worker of a replica. As with shards, it follows from the partition, so that each
/// worker serves one shard.
pub(super) fn worker_of(key: ReplicaKey, worker_count: usize) -> usize {
    key.partition.index() % worker_count
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Returns a queue of numbers, which are their own sizes.
    fn queue() -> Arc<Queue<usize>> {
        Queue::new(|number| *number)
    }

    #[tokio::test]
    async fn a_step_takes_inputs_up_to_the_size_limit_and_at_least_one() {
        let queue = queue();
        [STEP_BYTES_MAX + 1, STEP_BYTES_MAX, 0, 1].into_iter().for_each(|input| queue.push(input));
        assert_eq!(queue.bytes(), 2 * STEP_BYTES_MAX + 2);
        assert_eq!(queue.wait(None).await, Some(vec![STEP_BYTES_MAX + 1]));
        assert_eq!((queue.wait(None).await, queue.bytes()), (Some(vec![STEP_BYTES_MAX, 0]), 1));
        assert_eq!(queue.wait(None).await, Some(vec![1]));
    }

    #[tokio::test]
    async fn a_closed_queue_returns_its_inputs_and_accepts_none() {
        let queue = queue();
        queue.push(1);
        queue.close();
        queue.push(2);
        assert_eq!(queue.try_push(3, 9), Err(3));
        assert_eq!(queue.wait(None).await, Some(vec![1]));
        assert_eq!(queue.wait(None).await, None);
    }

    #[tokio::test]
    async fn waiting_for_one_input_leaves_the_others() {
        let queue = queue();
        queue.push(5);
        queue.push(6);
        assert_eq!((queue.wait_for_one().await, queue.bytes()), (Some(5), 6));
        queue.close();
        let left = (queue.wait_for_one().await, queue.wait_for_one().await);
        assert_eq!((left, queue.bytes()), ((Some(6), None), 0));
    }

    #[tokio::test(start_paused = true)]
    async fn a_worker_waits_for_an_input_until_the_timeout() {
        let queue = queue();
        let begun = time::Instant::now();
        assert_eq!(queue.wait(Some(Duration::from_secs(5))).await, Some(Vec::new()));
        assert_eq!(begun.elapsed(), Duration::from_secs(5));
        let worker = queue.clone();
        let worker = tokio::spawn(async move { (worker.wait(None).await, worker.wait(None).await) });
        time::sleep(Duration::from_secs(1)).await; // tidy: the clock is paused
        queue.push(7);
        time::sleep(Duration::from_secs(1)).await; // tidy: the clock is paused
        queue.close();
        assert_eq!(worker.await.unwrap(), (Some(vec![7]), None));
    }

    #[test]
    fn a_full_queue_returns_the_input() {
        let queue = queue();
        assert_eq!(queue.try_push(1, 1), Ok(()));
        assert_eq!(queue.try_push(2, 1), Err(2));
    }
}
