package clusterkit

import (
	"cmp"
	"context"
	"math"
	"net/http"
	"strconv"
	"strings"
	"time"
)

// Version is the version of an entry. Each write gives the entry a higher one. Versions of different keys can't be
// compared.
type Version uint64

// Entry is a key with its value.
type Entry struct {
	Key       string
	Value     []byte
	Version   Version
	ExpiresAt time.Time // By the clocks of the nodes. Zero if the key doesn't expire.
}

// Consistency says how recent the result of a read is.
type Consistency string

const (
	// ReadLinearizable reflects all writes that were acknowledged to any client. It is the default.
	ReadLinearizable Consistency = ""
	// ReadLeader reflects what the leader has applied. After a failover, it may miss the writes of the successor.
	ReadLeader Consistency = "leader"
	// ReadSession reflects everything that this client has written or read, apart from the events of watches.
	// Any replica can respond. Scans and batches are linearizable instead, except
	// for a key that is alone at its leader.
	ReadSession Consistency = "session"
	// ReadAny reflects what some replica has applied. It is available while the partition has no leader.
	ReadAny Consistency = "any"
)

// Ack says when a write is acknowledged. To write without waiting for replication, use [KV.SetUnconfirmed].
type Ack string

const (
	// AckQuorum waits until all in-sync replicas have the write on disk. It is the default.
	AckQuorum Ack = ""
	// AckAll waits until all replicas have the write on disk, so writes fail while one is unavailable.
	AckAll Ack = "all"
)

// NoExpiry is the time to live of a key that doesn't expire.
const NoExpiry time.Duration = -1

// KV is the key-value store of one namespace. Get it from [Client.KV]. It is cheap to copy, and its With methods
// return a changed copy.
//
// A key has 1 to [KeyBytesMax] bytes, which don't have to be UTF-8. Keys with the same text in braces, such as
// "{user1}.name" and "{user1}.mail", are in the same partition.
type KV struct {
	scope scope
	read  Consistency
	ack   Ack
}

// WithNamespace returns the store of another namespace. The name has 1 to 64 letters, digits, '.', '_' and '-';
// otherwise calls fail with [ErrInvalidArgument].
func (kv KV) WithNamespace(name string) KV {
	kv.scope = kv.scope.withNamespace(name)
	return kv
}

// WithTimeout returns the store with another maximum duration of each call.
func (kv KV) WithTimeout(timeout time.Duration) KV {
	kv.scope.timeout = timeout
	return kv
}

// WithRead returns the store with another consistency of reads.
func (kv KV) WithRead(read Consistency) KV {
	kv.read = read
	return kv
}

// WithAck returns the store with another acknowledgement of writes.
func (kv KV) WithAck(ack Ack) KV {
	kv.ack = ack
	return kv
}

// Get returns the entry of a key.
func (kv KV) Get(ctx context.Context, key string) (entry Entry, found bool, err error) {
	return kv.entry(ctx, http.MethodGet, key)
}

func (kv KV) entry(ctx context.Context, method, key string) (entry Entry, found bool, err error) {
	r, err := kv.keyCall(readCall, method, key, "").run(ctx)
	if err != nil || r.missing() {
		return Entry{}, false, err
	}
	version, err := r.version()
	if err := cmp.Or(r.err(), err); err != nil {
		return Entry{}, false, err
	}
	entry = Entry{Key: key, Value: r.body, Version: version}
	if at := r.header.Get("ck-expires-at"); at != "" && entry.ExpiresAt.UnmarshalText([]byte(at)) != nil {
		return Entry{}, false, r.malformed()
	}
	return entry, true, nil
}

// Exists reports whether a key exists, without transferring its value.
func (kv KV) Exists(ctx context.Context, key string) (bool, error) {
	_, found, err := kv.entry(ctx, http.MethodHead, key)
	return found, err
}

// TTL returns the remaining time to live of a key, or [NoExpiry].
func (kv KV) TTL(ctx context.Context, key string) (ttl time.Duration, found bool, err error) {
	body := struct{ TTL textDuration }{textDuration(NoExpiry)}
	if found, err = kv.keyCall(readCall, http.MethodGet, key, "/ttl").find(ctx, &body); !found {
		return 0, false, err
	}
	return time.Duration(body.TTL), true, nil
}

type textDuration time.Duration

func (d *textDuration) UnmarshalText(text []byte) error {
	digits := strings.TrimRight(string(text), "msh")
	count, countErr := strconv.ParseUint(digits, 10, 64)
	unit, unitErr := time.ParseDuration("1" + string(text[len(digits):]))
	if err := cmp.Or(countErr, unitErr); err != nil {
		return err
	}
	// A key can live longer than the 292 years of a Duration.
	*d = textDuration(time.Duration(min(count, uint64(math.MaxInt64/unit))) * unit)
	return nil
}

func (kv KV) newCall(kind callKind, method, path, key string) *call {
	c := kv.scope.newCall(kind, method, path, key)
	if kind == readCall {
		c.read = kv.read
	} else if kv.ack != AckQuorum {
		c.query["ack"] = string(kv.ack)
	}
	return c
}

func (kv KV) keyCall(kind callKind, method, key, suffix string) *call {
	if err := checkKey(key); err != nil {
		return kv.newCall(kind, method, "", "").check(err)
	}
	return kv.newCall(kind, method, keyPath(key)+suffix, key)
}

func (kv KV) prefixCall(kind callKind, method, path, prefix string) *call {
	c := kv.newCall(kind, method, path, "").check(checkSize("prefix", len(prefix), KeyBytesMax))
	c.query["prefix"] = prefix
	return c
}

func checkKey(key string) error {
	if key == "" {
		return invalid("the key is empty; use at least one byte")
	}
	return checkSize("key", len(key), KeyBytesMax)
}

func checkSize(noun string, size, sizeMax int) error {
	if size > sizeMax {
		return newError(ErrTooLarge, "", "the %s has %d bytes; use at most %d", noun, size, sizeMax)
	}
	return nil
}
