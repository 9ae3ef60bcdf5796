//! Tests that compare a graph on several partitions with a simple model in memory.

mod encoding;

use std::assert_matches;
use std::collections::{BTreeMap, BTreeSet};

use bytes::Bytes;
use clusterkit_core::hash::KeyHash;
use clusterkit_core::id::{Epoch, PartitionId};
use clusterkit_core::replica::LogTime;
use clusterkit_data::{
    COMMAND_CHANGES_MAX, LogEntry, QueryRequest as Asked, StateMachine, Transaction, View,
};
use clusterkit_storage::state_store::{Change, MemoryStore, ReplicaKey, StateStore};
use proptest::prelude::*;

use super::limits::{EDGES_REMOVED_MAX, HISTORY_MAX, OUTBOX_MAX};
use super::*;
use crate::Services;
use clusterkit_api::{Namespace, ServiceRequest, ServiceResponse};

const REPLICA: ReplicaKey = ReplicaKey(1);
const PARTITIONS: u32 = 4;
const LAYOUT: Layout = Layout { key_hash: KeyHash::Crc16Slots, partition_count: PARTITIONS };

#[derive(Debug, Default)]
struct Lab {
    stores: [MemoryStore; PARTITIONS as usize],
    offset: u64,
    /// Deliveries that will be repeated.
    late: Vec<(PartitionId, GraphCommand)>,
}

impl Lab {
    fn run(&mut self, partition: PartitionId, command: &GraphCommand) -> GraphResponse {
        let store = &self.stores[partition.0 as usize];
        let mut state = Transaction::new(View::new(store, REPLICA));
        let bytes = command.encode(&Namespace::default());
        let entry = LogEntry::new(partition, Epoch(1), self.offset, LogTime(0), &bytes);
        self.offset += 1;
        let answer = Services::new().apply(&entry, &mut state).expect("reading from memory doesn't fail");
        let changes = state.into_changes();
        assert!(changes.len() <= COMMAND_CHANGES_MAX, "a node would undo {} changes", changes.len());
        store.apply(REPLICA, &changes, self.offset).expect("the store has room");
        GraphResponse::decode(&answer).expect("an answer")
    }

    fn execute(&mut self, operation: &GraphOperation) -> Result<ChangedElement, GraphRefusal> {
        let (operations, partition) = (vec![operation.clone()], LAYOUT.of(operation.id()));
        match self.run(partition, &GraphCommand::Execute { operations, layout: LAYOUT }) {
            GraphResponse::Executed(changed) => Ok(changed.into_iter().next().expect("one")),
            GraphResponse::Refused(refused) => Err(refused.refusal),
            GraphResponse::Done { .. } => panic!("unexpected response"),
        }
    }

    fn ask(&self, partition: PartitionId, query: &GraphPartitionQuery) -> GraphPartitionResult {
        let query = query.encode(&Namespace::default());
        let asked = Asked::new(partition, self.offset, LogTime(0), &query);
        let view = View::new(&self.stores[partition.0 as usize], REPLICA);
        let answer = Services::new().query(&asked, &view).expect("reading from memory doesn't fail");
        GraphPartitionResult::decode(&answer).expect("an answer")
    }

    /// Delivers the messages of a partition. Without `confirms`, the partition doesn't learn of the delivery.
    /// Returns true if there was work.
    fn deliver(&mut self, from: PartitionId, confirms: bool) -> bool {
        let GraphPartitionResult::Work { messages, tick } =
            self.ask(from, &GraphPartitionQuery::Work(Vec::new()))
        else {
            panic!("unexpected response")
        };
        let has_work = tick || !messages.is_empty();
        let mut heard = Vec::new();
        for (to, messages) in messages {
            heard.push((to, messages.last().expect("only partitions with messages are listed").0));
            let command = GraphCommand::Deliver(vec![ReceivedMessages { from, messages }]);
            self.run(to, &command);
            self.late.push((to, command));
        }
        if confirms {
            self.run(from, &GraphCommand::Delivered(heard));
        }
        if tick {
            self.run(from, &GraphCommand::Tick);
        }
        has_work
    }

    fn settle(&mut self) {
        while partitions().any(|partition| self.deliver(partition, true)) {}
    }

    fn blocks(
        &self,
        partition: PartitionId,
        query: impl Fn(PartitionPage) -> GraphPartitionQuery,
    ) -> Vec<Block> {
        let (mut blocks, mut behind) = (Vec::new(), None);
        loop {
            // Small pages, to test cursors.
            let page = PartitionPage { behind, limit: 2, examined_max: 3 };
            let GraphPartitionResult::Blocks { blocks: more, cursor, .. } = self.ask(partition, &query(page))
            else {
                panic!("unexpected response")
            };
            blocks.extend(more.iter().map(|(_, bytes)| Block::read(bytes).expect("a block")));
            if cursor.is_none() {
                return blocks;
            }
            behind = cursor;
        }
    }

    fn edges(&self, node: &ElementId, direction: Direction) -> BTreeSet<ElementId> {
        let query = |page| GraphPartitionQuery::Edges {
            nodes: vec![node.clone()],
            direction,
            labels: Vec::new(),
            filter: None,
            page,
        };
        let found = self.blocks(LAYOUT.of(node), query);
        let count = found.len();
        let ids: BTreeSet<ElementId> =
            found.into_iter().filter_map(Block::edge).map(|edge| edge.id).collect();
        assert_eq!(ids.len(), count, "no edge is returned twice");
        ids
    }
}

fn partitions() -> impl Iterator<Item = PartitionId> {
    (0..PARTITIONS).map(PartitionId)
}

fn id(text: impl Into<String>) -> ElementId {
    ElementId::new(text).expect("an id")
}

/// A graph without partitions.
#[derive(Debug, Default)]
struct Model {
    nodes: BTreeMap<ElementId, Properties>,
    edges: BTreeMap<ElementId, (ElementId, ElementId, Properties)>,
}

impl Model {
    fn execute(&mut self, operation: &GraphOperation) -> bool {
        match operation.clone() {
            GraphOperation::CreateNode { id, properties } => {
                let is_new = !self.nodes.contains_key(&id);
                self.nodes.entry(id).or_insert(properties);
                is_new
            }
            GraphOperation::UpdateNode { id, properties, .. } => {
                self.nodes.get_mut(&id).is_some_and(|node| {
                    *node = properties;
                    true
                })
            }
            GraphOperation::DeleteNode { id, .. } => {
                self.edges.retain(|_, (from, ..)| *from != id);
                self.nodes.remove(&id).is_some()
            }
            GraphOperation::CreateEdge { id, from, to, properties, .. } => {
                let is_new = self.nodes.contains_key(&from) && !self.edges.contains_key(&id);
                if is_new {
                    self.edges.insert(id, (from, to, properties));
                }
                is_new
            }
            GraphOperation::UpdateEdge { id, properties, .. } => {
                self.edges.get_mut(&id).is_some_and(|edge| {
                    edge.2 = properties;
                    true
                })
            }
            GraphOperation::DeleteEdge { id, .. } => self.edges.remove(&id).is_some(),
        }
    }
}

#[derive(Debug, Clone)]
enum Step {
    Execute(GraphOperation),
    Deliver { from: u32, confirms: bool },
    Again,
    Index { is_kept: bool },
}

/// Returns the label of the generated edges to a node.
fn label_of(to: &ElementId) -> &'static str {
    if to.as_str() < "n3" { "L" } else { "M" }
}

fn operation() -> impl Strategy<Value = GraphOperation> {
    (0..6_u8, 0..5_u8, 0..5_u8, 0..4_i64).prop_map(|(what, a, b, number)| {
        let (node, other, properties) = (id(format!("n{a}")), id(format!("n{b}")), named([("p", number)]));
        let edge = id(format!("{{n{a}}}{b}"));
        match what {
            0 => GraphOperation::CreateNode { id: node, properties },
            1 => GraphOperation::UpdateNode { id: node, properties, expect: None },
            2 => GraphOperation::DeleteNode { id: node, expect: None },
            3 => GraphOperation::CreateEdge {
                id: edge,
                label: label_of(&other).to_owned(),
                from: node,
                to: other,
                properties,
            },
            4 => GraphOperation::UpdateEdge { id: edge, properties, expect: None },
            _ => GraphOperation::DeleteEdge { id: edge, expect: None },
        }
    })
}

fn step() -> impl Strategy<Value = Step> {
    prop_oneof![
        12 => operation().prop_map(Step::Execute),
        4 => (0..PARTITIONS, any::<bool>()).prop_map(|(from, confirms)| Step::Deliver { from, confirms }),
        2 => Just(Step::Again),
        1 => any::<bool>().prop_map(|is_kept| Step::Index { is_kept }),
    ]
}

fn indexes() -> [PropertyIndex; 2] {
    [None, Some("L".to_owned())].map(|label| PropertyIndex { label, property: "p".to_owned() })
}

proptest! {
    #[test]
    fn a_partitioned_graph_matches_the_model(steps in prop::collection::vec(step(), 1..120)) {
        let (mut lab, mut model) = (Lab::default(), Model::default());
        for step in steps {
            match step {
                Step::Execute(operation) => {
                    let outcome = lab.execute(&operation);
                    prop_assert_eq!(outcome.is_ok(), model.execute(&operation), "{:?} {:?}", operation, outcome);
                }
                Step::Deliver { from, confirms } => drop(lab.deliver(PartitionId(from), confirms)),
                Step::Again => if let Some((to, command)) = lab.late.first().cloned() {
                    lab.late.remove(0);
                    lab.run(to, &command);
                }
                Step::Index { is_kept } => for index in indexes() {
                    let command = if is_kept { GraphCommand::CreateIndex(index) } else { GraphCommand::DeleteIndex(index) };
                    partitions().for_each(|partition| drop(lab.run(partition, &command)));
                }
            }
        }
        lab.settle();
        compare(&lab, &model);
    }
}

fn compare(lab: &Lab, model: &Model) {
    for number in 0..5 {
        let node = id(format!("n{number}"));
        let out = model.edges.iter().filter(|(_, (from, ..))| *from == node).map(|(id, _)| id.clone());
        let incoming = model.edges.iter().filter(|(_, (_, to, _))| *to == node).map(|(id, _)| id.clone());
        let (out, incoming): (BTreeSet<ElementId>, BTreeSet<ElementId>) = (out.collect(), incoming.collect());
        assert_eq!(lab.edges(&node, Direction::Out), out);
        assert_eq!(lab.edges(&node, Direction::In), incoming);
        assert_eq!(lab.edges(&node, Direction::Both), out.union(&incoming).cloned().collect());
    }
    let edges = [None, Some("L"), Some("M")].map(|label| (ElementKind::Edge, label.map(str::to_owned)));
    for (kind, label) in edges.into_iter().chain([(ElementKind::Node, None)]) {
        for value in 0..4_i64 {
            let filter = Filter::Eq { property: "p".to_owned(), value: value.into() };
            let selection = ElementSelection { kind, label: label.clone(), filter: Some(filter.clone()) };
            let query = |page| GraphPartitionQuery::Find { selection: selection.clone(), page };
            let found = partitions().flat_map(|partition| lab.blocks(partition, query));
            let found: BTreeSet<ElementId> = found
                .map(|block| match block {
                    Block::Edge(edge) => edge.id,
                    Block::Node(node) => node.id,
                })
                .collect();
            let nodes = model.nodes.iter().map(|(id, properties)| (ElementKind::Node, id, properties));
            let has_label = |to| label.as_ref().is_none_or(|label| label == label_of(to));
            let edges = model.edges.iter().filter(|(_, (_, to, _))| has_label(to));
            let edges = edges.map(|(id, (.., properties))| (ElementKind::Edge, id, properties));
            let expect =
                nodes.chain(edges).filter(|(of, _, properties)| *of == kind && filter.holds(properties));
            assert_eq!(found, expect.map(|(_, id, _)| id.clone()).collect());
        }
    }
    let (mut out, mut incoming, mut nodes) = ((0, 0_u64), (0, 0_u64), 0);
    for partition in partitions() {
        let GraphPartitionResult::Sums { out: more_out, incoming: more_in, cursor: None } =
            lab.ask(partition, &GraphPartitionQuery::Sums(None))
        else {
            panic!("the sums fit into one page")
        };
        out = (out.0 + more_out.0, out.1.wrapping_add(more_out.1));
        incoming = (incoming.0 + more_in.0, incoming.1.wrapping_add(more_in.1));
        let GraphPartitionResult::Stats { stats, waiting: 0 } =
            lab.ask(partition, &GraphPartitionQuery::Stats)
        else {
            panic!("all messages are delivered")
        };
        nodes += stats.nodes;
    }
    assert_eq!((out, out.0), (incoming, model.edges.len() as u64));
    assert_eq!(nodes, model.nodes.len() as u64);
}

#[test]
fn previous_blocks_can_be_read_up_to_the_maximum_history() {
    let mut lab = Lab::default();
    let node = id("ann");
    let cids: Vec<Cid> = (0..HISTORY_MAX as i64 + 3)
        .map(|number| {
            let properties = named([("p", number)]);
            let operation = match number {
                0 => GraphOperation::CreateNode { id: node.clone(), properties },
                _ => GraphOperation::UpdateNode { id: node.clone(), properties, expect: None },
            };
            lab.execute(&operation).expect("the operation is carried out").cid
        })
        .collect();
    lab.settle();
    let kept = &cids[2..];
    let history = lab
        .ask(LAYOUT.of(&node), &GraphPartitionQuery::History { kind: ElementKind::Node, id: node.clone() });
    assert_eq!(history, GraphPartitionResult::History(kept.iter().rev().copied().collect()));
    for cid in &cids {
        let is_kept = kept.contains(cid);
        let owner = is_kept.then(|| (ElementKind::Node, node.clone()));
        assert_eq!(
            lab.ask(LAYOUT.of_block(cid), &GraphPartitionQuery::Owner(*cid)),
            GraphPartitionResult::Owner(owner)
        );
        let GraphPartitionResult::Lookups(found) =
            lab.ask(LAYOUT.of(&node), &GraphPartitionQuery::Block(*cid))
        else {
            panic!("a block")
        };
        assert_eq!(matches!(&found[..], [ElementLookup::Block(bytes)] if Cid::of(bytes) == *cid), is_kept);
    }
}

#[test]
fn blocks_of_earlier_content_stay_until_their_node_is_deleted() {
    let (mut lab, node) = (Lab::default(), id("ann"));
    let partition = LAYOUT.of(&node);
    let create = GraphOperation::CreateNode { id: node.clone(), properties: named([("p", 0)]) };
    let mut cids = vec![lab.execute(&create).expect("new").cid];
    for number in 1..2 * HISTORY_MAX as i64 {
        let properties = named([("p", number % 2)]);
        let update = GraphOperation::UpdateNode { id: node.clone(), properties, expect: None };
        cids.push(lab.execute(&update).expect("the node exists").cid);
    }
    let history = GraphPartitionQuery::History { kind: ElementKind::Node, id: node.clone() };
    assert_eq!(lab.ask(partition, &history), GraphPartitionResult::History(vec![cids[1], cids[0]]));
    let are_stored = |lab: &Lab| {
        [cids[0], cids[1]].map(|cid| match lab.ask(partition, &GraphPartitionQuery::Block(cid)) {
            GraphPartitionResult::Lookups(found) => matches!(found[..], [ElementLookup::Block(_)]),
            other => panic!("{other:?}"),
        })
    };
    assert_eq!(are_stored(&lab), [true; 2]);
    lab.execute(&GraphOperation::DeleteNode { id: node, expect: None }).expect("the node exists");
    assert_eq!(are_stored(&lab), [false; 2]);
}

#[test]
fn an_index_is_used_only_when_it_has_all_nodes() {
    const COUNT: usize = 1_100;
    let (mut lab, partition) = (Lab::default(), LAYOUT.of(&id("t")));
    for number in 0..COUNT {
        let id = id(format!("{{t}}{number}"));
        lab.execute(&GraphOperation::CreateNode { id, properties: named([("p", 1)]) }).expect("new");
    }
    let filter = Some(Filter::Eq { property: "p".to_owned(), value: 1.into() });
    let selection = ElementSelection { kind: ElementKind::Node, label: None, filter };
    let find = |page| GraphPartitionQuery::Find { selection: selection.clone(), page };
    let first_page = find(PartitionPage { behind: None, limit: 1, examined_max: 1 });
    for (command, is_built) in [
        (GraphCommand::CreateIndex(indexes()[0].clone()), false),
        (GraphCommand::Tick, false),
        (GraphCommand::Tick, true),
    ] {
        lab.run(partition, &command);
        assert_eq!(lab.blocks(partition, find).len(), COUNT);
        let first = lab.ask(partition, &first_page);
        assert_matches!(first, GraphPartitionResult::Blocks { index, .. } if index.is_some() == is_built);
    }
}

#[test]
fn a_refused_command_changes_nothing_and_returns_the_reason() {
    let mut lab = Lab::default();
    let ann = id("ann");
    let mut others = (0..).map(|number| id(format!("ben{number}")));
    let ben = others.find(|other| LAYOUT.of(other) != LAYOUT.of(&ann)).expect("there are many");
    let create =
        |id: &ElementId| GraphOperation::CreateNode { id: id.clone(), properties: Properties::new() };
    let cid = lab.execute(&create(&ann)).expect("the node is new").cid;
    assert_eq!(lab.execute(&create(&ann)), Err(GraphRefusal::Exists { id: ann.clone(), cid }));
    let properties = named([("p", 1)]);
    let update =
        |expect| GraphOperation::UpdateNode { id: ann.clone(), properties: properties.clone(), expect };
    let other = Some(Cid::of(b""));
    assert_eq!(lab.execute(&update(other)), Err(GraphRefusal::Changed { id: ann.clone(), current: cid }));
    assert!(lab.execute(&update(Some(cid))).is_ok());
    let elsewhere = GraphOperation::CreateEdge {
        id: ben.random_beside(),
        label: "L".to_owned(),
        from: ann.clone(),
        to: ben.clone(),
        properties: Properties::new(),
    };
    let expect = GraphRefusal::EdgeElsewhere { from: ann.clone(), tag: "ann".to_owned() };
    assert_eq!(lab.execute(&elsewhere), Err(expect));
    let dangling = GraphOperation::create_edge("L", &ben, &ann, Properties::new());
    assert_eq!(lab.execute(&dangling), Err(GraphRefusal::NotFound(ben)));
    let slash = PropertyValue::Map(named([("/", 1)]));
    for value in [f64::INFINITY.into(), f64::NAN.into(), slash] {
        let operations = vec![GraphOperation::create_node([("p", value)])];
        let command = GraphCommand::Execute { operations, layout: LAYOUT };
        assert_eq!(command.check(), Err(GraphRefusal::ValueInvalid.into()));
    }

    // A command is applied completely or not at all.
    let operations =
        vec![GraphOperation::DeleteNode { id: ann.clone(), expect: None }, create(&ann), create(&ann)];
    let partition = LAYOUT.of(&ann);
    let digest =
        |lab: &Lab| lab.stores[partition.0 as usize].digest(REPLICA).expect("memory").expect("a replica");
    let before = digest(&lab);
    let GraphResponse::Refused(refused) =
        lab.run(partition, &GraphCommand::Execute { operations, layout: LAYOUT })
    else {
        panic!("the third is refused")
    };
    assert_eq!(refused.position, 2);
    assert_eq!((digest(&lab).entries, digest(&lab).sum), (before.entries, before.sum));
}

#[test]
fn a_cursor_is_invalid_after_its_index_was_deleted() {
    let mut lab = Lab::default();
    for number in 0..6_i64 {
        let id = id(format!("{{t}}{number}"));
        lab.execute(&GraphOperation::CreateNode { id, properties: named([("p", number)]) }).expect("new");
    }
    let partition = LAYOUT.of(&id("{t}0"));
    let filter = Filter::Range { property: "p".to_owned(), ge: Some(0.into()), gt: None, le: None, lt: None };
    let find = |lab: &Lab, behind: Option<Bytes>| {
        let page = PartitionPage { behind, limit: 2, examined_max: 100 };
        let selection =
            ElementSelection { kind: ElementKind::Node, label: None, filter: Some(filter.clone()) };
        lab.ask(partition, &GraphPartitionQuery::Find { selection, page })
    };
    let cursor = |found: GraphPartitionResult| match found {
        GraphPartitionResult::Blocks { cursor, index, .. } => (cursor, index.is_some()),
        other => panic!("there are more: {other:?}"),
    };
    let (scanned, by_index) = cursor(find(&lab, None));
    assert!(!by_index);
    let index = indexes()[0].clone();
    lab.run(partition, &GraphCommand::CreateIndex(index.clone()));
    lab.settle();
    assert!(!cursor(find(&lab, scanned)).1, "the first page didn't use the index");
    let (found, by_index) = cursor(find(&lab, None));
    assert!(by_index);
    lab.run(partition, &GraphCommand::DeleteIndex(index));
    assert_eq!(find(&lab, found), GraphPartitionResult::CursorInvalid);
    assert_eq!(find(&lab, Some("x".into())), GraphPartitionResult::CursorInvalid);
}

#[test]
fn a_command_deletes_a_limited_number_of_edges() {
    let mut lab = Lab::default();
    let nodes = [id("{t}1"), id("{t}2")];
    for node in &nodes {
        lab.execute(&GraphOperation::CreateNode { id: node.clone(), properties: Properties::new() })
            .expect("new");
        for number in 0..=EDGES_REMOVED_MAX / 2 {
            let id = id(format!("{node}.{number}"));
            let (from, to, properties) = (node.clone(), node.clone(), Properties::new());
            let edge = GraphOperation::CreateEdge { id, label: "L".to_owned(), from, to, properties };
            lab.execute(&edge).expect("new");
        }
    }
    let delete = |node: &ElementId| GraphOperation::DeleteNode { id: node.clone(), expect: None };
    let both = GraphCommand::Execute { operations: nodes.iter().map(delete).collect(), layout: LAYOUT };
    let refusal = GraphRefusal::TooManyEdges(nodes[1].clone());
    assert_eq!(
        lab.run(LAYOUT.of(&nodes[0]), &both),
        GraphResponse::Refused(RefusedOperation { position: 1, refusal })
    );
    nodes
        .iter()
        .for_each(|node| drop(lab.execute(&delete(node)).expect("each node can be deleted separately")));
}

#[test]
fn changes_are_refused_while_too_many_messages_are_undelivered() {
    let mut lab = Lab::default();
    let node = id("ann");
    let at = LAYOUT.of(&node);
    // The transaction adds this prefix to each key.
    let key = [b"u", &row::total()[..]].concat().into();
    let full = Change::Put { key, value: row::write(&OUTBOX_MAX) };
    lab.stores[at.0 as usize].apply(REPLICA, &[full], 1).expect("the store has room");
    lab.offset = 1;
    let create = GraphOperation::CreateNode { id: node, properties: Properties::new() };
    assert_eq!(lab.execute(&create), Err(GraphRefusal::OutboxFull));
}

#[test]
fn invalid_requests_and_messages_are_harmless() {
    let mut lab = Lab::default();
    let nowhere = Layout { partition_count: 0, ..LAYOUT };
    let operations = vec![GraphOperation::CreateNode { id: id("a"), properties: Properties::new() }];
    let answer = lab.run(PartitionId(0), &GraphCommand::Execute { operations, layout: nowhere });
    assert_matches!(answer, GraphResponse::Refused(_));
    let (namespace, label) = ("default".to_owned(), "L".repeat(300));
    let stamp = |index| MessageId { epoch: Epoch(1), offset: 1, index };
    let block = edge_block(&id("{a}1"), &label, &id("a"), &id("b"), &Properties::new());
    let messages = vec![
        (
            stamp(0),
            Message::EdgeGone {
                namespace: namespace.clone(),
                to: id("a"),
                label: label.clone(),
                id: id("b"),
            },
        ),
        (stamp(1), Message::Edge { namespace, block }),
    ];
    lab.run(
        PartitionId(0),
        &GraphCommand::Deliver(vec![ReceivedMessages { from: PartitionId(1), messages }]),
    );
    let page = PartitionPage { behind: None, limit: 9, examined_max: 9 };
    let query = GraphPartitionQuery::Edges {
        nodes: vec![id("a")],
        direction: Direction::Both,
        labels: vec![label],
        filter: None,
        page,
    };
    let nothing = GraphPartitionResult::Blocks { blocks: Vec::new(), cursor: None, examined: 0, index: None };
    assert_eq!(lab.ask(PartitionId(0), &query), nothing);
}

/// Logs contain these bytes, so they must not change.
#[test]
fn the_header_of_commands_is_stable() {
    let operation = GraphOperation::CreateNode { id: id("a"), properties: named([("p", 1)]) };
    let command = GraphCommand::Execute { operations: vec![operation], layout: LAYOUT };
    let bytes = command.encode(&Namespace::default());
    let expect = b"\x01\x03\x07default\x00\x01\x00\x01a\x01\x01p\x01\x01\x00\x04";
    assert_eq!(bytes, Bytes::from_static(expect));
    assert_eq!(GraphCommand::decode(&bytes), Ok((Namespace::default(), command)));
}

#[test]
fn a_large_backlog_of_messages_is_removed_within_the_limits_of_a_command() {
    let (mut lab, from) = (Lab::default(), PartitionId(0));
    let message = row::write(&Message::BlockGone { namespace: "default".into(), cid: Cid::of(b"") });
    let mut state = Transaction::new(View::new(&lab.stores[0], REPLICA));
    for index in 0..40_000 {
        state.put(
            row::message(PartitionId(1 + index % 63), MessageId { epoch: Epoch(1), offset: 0, index }),
            message.clone(),
        );
    }
    lab.stores[0].apply(REPLICA, &state.into_changes(), 0).expect("the store has room");
    for receiver_count in [63, 63, 0] {
        let GraphPartitionResult::Work { messages, .. } =
            lab.ask(from, &GraphPartitionQuery::Work(Vec::new()))
        else {
            panic!("unexpected response")
        };
        assert_eq!(messages.len(), receiver_count);
        let lasts = messages.iter().map(|(to, messages)| (*to, messages[messages.len() - 1].0));
        lab.run(from, &GraphCommand::Delivered(lasts.collect()));
    }
}

#[test]
fn large_edges_to_one_partition_are_delivered_together() {
    let (mut lab, from) = (Lab::default(), id("{t}a"));
    let to =
        (0..).map(|tag| id(format!("{tag}"))).find(|to| LAYOUT.of(to) != LAYOUT.of(&from)).expect("an id");
    lab.execute(&GraphOperation::CreateNode { id: from.clone(), properties: Properties::new() })
        .expect("new");
    for number in 0..10 {
        let (id, properties) = (id(format!("{{t}}{number}")), named([("p", "x".repeat(40_000))]));
        let (from, to) = (from.clone(), to.clone());
        lab.execute(&GraphOperation::CreateEdge { id, label: "L".to_owned(), from, to, properties })
            .expect("new");
    }
    let GraphPartitionResult::Work { messages, .. } =
        lab.ask(LAYOUT.of(&from), &GraphPartitionQuery::Work(Vec::new()))
    else {
        panic!("unexpected response")
    };
    let all = messages.iter().flat_map(|(_, messages)| messages);
    assert_eq!(all.filter(|(_, message)| message.bytes() > 40_000).count(), 10);
}

#[test]
fn new_messages_do_not_starve_the_last_partitions() {
    let (mut lab, layout) = (Lab::default(), Layout { partition_count: 256, ..LAYOUT });
    let tag = (0..).find(|tag| layout.of(&id(format!("{tag}"))) == PartitionId(0)).expect("a tag");
    let mut served = BTreeSet::new();
    for round in 0..8 {
        let create = |index| GraphOperation::CreateNode {
            id: id(format!("{{{tag}}}{round}.{index}")),
            properties: Properties::new(),
        };
        lab.run(
            PartitionId(0),
            &GraphCommand::Execute { operations: (0..400).map(create).collect(), layout },
        );
        let GraphPartitionResult::Work { messages, .. } =
            lab.ask(PartitionId(0), &GraphPartitionQuery::Work(Vec::new()))
        else {
            panic!("unexpected response")
        };
        served.extend(messages.iter().map(|(to, _)| *to));
        let lasts = messages.iter().map(|(to, messages)| (*to, messages[messages.len() - 1].0));
        lab.run(PartitionId(0), &GraphCommand::Delivered(lasts.collect()));
    }
    assert!(served.len() > 250, "only {} partitions got messages", served.len());
}
