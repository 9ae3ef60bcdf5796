//! A client for programs without async code (feature `blocking`).
//!
//! ```no_run
//! # fn main() -> Result<(), clusterkit_client::Error> {
//! use clusterkit_client::{Options, blocking::Client};
//!
//! let client = Client::connect(["10.0.0.1:8080"], Options::default())?;
//! client.kv().put("user:1", "Ann")?;
//! for entry in client.kv().scan("user:")? {
//!     println!("{:?}", entry?.key);
//! }
//! # Ok(())
//! # }
//! ```
//!
//! Each method behaves like the async method of the same name, and has the same errors. [`Client::block_on`] runs calls that have no
//! blocking form, such as workers. Methods that wait for a node panic if they are called from async code.

use std::iter;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use serde_json::Value;
use tokio::runtime::{self, Builder};

use crate::{
    Ack, ChangedElement, Edge, Entry, Error, GraphOperation, GraphResults, Job, JobHandle, LeaseOptions,
    NewJob, Node, Options, PutOptions, QueueStats, Read, ScanEntry, Ttl, Version, WatchEvent,
};

/// The blocking form of [`crate::Client`]. It runs one thread, until its last clone and the handles that it has returned are dropped.
#[derive(Debug, Clone)]
pub struct Client {
    inner: crate::Client,
    runtime: Arc<Runtime>,
}

impl Client {
    /// Connects to a cluster; see [`crate::Client::connect`].
    ///
    /// # Panics
    ///
    /// Panics if the operating system refuses a thread.
    pub fn connect<S: Into<String>>(
        seeds: impl IntoIterator<Item = S>,
        options: Options,
    ) -> Result<Self, Error> {
        let runtime = Builder::new_multi_thread()
            .worker_threads(1)
            .thread_name("clusterkit-client")
            .enable_all()
            .build();
        let runtime = Arc::new(Runtime(Some(runtime.expect("could not start the thread of the client"))));
        Ok(Self { inner: runtime.block_on(crate::Client::connect(seeds, options))?, runtime })
    }

    /// Returns the async client, whose methods for the topology and the token don't block.
    #[must_use]
    pub fn as_async(&self) -> &crate::Client {
        &self.inner
    }

    /// Runs a call of the [async client](Self::as_async), and waits for its result.
    ///
    /// The handlers of a [`Worker`](crate::Worker) run on the client's only thread. A handler that blocks stops all calls of the
    /// client and the extension of its lease, so run blocking code with [`tokio::task::spawn_blocking`].
    pub fn block_on<T>(&self, call: impl Future<Output = T>) -> T {
        self.runtime.block_on(call)
    }

    /// Returns the key-value store, with the keys of the default namespace.
    #[must_use]
    pub fn kv(&self) -> Kv {
        Kv { inner: self.inner.kv(), runtime: self.runtime.clone() }
    }

    /// Returns the work queue `name` in the default namespace.
    pub fn queue(&self, name: &str) -> Result<Queue, Error> {
        Ok(Queue { inner: self.inner.queue(name)?, runtime: self.runtime.clone() })
    }

    /// Returns the graph store, with the graph of the default namespace.
    #[must_use]
    pub fn graph(&self) -> Graph {
        Graph { inner: self.inner.graph(), runtime: self.runtime.clone() }
    }
}

/// A tokio runtime that can be dropped in async code, where tokio's own would panic.
#[derive(Debug)]
struct Runtime(Option<runtime::Runtime>);

impl Runtime {
    fn block_on<T>(&self, call: impl Future<Output = T>) -> T {
        self.0.as_ref().expect("only `drop` takes the runtime").block_on(call)
    }
}

impl Drop for Runtime {
    fn drop(&mut self) {
        if let Some(runtime) = self.0.take() {
            runtime.shutdown_background();
        }
    }
}

/// The blocking form of [`crate::Kv`].
#[derive(Debug, Clone)]
pub struct Kv {
    inner: crate::Kv,
    runtime: Arc<Runtime>,
}

impl Kv {
    /// Returns the keys of another namespace.
    pub fn namespace(&self, name: &str) -> Result<Self, Error> {
        Ok(Self { inner: self.inner.namespace(name)?, runtime: self.runtime.clone() })
    }

    /// Sets the maximum duration of each call.
    #[must_use]
    pub fn deadline(self, deadline: Duration) -> Self {
        Self { inner: self.inner.deadline(deadline), ..self }
    }

    /// Sets how recent the results of reads are.
    #[must_use]
    pub fn read(self, read: Read) -> Self {
        Self { inner: self.inner.read(read), ..self }
    }

    /// Sets when writes are acknowledged.
    #[must_use]
    pub fn ack(self, ack: Ack) -> Self {
        Self { inner: self.inner.ack(ack), ..self }
    }

    /// Returns the entry of a key, or `None` if the key doesn't exist.
    pub fn get(&self, key: impl AsRef<[u8]>) -> Result<Option<Entry>, Error> {
        self.runtime.block_on(self.inner.get(key))
    }

    /// Returns the remaining time to live of a key.
    pub fn ttl(&self, key: impl AsRef<[u8]>) -> Result<Ttl, Error> {
        self.runtime.block_on(self.inner.ttl(key))
    }

    /// Sets the value of a key, and returns its new version.
    pub fn put(&self, key: impl AsRef<[u8]>, value: impl Into<Bytes>) -> Result<Version, Error> {
        self.runtime.block_on(self.inner.put(key, value))
    }

    /// Sets the value of a key, with a time to live or a condition.
    pub fn put_with(
        &self,
        key: impl AsRef<[u8]>,
        value: impl Into<Bytes>,
        options: &PutOptions,
    ) -> Result<Version, Error> {
        self.runtime.block_on(self.inner.put_with(key, value, options))
    }

    /// Sets the value of a key only if the key has this version.
    pub fn compare_and_set(
        &self,
        key: impl AsRef<[u8]>,
        version: Version,
        value: impl Into<Bytes>,
    ) -> Result<Version, Error> {
        self.runtime.block_on(self.inner.compare_and_set(key, version, value))
    }

    /// Deletes a key. Returns true if it existed.
    pub fn delete(&self, key: impl AsRef<[u8]>) -> Result<bool, Error> {
        self.runtime.block_on(self.inner.delete(key))
    }

    /// Adds `by`, which may be negative, to the number in a key. Returns the sum.
    pub fn incr(&self, key: impl AsRef<[u8]>, by: i64) -> Result<i64, Error> {
        self.runtime.block_on(self.inner.incr(key, by))
    }

    /// Reads many keys. Returns one result for each key, in the same order.
    pub fn get_many<K: AsRef<[u8]>>(
        &self,
        keys: impl IntoIterator<Item = K>,
    ) -> Vec<Result<Option<Entry>, Error>> {
        self.runtime.block_on(self.inner.get_many(keys))
    }

    /// Writes many keys. Returns one result for each key, in the same order.
    pub fn put_many<K: AsRef<[u8]>, V: Into<Bytes>>(
        &self,
        pairs: impl IntoIterator<Item = (K, V)>,
    ) -> Vec<Result<Version, Error>> {
        self.runtime.block_on(self.inner.put_many(pairs))
    }

    /// Returns all entries whose keys have a prefix, fetching one page at a time. The iterator ends after an error.
    pub fn scan(&self, prefix: impl AsRef<[u8]>) -> Result<Scan, Error> {
        Ok(Scan {
            pages: Some(self.inner.scan(prefix)?),
            page: Vec::new().into_iter(),
            runtime: self.runtime.clone(),
        })
    }

    /// Returns the changes of all keys with a prefix, from now on. The iterator never ends; after an error, it continues
    /// where it was.
    pub fn watch<P: AsRef<[u8]>>(
        &self,
        prefix: P,
    ) -> Result<impl Iterator<Item = Result<WatchEvent, Error>> + use<P>, Error> {
        let mut watch = self.runtime.block_on(self.inner.watch(prefix))?;
        let runtime = self.runtime.clone();
        Ok(iter::repeat_with(move || runtime.block_on(watch.next())))
    }
}

/// The entries of [`Kv::scan`].
#[derive(Debug)]
pub struct Scan {
    /// `None` after the last page, or an error.
    pages: Option<crate::Scan>,
    page: std::vec::IntoIter<ScanEntry>,
    runtime: Arc<Runtime>,
}

impl Iterator for Scan {
    type Item = Result<ScanEntry, Error>;

    fn next(&mut self) -> Option<Self::Item> {
        while self.page.len() == 0 {
            let mut pages = self.pages.take()?;
            match self.runtime.block_on(pages.next_page()).transpose()? {
                Ok(page) => (self.page, self.pages) = (page.into_iter(), Some(pages)),
                Err(error) => return Some(Err(error)),
            }
        }
        self.page.next().map(Ok)
    }
}

/// The blocking form of [`crate::Queue`].
#[derive(Debug, Clone)]
pub struct Queue {
    inner: crate::Queue,
    runtime: Arc<Runtime>,
}

impl Queue {
    /// Returns the queue of the same name in another namespace.
    pub fn namespace(&self, name: &str) -> Result<Self, Error> {
        Ok(Self { inner: self.inner.namespace(name)?, runtime: self.runtime.clone() })
    }

    /// Adds a job, and returns its id.
    pub fn enqueue(&self, job: impl Into<NewJob>) -> Result<JobHandle, Error> {
        self.runtime.block_on(self.inner.enqueue(job))
    }

    /// Waits up to `wait` for a job. Returns true if a job can be leased.
    pub fn ready(&self, wait: Duration) -> Result<bool, Error> {
        self.runtime.block_on(self.inner.ready(wait))
    }

    /// Leases jobs that are ready, without waiting for any.
    pub fn lease(&self, options: &LeaseOptions) -> Result<Vec<Job>, Error> {
        self.runtime.block_on(self.inner.lease(options))
    }

    /// Removes a job that is done.
    pub fn ack(&self, job: &Job) -> Result<(), Error> {
        self.runtime.block_on(self.inner.ack(job))
    }

    /// Reports that a job has failed. It is retried after `delay`, by default after the queue's backoff.
    pub fn nack(&self, job: &Job, reason: &str, delay: Option<Duration>) -> Result<(), Error> {
        self.runtime.block_on(self.inner.nack(job, reason, delay))
    }

    /// Makes the lease of a job last for `visibility` from now on.
    pub fn extend(&self, job: &Job, visibility: Duration) -> Result<(), Error> {
        self.runtime.block_on(self.inner.extend(job, visibility))
    }

    /// Returns the number of jobs in each state.
    pub fn stats(&self) -> Result<QueueStats, Error> {
        self.runtime.block_on(self.inner.stats())
    }
}

/// The blocking form of [`crate::Graph`].
#[derive(Debug, Clone)]
pub struct Graph {
    inner: crate::Graph,
    runtime: Arc<Runtime>,
}

impl Graph {
    /// Returns the graph of another namespace.
    pub fn namespace(&self, name: &str) -> Result<Self, Error> {
        Ok(Self { inner: self.inner.namespace(name)?, runtime: self.runtime.clone() })
    }

    /// Executes operations of one partition: all or none.
    pub fn execute(&self, operations: &[GraphOperation]) -> Result<Vec<ChangedElement>, Error> {
        self.runtime.block_on(self.inner.execute(operations))
    }

    /// Returns a node, or `None` if it doesn't exist.
    pub fn node(&self, id: &str) -> Result<Option<Node>, Error> {
        self.runtime.block_on(self.inner.node(id))
    }

    /// Returns an edge, or `None` if it doesn't exist.
    pub fn edge(&self, id: &str) -> Result<Option<Edge>, Error> {
        self.runtime.block_on(self.inner.edge(id))
    }

    /// Runs a query.
    pub fn query(&self, query: &Value) -> Result<GraphResults, Error> {
        self.runtime.block_on(self.inner.query(query))
    }
}
