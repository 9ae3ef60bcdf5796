package main

import (
	"context"
	"errors"
	"fmt"
	"iter"
	"slices"
	"strings"
	"sync"
	"sync/atomic"
	"time"

	clusterkit "github.com/clusterkit/clusterkit/clients/go"
)

type driver struct {
	client atomic.Pointer[clusterkit.Client]
	worker atomic.Pointer[worker]
	watch  atomic.Pointer[watch]
	leased sync.Map // Jobs by id.
}

type watch struct {
	sync.Mutex
	next func() (clusterkit.Event, error, bool)
}

// handle is a KV, Queue or Graph.
type handle[T any] interface {
	WithNamespace(string) T
	WithTimeout(time.Duration) T
}

func scoped[T handle[T]](h T, cmd *command) T {
	if cmd.NS != nil {
		h = h.WithNamespace(*cmd.NS)
	}
	if cmd.Deadline != nil {
		h = h.WithTimeout(cmd.Deadline.duration())
	}
	return h
}

func (d *driver) execute(cmd *command) (any, error) {
	ctx, client := context.Background(), d.client.Load()
	switch {
	case cmd.Op == "connect":
		return nil, d.connect(ctx, cmd)
	case client == nil:
		return nil, errors.New("not connected")
	case strings.HasPrefix(cmd.Op, "graph_"):
		return graphCommand(ctx, scoped(client.Graph(), cmd), cmd)
	case cmd.Queue != "" || cmd.Op == "enqueue":
		return d.queueCommand(ctx, scoped(client.Queue(cmd.Queue), cmd), cmd)
	case strings.HasPrefix(cmd.Op, "worker_"):
		return d.worker.Load().command(cmd)
	}
	topology, id := client.Topology(), func(node clusterkit.Node) string { return node.ID }
	switch cmd.Op {
	case "close":
		return nil, client.Close()
	case "set_token":
		return nil, client.SetToken(cmd.Token)
	case "partitions":
		return each(cmd.Keys, func(key latin1) any {
			partition, ok := topology.Partition(string(key))
			return when(ok, partition)
		}), nil
	case "route":
		partition, ok := topology.Partition(string(cmd.Key))
		leader, led := topology.Leader(partition)
		replicas := each(topology.Replicas(partition), id)
		return object{"partition": when(ok, partition), "leader": when(led, leader.ID), "replicas": replicas}, nil
	case "nodes":
		return each(topology.Nodes(), id), nil
	case "route_version":
		return topology.Version(), nil
	}
	kv := scoped(client.KV(), cmd)
	if cmd.Read != "linearizable" {
		kv = kv.WithRead(clusterkit.Consistency(cmd.Read))
	}
	return d.kvCommand(ctx, kv, cmd)
}

func (d *driver) connect(ctx context.Context, cmd *command) error {
	options := []clusterkit.Option{
		clusterkit.WithSeeds(cmd.Seeds...), clusterkit.WithToken(cmd.Token), clusterkit.WithPartitions(cmd.Partitions),
	}
	if cmd.Deadline != nil {
		options = append(options, clusterkit.WithTimeout(cmd.Deadline.duration()))
	}
	if cmd.RequestsPerNodeMax != nil {
		options = append(options, clusterkit.WithRequestsPerNodeMax(*cmd.RequestsPerNodeMax))
	}
	if cmd.CA != nil {
		options = append(options, clusterkit.WithCA([]byte(*cmd.CA)))
	}
	client, err := clusterkit.New(ctx, options...)
	if old := d.client.Swap(client); old != nil {
		old.Close()
	}
	return err
}

func (d *driver) kvCommand(ctx context.Context, kv clusterkit.KV, cmd *command) (any, error) {
	key, value, prefix := string(cmd.Key), []byte(cmd.Value), string(cmd.Prefix)
	switch cmd.Op {
	case "cancel_get":
		ctx, cancel := context.WithCancel(ctx)
		defer cancel()
		time.AfterFunc(cmd.Delay.duration(), cancel)
		_, _, _ = kv.Get(ctx, key)
		return nil, nil
	case "get":
		entry, found, err := kv.Get(ctx, key)
		return when(found, entryObject(entry)), err
	case "exists":
		return kv.Exists(ctx, key)
	case "ttl":
		ttl, found, err := kv.TTL(ctx, key)
		if !found {
			return "missing", err
		} else if ttl == clusterkit.NoExpiry {
			return "never", err
		}
		return ttl.Milliseconds(), err
	case "put":
		return kv.Set(ctx, key, value, setOptions(cmd)...)
	case "delete":
		return kv.Delete(ctx, key)
	case "persist":
		return kv.Persist(ctx, key)
	case "expire":
		return kv.Expire(ctx, key, cmd.TTL.duration())
	case "incr":
		return kv.Incr(ctx, key, cmd.By)
	case "append":
		return kv.Append(ctx, key, value)
	case "getset":
		old, found, err := kv.GetSet(ctx, key, value)
		return when(found, latin1(old)), err
	case "get_many":
		results := kv.GetMany(ctx, each(cmd.Keys, func(key latin1) string { return string(key) }))
		return each(results, func(r clusterkit.GetResult) object {
			return result(when(r.Found, entryObject(r.Entry)), r.Err)
		}), nil
	case "put_many":
		results := kv.SetMany(ctx, each(cmd.Pairs, func(pair [2]latin1) clusterkit.Pair {
			return clusterkit.Pair{Key: string(pair[0]), Value: []byte(pair[1])}
		}))
		return each(results, func(r clusterkit.SetResult) object { return result(r.Version, r.Err) }), nil
	case "scan":
		return scan(ctx, kv, cmd)
	case "delete_prefix":
		return kv.DeletePrefix(ctx, prefix)
	case "watch":
		events, err := kv.Watch(ctx, prefix)
		if err == nil {
			next, _ := iter.Pull2(events)
			d.watch.Store(&watch{next: next})
		}
		return nil, err
	case "watch_next":
		return d.watch.Load().nextEvent()
	}
	return nil, fmt.Errorf("unknown op %q", cmd.Op)
}

func entryObject(entry clusterkit.Entry) object {
	return object{"value": latin1(entry.Value), "version": entry.Version}
}

func setOptions(cmd *command) (options []clusterkit.SetOption) {
	if cmd.TTL != nil {
		options = append(options, clusterkit.TTL(cmd.TTL.duration()))
	}
	if cmd.IfVersion != nil {
		options = append(options, clusterkit.IfVersion(*cmd.IfVersion))
	}
	if cmd.IfAbsent {
		options = append(options, clusterkit.IfAbsent())
	}
	if cmd.IfExists {
		options = append(options, clusterkit.IfExists())
	}
	return options
}

func scan(ctx context.Context, kv clusterkit.KV, cmd *command) (any, error) {
	var options []clusterkit.ScanOption
	if cmd.PageEntries != nil {
		options = append(options, clusterkit.PageEntries(*cmd.PageEntries))
	}
	pairs := [][2]latin1{}
	for entry, err := range kv.Scan(ctx, string(cmd.Prefix), options...) {
		if err != nil {
			return nil, err
		}
		pairs = append(pairs, [2]latin1{latin1(entry.Key), latin1(entry.Value)})
	}
	return pairs, nil
}

func (w *watch) nextEvent() (any, error) {
	w.Lock()
	defer w.Unlock()
	e, err, ok := w.next()
	if !ok {
		return nil, errors.New("the watch has ended")
	}
	key, value := when(e.Key != "", latin1(e.Key)), when(e.Value != nil, latin1(e.Value))
	return object{"kind": e.Kind, "key": key, "value": value}, err
}

type graphFields struct {
	ID, Label, From, To string
	Properties          clusterkit.Properties
	Expect              clusterkit.CID
}

func graphCommand(ctx context.Context, graph clusterkit.Graph, cmd *command) (any, error) {
	switch cmd.Op {
	case "graph_execute":
		changed, err := graph.Execute(ctx, each(cmd.Operations, graphOperation)...)
		return len(changed), err
	case "graph_node":
		node, found, err := graph.Node(ctx, cmd.Element)
		return when(found, node.Properties), err
	case "graph_edge":
		edge, found, err := graph.Edge(ctx, cmd.Element)
		return when(found, object{"label": edge.Label, "from": edge.From, "to": edge.To}), err
	case "graph_query":
		results, err := graph.Query(ctx, cmd.Query)
		ids := each(results.Nodes, func(node clusterkit.GraphNode) string { return node.ID })
		slices.Sort(ids)
		return ids, err
	}
	return nil, fmt.Errorf("unknown op %q", cmd.Op)
}

func graphOperation(named map[string]graphFields) (operation clusterkit.GraphOperation) {
	for name, f := range named {
		operation = map[string]clusterkit.GraphOperation{
			"create_node": clusterkit.CreateNode(f.ID, f.Properties),
			"update_node": clusterkit.UpdateNode(f.ID, f.Properties),
			"delete_node": clusterkit.DeleteNode(f.ID),
			"create_edge": clusterkit.CreateEdge(f.ID, f.Label, f.From, f.To, f.Properties),
			"update_edge": clusterkit.UpdateEdge(f.ID, f.Properties),
			"delete_edge": clusterkit.DeleteEdge(f.ID),
		}[name]
		if f.Expect != "" {
			operation = operation.Expect(f.Expect)
		}
	}
	return operation
}
