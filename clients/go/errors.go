package clusterkit

import (
	"errors"
	"fmt"
	"strings"
	"time"
)

// ErrorKind is the class of an [Error]. Test for a kind with [errors.Is]. Unless a kind says otherwise, nothing has
// changed.
type ErrorKind string

// The kinds of errors. Each call can fail with ErrUnavailable, ErrOverloaded, ErrDenied and ErrProtocol, and each
// write with ErrOutcomeUnknown.
const (
	// ErrOutcomeUnknown means that a write may have taken effect, or may still do so. Read the data, then decide.
	ErrOutcomeUnknown ErrorKind = "outcome_unknown"
	// ErrUnavailable means that no node executed the call before its deadline or cancellation. Retry later.
	ErrUnavailable ErrorKind = "unavailable"
	// ErrOverloaded means that the nodes or this client had too many requests. Retry later, and send fewer.
	ErrOverloaded ErrorKind = "overloaded"
	// ErrVersionMismatch means that the key has another version than the write requires, or doesn't exist.
	ErrVersionMismatch ErrorKind = "version_mismatch"
	// ErrAlreadyExists means that the key, node or edge should be missing, but exists.
	ErrAlreadyExists ErrorKind = "already_exists"
	// ErrNotFound means that the queue, node or edge that a call requires doesn't exist.
	ErrNotFound ErrorKind = "not_found"
	// ErrLeaseLost means that another worker may have the job. Stop processing it.
	ErrLeaseLost ErrorKind = "lease_lost"
	// ErrNotANumber means that the value isn't the decimal text of an int64.
	ErrNotANumber ErrorKind = "not_a_number"
	// ErrNumberOverflow means that the result would be out of the range of an int64.
	ErrNumberOverflow ErrorKind = "number_overflow"
	// ErrDenied means that the token is missing, invalid or lacks a permission, or that the cluster requires TLS.
	ErrDenied ErrorKind = "denied"
	// ErrInvalidArgument means that an argument is invalid.
	ErrInvalidArgument ErrorKind = "invalid_argument"
	// ErrTooLarge means that a key, value, job or batch exceeds its limit.
	ErrTooLarge ErrorKind = "too_large"
	// ErrNoSpace means that disks are nearly full. Delete data, or free space.
	ErrNoSpace ErrorKind = "no_space"
	// ErrRefused means that the cluster refused the call for another reason, which the code of the error names.
	ErrRefused ErrorKind = "refused"
	// ErrProtocol means that the response isn't that of a ClusterKit node. A write may have taken effect.
	ErrProtocol ErrorKind = "protocol"
)

// Error returns the name of the kind.
func (k ErrorKind) Error() string { return string(k) }

// ErrClosed is wrapped by the errors of calls that [Client.Close] has ended or prevented.
var ErrClosed = errors.New("the client is closed; create a new one")

// Error describes a failed call. If the call's context has ended it, the error wraps the error of the context.
type Error struct {
	Kind         ErrorKind
	Code         string        // Error code of the HTTP API, such as "stale_lease"; without one, the kind.
	Message      string        // What failed, and what to do.
	RequestID    string        // Finds the call in the logs of the nodes. Empty if no request was made.
	Retryable    bool          // True if the same call may succeed later. Check MaybeApplied before you repeat a write.
	MaybeApplied bool          // True if a write may have taken effect, or may still do so.
	Current      Version       // Version of the key after a failed condition; 0 if it is missing or unknown.
	RetryAfter   time.Duration // Delay that an overloaded node has asked for, or 0.

	cause error
}

// Error returns the kind and the message.
func (e *Error) Error() string { return fmt.Sprintf("clusterkit: %s: %s", e.Kind, e.Message) }

// Is reports whether target is the kind of the error.
func (e *Error) Is(target error) bool { return target == e.Kind }

// Unwrap returns the underlying error, such as that of the context or of the last connection. If the underlying
// error is that of another call, its [ErrorKind] is hidden, so that an error matches only its own kind.
func (e *Error) Unwrap() error {
	if _, hasKind := errors.AsType[*Error](e.cause); hasKind {
		return withoutKind{e.cause}
	}
	return e.cause
}

// withoutKind matches the same targets as its error, except for an [ErrorKind].
type withoutKind struct{ error }

func (w withoutKind) Is(target error) bool {
	_, isKind := target.(ErrorKind)
	return !isKind && errors.Is(w.error, target)
}

func (w withoutKind) As(target any) bool { return errors.As(w.error, target) }

// newError works like [fmt.Errorf], including the verb %w.
func newError(kind ErrorKind, requestID, format string, args ...any) *Error {
	described := fmt.Errorf(format, args...)
	return &Error{
		Kind:         kind,
		Code:         string(kind),
		Message:      described.Error(),
		RequestID:    requestID,
		Retryable:    kind == ErrOutcomeUnknown || kind == ErrUnavailable || kind == ErrOverloaded,
		MaybeApplied: kind == ErrOutcomeUnknown || kind == ErrProtocol,
		cause:        errors.Unwrap(described),
	}
}

func invalid(format string, args ...any) error {
	err := newError(ErrInvalidArgument, "", format, args...)
	err.Code = "invalid_value"
	return err
}

func protocolError(requestID string, fault error) error {
	return newError(ErrProtocol, requestID,
		"invalid response: %w; check that the address belongs to a compatible ClusterKit node", fault)
}

func isRetryable(err error) bool {
	failure, ok := errors.AsType[*Error](err)
	return ok && failure.Retryable
}

// attemptLog has the errors of the latest attempts of a call.
type attemptLog struct {
	requestID string
	reasons   []string
	last      error
}

func newAttemptLog() attemptLog { return attemptLog{requestID: randomHex(8)} }

func (l *attemptLog) add(addr string, cause error) {
	l.last = cause
	reason := addr + ": " + cause.Error()
	if count := len(l.reasons); count == 0 || l.reasons[count-1] != reason {
		l.reasons = append(l.reasons[max(0, count+1-reasonsMax):], reason)
	}
}

// failure returns the error of a call without a final response. ended is the error of its context, or nil.
func (l *attemptLog) failure(kind ErrorKind, ended error) *Error {
	summary := "no node could execute the request (%s); if the cause is temporary, retry later; if no node responds, check the addresses and the CA"
	if kind == ErrOverloaded {
		summary = "too many requests (%s); retry later"
	}
	return l.summarize(kind, summary, l.reasons, ended)
}

// outcomeUnknown is like failure, for a write that may have taken effect.
func (l *attemptLog) outcomeUnknown(call callKind, ended error) *Error {
	advice := "read the data before you write again"
	if call == sweepCall {
		advice = "the deletion may be incomplete or still under way, so repeat it (if a disk is full, free space first), and use a new prefix or name for new data"
	}
	// The advice of the nodes is to retry, which could apply the write twice.
	reasons := make([]string, len(l.reasons))
	for i, reason := range l.reasons {
		reasons[i], _, _ = strings.Cut(reason, "; ")
	}
	return l.summarize(ErrOutcomeUnknown, "the write may or may not have taken effect (%s); "+advice, reasons, ended)
}

func (l *attemptLog) summarize(kind ErrorKind, summary string, reasons []string, ended error) *Error {
	if ended != nil {
		reasons = append(reasons, ended.Error())
	}
	err := newError(kind, l.requestID, summary, strings.Join(reasons, "; "))
	err.cause = errors.Join(ended, l.last)
	return err
}
