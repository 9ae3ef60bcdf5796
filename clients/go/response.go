package clusterkit

import (
	"cmp"
	"encoding/json"
	"errors"
	"fmt"
	"io"
	"net/http"
	"strconv"
	"strings"
	"time"
)

// noCode is the code of a failure without a problem document.
const noCode = "unknown"

var errMissingField = errors.New("a field or header is missing or malformed")

// response is a complete response of a node.
type response struct {
	status    int
	header    http.Header
	body      []byte
	requestID string
	problem   *problem // nil after a success.
}

// problem is an error document (RFC 9457), or the error of one operation of a batch.
type problem struct {
	Code      string
	Detail    string
	RequestID string `json:"request_id"`
	Retryable bool
	Partition *int
	Leader    string
	Epoch     *uint64
}

func (p *problem) Error() string { return cmp.Or(p.Detail, p.Code) }

func readResponse(head *http.Response, requestID string) (*response, error) {
	defer head.Body.Close()
	body, err := io.ReadAll(io.LimitReader(head.Body, responseBytesMax+1))
	if err != nil {
		return nil, fmt.Errorf("the response is incomplete: %w", err)
	}
	if len(body) > responseBytesMax {
		return nil, fmt.Errorf("the response exceeds %d MiB", responseBytesMax>>20)
	}
	r := &response{status: head.StatusCode, header: head.Header, body: body, requestID: requestID}
	if r.status/100 != 2 {
		var p problem
		if json.Unmarshal(body, &p) != nil {
			p = problem{}
		}
		p.Code, p.Detail = cmp.Or(p.Code, noCode), cmp.Or(p.Detail, "status "+head.Status)
		r.problem = &p
	}
	return r, nil
}

// retryOutcome returns the outcome of an attempt with this response, and false if the response is final.
func (r *response) retryOutcome() (outcome, bool) {
	if r.problem == nil {
		return 0, false
	}
	switch code := r.problem.Code; {
	case r.status == http.StatusGone:
		return sessionExpired, true
	case r.status == http.StatusMisdirectedRequest:
		return leaderUnknown, code != "unknown_host"
	case r.status == http.StatusRequestTimeout && code == noCode: // A proxy may have passed the request on.
		return maybeExecuted, true
	case r.status == http.StatusRequestTimeout, r.status == http.StatusTooManyRequests:
		return notExecuted, true
	case r.status == http.StatusServiceUnavailable &&
		code != noCode && code != "node_stopped" && code != "outcome_unknown":
		return notExecuted, true
	}
	return maybeExecuted, r.status >= 500 && r.problem.Code != "no_space"
}

var errForeignServer = notSentError{errors.New("the server isn't a ClusterKit node")}

// isForeign404 reports whether a proxy or another server lacks the route. Only a node can know that a key doesn't exist.
func isForeign404(status int, header http.Header) bool {
	return status == http.StatusNotFound && header.Get("ck-topology") == ""
}

// missing reports whether the key, queue, job, node or edge doesn't exist, as opposed to the route.
func (r *response) missing() bool {
	return r.status == http.StatusNotFound && (r.problem.Code != "not_found" || r.header.Get("ck-partition") != "")
}

// err returns the error of a final response, or nil after a success.
func (r *response) err() error {
	switch {
	case r.problem == nil:
		return nil
	case r.status < 400, r.status == http.StatusNotFound && !r.missing():
		return protocolError(r.requestID, fmt.Errorf("unexpected status %d (%w)", r.status, r.problem))
	}
	return r.errOfKind(r.problem.kind(r.status))
}

func (r *response) errOfKind(kind ErrorKind) error {
	err := r.problem.toError(kind, r.requestID)
	if kind == ErrVersionMismatch || kind == ErrAlreadyExists {
		err.Current, _ = r.version()
	}
	return err
}

func (p *problem) toError(kind ErrorKind, requestID string) *Error {
	err := newError(kind, cmp.Or(p.RequestID, requestID), "%s", p.Error())
	err.Code = p.Code
	if p.Code == noCode {
		err.Message += "; if this repeats, check the address, the token and the node's log"
	}
	if kind == ErrNoSpace || kind == ErrRefused {
		err.Retryable = p.Retryable
	}
	return err
}

func (p *problem) kind(status int) ErrorKind {
	switch p.Code {
	case "not_a_number", "number_overflow", "no_space", "too_large", "outcome_unknown":
		return ErrorKind(p.Code)
	case "permission_denied", "tls_required", "unauthenticated":
		return ErrDenied
	case "invalid_value":
		return ErrInvalidArgument
	case "not_found_job", "stale_lease":
		return ErrLeaseLost
	case "exists":
		return ErrAlreadyExists
	}
	switch status {
	case http.StatusBadRequest:
		return ErrInvalidArgument
	case http.StatusUnauthorized, http.StatusForbidden:
		if p.Code == noCode { // The response to HEAD has no body.
			return ErrDenied
		}
	case http.StatusNotFound:
		return ErrNotFound
	case http.StatusPreconditionFailed:
		return ErrVersionMismatch
	case http.StatusRequestEntityTooLarge, http.StatusRequestURITooLong, http.StatusRequestHeaderFieldsTooLarge:
		return ErrTooLarge
	}
	return ErrRefused
}

// number returns the value of a numeric header, or 0.
func (r *response) number(header string) uint64 {
	number, _ := strconv.ParseUint(r.header.Get(header), 10, 64)
	return number
}

func (r *response) retryAfter() time.Duration {
	seconds, _ := strconv.ParseUint(r.header.Get("retry-after"), 10, 32)
	return time.Duration(seconds) * time.Second
}

func (r *response) version() (Version, error) {
	version, err := strconv.ParseUint(strings.Trim(r.header.Get("etag"), `"`), 10, 64)
	if err != nil {
		return 0, r.malformed()
	}
	return Version(version), nil
}

// decode returns the error of a failed request, and otherwise parses the body.
func (r *response) decode(into any) error {
	if err := r.err(); err != nil {
		return err
	}
	if err := json.Unmarshal(r.body, into); err != nil {
		return protocolError(r.requestID, err)
	}
	return nil
}

func (r *response) malformed() error { return protocolError(r.requestID, errMissingField) }

// field returns a required field of the body. It passes on the error of the call that returned r.
func field[T any](r *response, err error, name string) (value T, _ error) {
	if err != nil {
		return value, err
	}
	var fields map[string]json.RawMessage
	if err := r.decode(&fields); err != nil {
		return value, err
	}
	var found *T
	if json.Unmarshal(fields[name], &found) != nil || found == nil {
		return value, r.malformed()
	}
	return *found, nil
}
