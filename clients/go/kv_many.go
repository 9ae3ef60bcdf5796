package clusterkit

import (
	"cmp"
	"context"
	"errors"
	"net/http"
	"strconv"
	"sync"
)

// Pair is a key with the value to set.
type Pair struct {
	Key   string
	Value []byte
}

// GetResult is the result of [KV.GetMany] for one key.
type GetResult struct {
	Entry Entry
	Found bool
	Err   error
}

// SetResult is the result of [KV.SetMany] for one pair.
type SetResult struct {
	Version Version
	Err     error
}

// GetMany reads many keys, and returns their results in the same order. It sends concurrent requests to all leaders,
// each with its own timeout. The results aren't a snapshot.
func (kv KV) GetMany(ctx context.Context, keys []string) []GetResult {
	results, topology := make([]GetResult, len(keys)), kv.scope.client.Topology()
	var batches batchSet
	for i, key := range keys {
		if results[i].Err = checkKey(key); results[i].Err != nil {
			continue
		}
		partition, _ := topology.Partition(key)
		if kv.read == ReadAny && partition != noPartition { // A batch would need the leader.
			batches.addAlone(i)
		} else {
			leader, _ := kv.scope.client.router.leader(partition)
			batches.add(leader, i, len(key))
		}
	}
	batches.run(func(b *batch) { kv.getBatch(ctx, b, keys, results) })
	return results
}

func (kv KV) getBatch(ctx context.Context, b *batch, keys []string, results []GetResult) {
	getAlone := func(i int) { results[i].Entry, results[i].Found, results[i].Err = kv.Get(ctx, keys[i]) }
	if len(b.indexes) == 1 {
		getAlone(b.indexes[0])
		return
	}
	c := kv.scope.newCall(readCall, http.MethodPost, batchPath, "")
	c.node = b.destination
	outcomes, err := b.send(ctx, c, func(i int) batchOperation {
		return batchOperation{"get", newWireKey(keys[i]), nil}
	})
	// After one key has used up its timeout, the others keep their errors, so that the timeouts don't add up.
	retries := true
	for at, i := range b.indexes {
		switch {
		case err != nil:
			results[i].Err = err
		case outcomes[at].err == nil:
			if entry := outcomes[at].Entry; entry.Found {
				results[i] = GetResult{Entry: entry.toEntry(keys[i]), Found: true}
			}
		case retries && isRetryable(outcomes[at].err), errors.Is(outcomes[at].err, ErrTooLarge):
			getAlone(i) // The error may concern only this attempt, or the size of the batch.
			retries = retries && !isRetryable(results[i].Err)
		default:
			results[i].Err = outcomes[at].err
		}
	}
}

// SetMany sets many keys, and returns their results in the same order. It sends concurrent requests to all
// partitions, each with its own timeout. Some writes may succeed while others fail. If a key occurs twice, either
// value may remain.
func (kv KV) SetMany(ctx context.Context, pairs []Pair) []SetResult {
	results, topology := make([]SetResult, len(pairs)), kv.scope.client.Topology()
	var batches batchSet
	for i, pair := range pairs {
		results[i].Err = cmp.Or(checkKey(pair.Key), checkSize("value", len(pair.Value), ValueBytesMax))
		if results[i].Err != nil {
			continue
		}
		if partition, ok := topology.Partition(pair.Key); ok {
			batches.add(strconv.Itoa(partition), i, len(pair.Key)+len(pair.Value))
		} else {
			batches.addAlone(i)
		}
	}
	batches.run(func(b *batch) { kv.setBatch(ctx, b, pairs, results) })
	return results
}

func (kv KV) setBatch(ctx context.Context, b *batch, pairs []Pair, results []SetResult) {
	first := b.indexes[0]
	if len(b.indexes) == 1 {
		results[first].Version, results[first].Err = kv.Set(ctx, pairs[first].Key, pairs[first].Value)
		return
	}
	c := kv.newCall(writeCall, http.MethodPost, batchPath, pairs[first].Key)
	outcomes, err := b.send(ctx, c, func(i int) batchOperation {
		return batchOperation{"put", newWireKey(pairs[i].Key), nonNil(pairs[i].Value)}
	})
	for at, i := range b.indexes {
		if results[i].Err = err; err == nil {
			results[i] = SetResult{outcomes[at].Version, outcomes[at].err}
		}
	}
}

const batchPath = "/v1/kv/batch"

// batch has the keys of one request, as indexes into the arguments of the call.
type batch struct {
	destination string
	indexes     []int
	bytes       int
}

// batchSet splits the keys of a call into batches.
type batchSet struct {
	all    []*batch
	latest map[string]*batch // By destination.
}

func (s *batchSet) add(destination string, index, bytes int) {
	b := s.latest[destination]
	if b == nil || len(b.indexes) == batchKeysMax || b.bytes+bytes > batchBytesMax {
		if s.latest == nil {
			s.latest = map[string]*batch{}
		}
		b = &batch{destination: destination}
		s.all, s.latest[destination] = append(s.all, b), b
	}
	b.indexes, b.bytes = append(b.indexes, index), b.bytes+bytes
}

func (s *batchSet) addAlone(index int) { s.all = append(s.all, &batch{indexes: []int{index}}) }

func (s *batchSet) run(execute func(*batch)) {
	var running sync.WaitGroup
	slots := make(chan struct{}, batchRequestsMax)
	for _, b := range s.all {
		slots <- struct{}{}
		running.Go(func() {
			execute(b)
			<-slots
		})
	}
	running.Wait()
}

type batchOperation struct {
	Op string `json:"op"`
	wireKey
	Value []byte `json:"value_base64,omitzero"` // As text, escapes could make a value six times as large.
}

type batchOutcome struct {
	Version Version
	Entry   *struct {
		Found bool
		wireEntry
	}
	Problem *problem `json:"error"`
	err     error
}

// send executes the operations of a batch, and returns an outcome for each.
func (b *batch) send(ctx context.Context, c *call, operation func(index int) batchOperation) ([]batchOutcome, error) {
	isWrite := c.kind == writeCall
	operations := make([]batchOperation, len(b.indexes))
	for at, i := range b.indexes {
		operations[at] = operation(i)
	}
	r, err := c.withJSON(map[string]any{"atomic": isWrite, "operations": operations}).run(ctx)
	if err != nil {
		return nil, err
	}
	var body struct {
		Results []batchOutcome
		Places  []place
	}
	if err := r.decode(&body); err != nil {
		return nil, err
	}
	c.client.router.notePlaces(body.Places...)
	outcomes := body.Results
	if len(outcomes) != len(operations) {
		return nil, r.malformed()
	}
	for at, o := range outcomes {
		if o.Problem != nil {
			outcomes[at].err = o.Problem.toError(operationErrorKind(o.Problem, isWrite), r.requestID)
		} else if isWrite && o.Version == 0 || !isWrite && o.Entry == nil {
			outcomes[at].err = r.malformed()
		}
	}
	return outcomes, nil
}

func operationErrorKind(p *problem, isWrite bool) ErrorKind {
	switch p.Code {
	case "internal", "node_stopped":
		if isWrite {
			return ErrOutcomeUnknown
		}
		return ErrUnavailable
	case "not_enough_replicas", "node_starting", "not_formed", "not_leader", "overloaded", "unavailable":
		return ErrUnavailable
	}
	return p.kind(http.StatusConflict)
}
