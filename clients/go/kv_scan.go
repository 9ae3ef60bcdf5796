package clusterkit

import (
	"context"
	"iter"
	"net/http"
	"strconv"
)

// ScanOption configures [KV.Scan].
type ScanOption struct{ apply func(*call) }

// PageEntries sets the maximum number of entries that one request of a scan fetches, from 1 to the default of 1,000.
func PageEntries(count int) ScanOption {
	return ScanOption{func(c *call) { c.query["limit"] = strconv.Itoa(min(max(count, 1), pageEntriesMax)) }}
}

// KeysOnly leaves the values out of a scan.
func KeysOnly() ScanOption { return ScanOption{func(c *call) { delete(c.query, "values") }} }

// Scan iterates over all keys with a prefix, partition by partition, sorted within each. It fetches one page at a
// time, each with its own timeout. An error is the last element.
//
// A scan isn't a snapshot. A key that exists during the whole scan is returned once; a key that is created or deleted
// meanwhile may be missing.
func (kv KV) Scan(ctx context.Context, prefix string, options ...ScanOption) iter.Seq2[Entry, error] {
	return func(yield func(Entry, error) bool) {
		c := kv.prefixCall(readCall, http.MethodGet, "/v1/kv", prefix)
		c.query["limit"], c.query["values"] = strconv.Itoa(pageEntriesMax), "true"
		for _, option := range options {
			if option.apply != nil {
				option.apply(c)
			}
		}
		for {
			var page struct {
				Items      []wireEntry
				NextCursor string `json:"next_cursor"`
				Places     []place
			}
			err := c.decode(ctx, &page)
			if err == nil && page.Items == nil {
				err = protocolError("", errMissingField)
			}
			if err != nil {
				yield(Entry{}, err)
				return
			}
			c.client.router.notePlaces(page.Places...)
			for _, item := range page.Items {
				if !yield(item.toEntry(item.key()), nil) {
					return
				}
			}
			if page.NextCursor == "" {
				return
			}
			c.query["cursor"] = page.NextCursor
		}
	}
}

// DeletePrefix deletes all keys with a prefix, and returns their number. An empty prefix selects all keys of the
// namespace. The deletion isn't atomic: after [ErrOutcomeUnknown], call it again to delete the remaining keys.
// The failed call may also still be under way, so use a new prefix for new keys.
func (kv KV) DeletePrefix(ctx context.Context, prefix string) (deleted int64, err error) {
	c := kv.prefixCall(sweepCall, http.MethodDelete, "/v1/kv", prefix)
	if prefix == "" {
		c.query["all"] = "true"
	}
	r, err := c.run(ctx)
	if deleted, err = field[int64](r, err, "deleted"); err != nil {
		return 0, err
	}
	var body struct{ Places []place }
	if err := r.decode(&body); err != nil {
		return 0, err
	}
	c.client.router.notePlaces(body.Places...)
	return deleted, nil
}
