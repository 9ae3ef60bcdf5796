package clusterkit

import (
	"context"
	"net/http"
	"strconv"
	"time"
)

// SetOption sets the expiry or the condition of [KV.Set].
type SetOption struct{ apply func(*call) }

// TTL makes the key expire after a time, which is rounded up to milliseconds.
func TTL(ttl time.Duration) SetOption {
	return SetOption{func(c *call) { c.query["ttl"] = formatDuration(ttl) }}
}

// KeepTTL keeps the previous expiry of the key. It can't be combined with [TTL].
func KeepTTL() SetOption { return SetOption{func(c *call) { c.query["keep_ttl"] = "true" }} }

// IfAbsent writes only if the key doesn't exist. Otherwise the error is [ErrAlreadyExists].
func IfAbsent() SetOption { return condition("if-none-match", "*") }

// IfExists writes only if the key exists. Otherwise the error is [ErrVersionMismatch].
func IfExists() SetOption { return condition("if-match", "*") }

// IfVersion writes only if the key has this version. Otherwise the error is [ErrVersionMismatch].
func IfVersion(version Version) SetOption { return condition("if-match", etag(uint64(version))) }

func condition(header, value string) SetOption {
	return SetOption{func(c *call) {
		if c.header["if-match"] != "" || c.header["if-none-match"] != "" {
			c.check(invalid("the write has several conditions; use one of IfAbsent, IfExists and IfVersion"))
		}
		c.header[header] = value
	}}
}

// Set sets the value of a key, and returns the new version. Without options, it replaces any value and its expiry.
func (kv KV) Set(ctx context.Context, key string, value []byte, options ...SetOption) (Version, error) {
	r, err := write(ctx, kv.valueCall(http.MethodPut, key, "", value), options...)
	if err != nil {
		return 0, err
	}
	return r.version()
}

// CompareAndSet is [KV.Set] with [IfVersion].
func (kv KV) CompareAndSet(ctx context.Context, key string, version Version, value []byte) (Version, error) {
	return kv.Set(ctx, key, value, IfVersion(version))
}

// SetUnconfirmed is like [KV.Set], but doesn't wait for replication: the write is lost if the leader fails. It isn't
// repeated once it may have arrived, and can't have a condition.
func (kv KV) SetUnconfirmed(ctx context.Context, key string, value []byte, options ...SetOption) error {
	c := kv.valueCall(http.MethodPut, key, "", value)
	c.kind, c.query["ack"] = unnumberedCall, "leader"
	_, err := write(ctx, c, options...)
	return err
}

// GetSet sets the value of a key, removes its expiry, and returns the old value. It fails with [ErrTooLarge] if the
// old value has more than 16 KiB.
func (kv KV) GetSet(ctx context.Context, key string, value []byte) (old []byte, found bool, err error) {
	var body struct {
		Old []byte `json:"old_value_base64"`
	}
	err = kv.valueCall(http.MethodPost, key, "/getset", value).decode(ctx, &body)
	return body.Old, body.Old != nil, err
}

// Append appends bytes to the value of a key, and returns the new size. A missing key counts as empty.
func (kv KV) Append(ctx context.Context, key string, value []byte) (size int, err error) {
	r, err := write(ctx, kv.valueCall(http.MethodPost, key, "/append", value))
	return field[int](r, err, "value_bytes")
}

// Delete deletes a key, and reports whether it existed.
func (kv KV) Delete(ctx context.Context, key string) (existed bool, err error) {
	r, err := write(ctx, kv.keyCall(writeCall, http.MethodDelete, key, ""))
	return field[bool](r, err, "existed")
}

// CompareAndDelete deletes a key if it has this version. Otherwise the error is [ErrVersionMismatch].
func (kv KV) CompareAndDelete(ctx context.Context, key string, version Version) error {
	_, err := write(ctx, kv.keyCall(writeCall, http.MethodDelete, key, ""), IfVersion(version))
	return err
}

// Incr adds to the decimal number at a key, and returns the result. A missing key counts as 0. It can fail with
// [ErrNotANumber] and [ErrNumberOverflow].
func (kv KV) Incr(ctx context.Context, key string, by int64) (int64, error) {
	return kv.add(ctx, key, "/incr", by)
}

// Decr is like [KV.Incr], but subtracts.
func (kv KV) Decr(ctx context.Context, key string, by int64) (int64, error) {
	return kv.add(ctx, key, "/decr", by)
}

func (kv KV) add(ctx context.Context, key, verb string, by int64) (int64, error) {
	c := kv.keyCall(writeCall, http.MethodPost, key, verb)
	c.query["by"] = strconv.FormatInt(by, 10)
	r, err := write(ctx, c)
	return field[int64](r, err, "number")
}

// Expire sets the time to live of a key, and reports whether the key exists.
func (kv KV) Expire(ctx context.Context, key string, ttl time.Duration) (found bool, err error) {
	c := kv.keyCall(writeCall, http.MethodPost, key, "/expire")
	TTL(ttl).apply(c)
	r, err := c.run(ctx)
	if err != nil || r.missing() {
		return false, err
	}
	return r.problem == nil, r.err()
}

// Persist removes the expiry of a key, and reports whether the key had one.
func (kv KV) Persist(ctx context.Context, key string) (changed bool, err error) {
	r, err := kv.keyCall(writeCall, http.MethodPost, key, "/persist").run(ctx)
	if err == nil && r.missing() {
		return false, nil
	}
	return field[bool](r, err, "changed")
}

func (kv KV) valueCall(method, key, suffix string, value []byte) *call {
	c := kv.keyCall(writeCall, method, key, suffix).check(checkSize("value", len(value), ValueBytesMax))
	c.body = value
	return c
}

// write executes a write of one key, and returns its response if it has succeeded.
func write(ctx context.Context, c *call, options ...SetOption) (*response, error) {
	for _, option := range options {
		if option.apply != nil {
			option.apply(c)
		}
	}
	r, err := c.run(ctx)
	switch {
	case err != nil:
		return nil, err
	case r.missing():
		return nil, r.errOfKind(ErrVersionMismatch)
	case r.status == http.StatusPreconditionFailed && c.header["if-none-match"] != "":
		return nil, r.errOfKind(ErrAlreadyExists)
	}
	return r, r.err()
}
