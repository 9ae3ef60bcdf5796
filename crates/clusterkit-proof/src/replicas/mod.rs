//! Simulates a whole cluster with the production state machines, in one thread and in virtual time.
//!
//! Each seed is a run. Faults and their times are drawn from the seed; all decisions of the protocol are
//! made by the production code. After every step the simulation checks the invariants of the protocol. Then
//! the faults stop, and the cluster has to recover and serve requests.
//!
//! | module | contents |
//! | --- | --- |
//! | `world` | the queue of events, in order of time |
//! | `node`, `shell`, `requests` | a node around its replicas: start, events, actions, client requests |
//! | `disk`, `store`, `machine` | the data of a node, and how it is lost |
//! | `network`, `clock` | delays, loss and repetition of messages; clock rates |
//! | `control`, `controller` | the control plane, and the controller's decisions |
//! | `clients` | writes, retries and reads |
//! | `faults`, `heal`, `coverage` | the faults, the recovery, and which steps each fault affected |
//! | `checkers` | the invariants, one per file |

mod checkers;
mod clients;
mod clock;
mod control;
mod controller;
mod coverage;
mod disk;
mod faults;
mod hash;
mod heal;
mod machine;
mod network;
mod node;
mod requests;
mod run;
mod settings;
mod shell;
mod store;
mod trace;
mod world;

pub use self::coverage::Coverage;
pub use self::run::{Finding, Report, ViolationReport, find_seed, print_trace, run};
pub use self::settings::Options;
