package clusterkit

import (
	"bytes"
	"context"
	"encoding/json"
	"reflect"
	"strings"
	"time"
)

// scope is what the handles of all services have in common.
type scope struct {
	client    *Client
	namespace string
	timeout   time.Duration
	err       error // Set after an invalid name. All calls fail with it.
}

func (s scope) withNamespace(name string) scope {
	s.namespace = name
	return s.checkName("namespace", name, namespaceBytesMax, "._-")
}

func (s scope) checkName(noun, name string, bytesMax int, others string) scope {
	valid := name != "" && len(name) <= bytesMax
	for _, c := range []byte(name) {
		valid = valid && (isAlphanumeric(c) || strings.IndexByte(others, c) >= 0)
	}
	if !valid {
		s.err = invalid("invalid %s %q; use 1 to %d letters, digits and any of %q", noun, name, bytesMax, others)
	}
	return s
}

// callKind says how a call can be retried.
type callKind int

const (
	readCall       callKind = iota // Can be repeated.
	openCall                       // Opens a session. Can be repeated; an unused session expires.
	writeCall                      // Has a request number, so it takes effect once even if it is repeated.
	unnumberedCall                 // A write that isn't sent again once it may have arrived.
	sweepCall                      // Deletes many keys in several steps. Repeated only if earlier attempts have ended.
)

// call is a request with the rules for its routing and its retries.
type call struct {
	request
	scope
	kind callKind
	read Consistency
	key  string        // Selects the partition. Empty for a call that concerns several.
	node string        // Preferred address of a call without a key.
	wait time.Duration // Time for which nodes wait for an event, in all attempts together. It extends the timeout.
}

func (s scope) newCall(kind callKind, method, path, key string) *call {
	req := request{method: method, path: path, query: map[string]string{}, header: map[string]string{}}
	if s.namespace != "" {
		req.query["ns"] = s.namespace
	}
	return &call{request: req, scope: s, kind: kind, key: key}
}

// check makes the call fail with err, unless err is nil or the call already has an error.
func (c *call) check(err error) *call {
	if c.err == nil {
		c.err = err
	}
	return c
}

func (c *call) withJSON(body any) *call {
	c.header["content-type"] = "application/json"
	var err error
	if c.body, err = marshal(body); err != nil {
		c.check(invalid("an argument can't be written as JSON (%w); convert or remove that value", err))
		return c
	}
	return c.check(checkUTF8(reflect.ValueOf(body)))
}

// marshal is json.Marshal without the escapes of <, > and &, which take six bytes each and count against the limits of requests.
func marshal(value any) ([]byte, error) {
	var text bytes.Buffer
	encoder := json.NewEncoder(&text)
	encoder.SetEscapeHTML(false)
	err := encoder.Encode(value)
	return bytes.TrimSuffix(text.Bytes(), []byte("\n")), err
}

func (c *call) needsLeader() bool {
	return c.kind != sweepCall && c.read != ReadAny && c.read != ReadSession
}

// patience returns the time that a node has to respond. A call that concerns all partitions has until the deadline.
func (c *call) patience(rest, wait time.Duration, failedNodes int) time.Duration {
	if c.key == "" && c.node == "" {
		return rest
	}
	longest := attemptTimeout
	if !c.needsLeader() {
		longest = min(longest, slowAfter<<min(failedNodes, doublingsMax))
	}
	return min(rest, longest+wait)
}

// decode executes the call and parses the body of its response.
func (c *call) decode(ctx context.Context, into any) error {
	r, err := c.run(ctx)
	if err != nil {
		return err
	}
	return r.decode(into)
}

// find is like decode, but returns false if the key, node or edge doesn't exist.
func (c *call) find(ctx context.Context, into any) (bool, error) {
	r, err := c.run(ctx)
	if err != nil || r.missing() {
		return false, err
	}
	err = r.decode(into)
	return err == nil, err
}
