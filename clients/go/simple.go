package clusterkit

import (
	"cmp"
	"context"
	"time"
)

// NodeInfo names a node that [NewSimplePartitioned] asks for the topology.
type NodeInfo struct {
	NodeID  string // Only for the reader: the client gets the ids from the cluster.
	Address string // Public address, such as "http://localhost:8080".
}

// SimplePartitionedOptions configures [NewSimplePartitioned].
type SimplePartitionedOptions struct {
	Partitions   int           // Number of partitions that the cluster must have; 0 accepts any.
	InitialNodes []NodeInfo    // The seeds. Without any, the client uses the environment, as [New] does.
	Timeout      time.Duration // Maximum duration of a call; 0 means 10 s.
}

// SimplePartitioned is a [Client] with shortcuts for plain keys and values.
type SimplePartitioned struct{ *Client }

// NewSimplePartitioned connects to a cluster, as [New] does. options can be nil; more has further options, such as
// [WithToken].
func NewSimplePartitioned(
	ctx context.Context, options *SimplePartitionedOptions, more ...Option,
) (*SimplePartitioned, error) {
	client, err := New(ctx, append([]Option{cmp.Or(options, &SimplePartitionedOptions{}).apply}, more...)...)
	if err != nil {
		return nil, err
	}
	return &SimplePartitioned{client}, nil
}

func (o *SimplePartitionedOptions) apply(c *config) {
	c.partitions, c.timeout = o.Partitions, cmp.Or(o.Timeout, simpleTimeoutDefault)
	for _, node := range o.InitialNodes {
		c.seeds = append(c.seeds, node.Address)
	}
}

// Set sets the value of a key. The key expires after ttl, or never if ttl is 0.
func (s *SimplePartitioned) Set(ctx context.Context, key string, value []byte, ttl time.Duration) error {
	var options []SetOption
	if ttl != 0 {
		options = append(options, TTL(ttl))
	}
	_, err := s.KV().Set(ctx, key, value, options...)
	return err
}

// Get returns the value of a key.
func (s *SimplePartitioned) Get(ctx context.Context, key string) (value []byte, found bool, err error) {
	entry, found, err := s.KV().Get(ctx, key)
	return entry.Value, found, err
}

// Delete deletes a key. It succeeds if the key doesn't exist.
func (s *SimplePartitioned) Delete(ctx context.Context, key string) error {
	_, err := s.KV().Delete(ctx, key)
	return err
}
