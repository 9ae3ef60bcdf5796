package clusterkit

import (
	"maps"
	"math/rand/v2"
	"slices"
	"sync"
	"sync/atomic"
	"time"
)

// router has what the client knows about nodes and partitions, and chooses the node for each attempt.
type router struct {
	seeds       []string
	requestsMax int
	mayAsk      func(addr string) bool
	topology    atomic.Pointer[Topology] // Written with mu held.
	wanted      chan struct{}            // Tells the follower that a call needs a newer topology.

	mu         sync.Mutex
	addrs      []string // Addresses of all members and seeds. Replaced, never changed.
	nodes      map[string]*nodeState
	partitions map[int]*partitionState
}

type nodeState struct {
	permits chan struct{} // Has one element for each running request.
	breaker breaker
}

// partitionState has what responses have told the client about a partition.
type partitionState struct {
	epoch    uint64 // Epoch of leader, which counts while the topology has an older one.
	leader   string
	index    uint64 // Highest offset that a response has reflected.
	sessions sessionPool
}

func newRouter(seeds []string, requestsMax int, mayAsk func(string) bool) *router {
	r := &router{
		seeds:       seeds,
		requestsMax: requestsMax,
		mayAsk:      mayAsk,
		wanted:      make(chan struct{}, 1),
		nodes:       map[string]*nodeState{},
	}
	r.topology.Store(&Topology{replaced: make(chan struct{})})
	return r
}

// adopt replaces the topology if t is newer or belongs to another cluster, and reports whether it did.
func (r *router) adopt(t *Topology) bool {
	r.mu.Lock()
	defer r.mu.Unlock()
	old := r.topology.Load()
	if t.cluster != old.cluster || r.partitions == nil {
		r.partitions = map[int]*partitionState{}
	} else if t.version <= old.version {
		return false
	}
	r.addrs = slices.Compact(slices.Sorted(slices.Values(append(addressesOf(t.Nodes()), r.seeds...))))
	maps.DeleteFunc(r.nodes, func(addr string, node *nodeState) bool {
		return len(node.permits) == 0 && !slices.Contains(r.addrs, addr)
	})
	r.topology.Store(t)
	close(old.replaced)
	return true
}

func addressesOf(nodes []Node) (addrs []string) {
	for _, node := range nodes {
		if node.Address != "" {
			addrs = append(addrs, node.Address)
		}
	}
	return addrs
}

func (r *router) wantTopology() {
	select {
	case r.wanted <- struct{}{}:
	default:
	}
}

func (r *router) addresses() []string {
	r.mu.Lock()
	defer r.mu.Unlock()
	return r.addrs
}

func (r *router) node(addr string) *nodeState {
	r.mu.Lock()
	defer r.mu.Unlock()
	if r.nodes[addr] == nil {
		r.nodes[addr] = &nodeState{permits: make(chan struct{}, r.requestsMax)}
	}
	return r.nodes[addr]
}

// update calls act with the state of a partition. The state of a partition that the topology lacks isn't kept.
func (r *router) update(partition int, act func(*partitionState)) {
	r.mu.Lock()
	defer r.mu.Unlock()
	state := r.partitions[partition]
	if state == nil {
		state = &partitionState{}
		if r.topology.Load().has(partition) {
			r.partitions[partition] = state
		}
	}
	act(state)
}

// place is the offset in the log of a partition that a response reflects.
type place struct {
	Partition int
	Index     uint64
}

// notePlaces makes later session reads reflect at least these offsets.
func (r *router) notePlaces(places ...place) {
	for _, p := range places {
		r.update(p.Partition, func(state *partitionState) { state.index = max(state.index, p.Index) })
	}
}

// leader returns the address of the latest known leader of a partition, or "", and its epoch.
func (r *router) leader(partition int) (addr string, epoch uint64) {
	r.update(partition, func(state *partitionState) { addr, epoch = state.leader, state.epoch })
	if t := r.topology.Load(); t.route(partition).Epoch >= epoch {
		node, _ := t.Leader(partition)
		return node.Address, t.route(partition).Epoch
	}
	return addr, epoch
}

// learnLeader remembers a leader that a response has named.
func (r *router) learnLeader(partition int, addr string, epoch uint64) {
	r.update(partition, func(state *partitionState) {
		if epoch > state.epoch {
			state.leader, state.epoch = addr, epoch
		}
	})
}

// usable reports whether a request to addr may succeed, for a call that has failed at the given addresses.
func (r *router) usable(addr string, failed []string) bool {
	return !slices.Contains(failed, addr) && r.mayAsk(addr) && !r.topology.Load().dead[addr] &&
		r.node(addr).breaker.admits(time.Now())
}

// choose returns the leader, else a random replica, else any node. It skips nodes that aren't usable, unless that
// excludes all: then the network is probably the cause, and any node may respond.
func (r *router) choose(leader string, replicas, failed []string) (addr string, isLeader bool) {
	usable := func(addr string) bool { return r.usable(addr, failed) }
	usableAgain := func(addr string) bool { return r.usable(addr, nil) }
	untried := func(addr string) bool { return r.mayAsk(addr) && !slices.Contains(failed, addr) }
	for _, accepts := range []func(string) bool{usable, usableAgain, untried, r.mayAsk} {
		if leader != "" && accepts(leader) {
			return leader, true
		}
		for _, group := range [][]string{replicas, r.addresses()} {
			for _, i := range rand.Perm(len(group)) {
				if accepts(group[i]) {
					return group[i], false
				}
			}
		}
	}
	return r.seeds[0], false // The transport refuses this address, and says why.
}
