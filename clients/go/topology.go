package clusterkit

import (
	"cmp"
	"encoding/json"
	"errors"
	"fmt"
	"slices"
)

const noPartition = -1

var errNotFormed = errors.New("the cluster has not formed yet")

// Node is a member of the cluster.
type Node struct {
	ID      string `json:"id"`
	Address string `json:"public_addr"` // Public address, as host:port.
	Status  string `json:"status"`      // Such as "alive", "dead" or "stopped".
}

// Topology is one version of the nodes and partitions of a cluster. It never changes; [Client.Topology] returns the
// latest one.
type Topology struct {
	cluster    string
	version    uint64
	hash       keyHash // nil if the client lacks the cluster's function.
	count      int
	nodes      map[string]Node
	dead       map[string]bool // By address.
	partitions []partitionRoute
	replaced   chan struct{} // Closed when the client has a newer topology.
}

type partitionRoute struct {
	Epoch    uint64
	Leader   string
	Replicas []struct{ Node string }
}

// Version returns the route version, which increases when leaders, replicas or addresses change.
func (t *Topology) Version() uint64 { return t.version }

// PartitionCount returns the number of partitions. They are numbered from 0.
func (t *Topology) PartitionCount() int { return t.count }

// Partition returns the partition of a key, queue name or graph id. It returns -1 and false if the client lacks the
// cluster's hash function. Requests then go to any node, and a write isn't repeated once it may have arrived.
func (t *Topology) Partition(key string) (partition int, ok bool) {
	if t.hash == nil {
		return noPartition, false
	}
	return t.hash.partition(key, t.count), true
}

// Leader returns the leader of a partition, and false if it has none.
func (t *Topology) Leader(partition int) (Node, bool) {
	node, ok := t.nodes[t.route(partition).Leader]
	return node, ok
}

// Replicas returns the nodes that have a replica of a partition, including its leader.
func (t *Topology) Replicas(partition int) []Node {
	var nodes []Node
	for _, replica := range t.route(partition).Replicas {
		if node, ok := t.nodes[replica.Node]; ok {
			nodes = append(nodes, node)
		}
	}
	return nodes
}

// Nodes returns the members of the cluster, sorted by id.
func (t *Topology) Nodes() []Node {
	nodes := make([]Node, 0, len(t.nodes))
	for _, node := range t.nodes {
		nodes = append(nodes, node)
	}
	slices.SortFunc(nodes, func(a, b Node) int { return cmp.Compare(a.ID, b.ID) })
	return nodes
}

func (t *Topology) has(partition int) bool { return partition >= 0 && partition < len(t.partitions) }

func (t *Topology) route(partition int) partitionRoute {
	if !t.has(partition) {
		return partitionRoute{}
	}
	return t.partitions[partition]
}

func parseTopology(body []byte) (*Topology, error) {
	var wire struct {
		Cluster *struct{ ID string }
		Version *uint64 `json:"route_version"`
		Hash    *struct {
			Algorithm string
			Count     int `json:"partition_count"`
			Samples   []struct {
				Key       string
				Partition int
			}
		} `json:"hash_config"`
		Nodes      []Node
		Partitions []partitionRoute
	}
	if err := json.Unmarshal(body, &wire); err != nil || wire.Version == nil {
		return nil, fmt.Errorf("the body isn't a topology: %w", cmp.Or(err, errMissingField))
	}
	if wire.Cluster == nil || wire.Hash == nil || wire.Hash.Count <= 0 {
		return nil, errNotFormed
	}
	t := &Topology{
		cluster:    wire.Cluster.ID,
		version:    *wire.Version,
		hash:       keyHashes[wire.Hash.Algorithm],
		count:      wire.Hash.Count,
		nodes:      map[string]Node{},
		dead:       map[string]bool{},
		partitions: wire.Partitions,
		replaced:   make(chan struct{}),
	}
	for _, sample := range wire.Hash.Samples {
		if partition, _ := t.Partition(sample.Key); partition != sample.Partition {
			t.hash = nil
		}
	}
	for _, node := range wire.Nodes {
		if node.Status == "left" {
			continue
		}
		t.nodes[node.ID] = node
		// A new node can have the address of a dead one.
		if dead, seen := t.dead[node.Address]; dead || !seen {
			t.dead[node.Address] = node.Status == "dead" || node.Status == "stopped"
		}
	}
	return t, nil
}
