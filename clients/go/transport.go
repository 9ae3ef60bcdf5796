package clusterkit

import (
	"bytes"
	"context"
	"crypto/tls"
	"crypto/x509"
	"errors"
	"fmt"
	"io"
	"net"
	"net/http"
	"net/http/httptrace"
	"net/url"
	"strings"
	"sync/atomic"
)

var (
	errNeedsTLS = errors.New("this address needs TLS; use https:// in the seeds, or omit the token if the cluster is insecure")
	errTimedOut = errors.New("no response in time")
)

// notSentError is the failure of a request that has certainly not reached the node.
type notSentError struct{ cause error }

func (e notSentError) Error() string { return "could not connect: " + e.cause.Error() }
func (e notSentError) Unwrap() error { return e.cause }

// request is an HTTP request for any node.
type request struct {
	method string
	path   string // Already escaped.
	query  map[string]string
	header map[string]string
	body   []byte
}

// transport sends each request once, over HTTP/1.1. It uses no proxy and follows no redirects.
type transport struct {
	connections   *http.Transport
	scheme        string
	authorization atomic.Pointer[string]
	confidential  atomic.Bool // True if there is a token, or a node has said that the cluster is secure.
}

func newTransport(scheme string, config *config) (*transport, error) {
	var roots *x509.CertPool
	if config.ca != nil {
		if roots = x509.NewCertPool(); !roots.AppendCertsFromPEM(config.ca) {
			return nil, invalid("the CA has no certificate in PEM format; use the output of `clusterkit ca show`")
		}
	}
	t := &transport{scheme: scheme, connections: &http.Transport{
		DialContext:         (&net.Dialer{Timeout: connectTimeout}).DialContext,
		TLSClientConfig:     &tls.Config{RootCAs: roots},
		TLSHandshakeTimeout: attemptTimeout,
		IdleConnTimeout:     idleTimeout,
		MaxIdleConnsPerHost: config.requestsPerNodeMax,
		DisableCompression:  true,
	}}
	if config.token == "" {
		return t, nil
	}
	return t, t.setToken(config.token)
}

func (t *transport) close() { t.connections.CloseIdleConnections() }

func (t *transport) setToken(token string) error {
	if token = strings.TrimSpace(token); !isHeaderWord(token) {
		return invalid("the token is empty or has invalid characters; copy it again")
	}
	value := "Bearer " + token
	t.confidential.Store(true)
	t.authorization.Store(&value)
	return nil
}

// mayAsk returns false if a request could carry a token or the data of a secure cluster over a network without TLS.
func (t *transport) mayAsk(addr string) bool {
	return t.scheme == "https" || !t.confidential.Load() || isLoopback(addr)
}

func isLoopback(addr string) bool {
	host, _, _ := net.SplitHostPort(addr)
	return host == "localhost" || net.ParseIP(host).IsLoopback()
}

// send returns the whole response to a request. Errors are as for open.
func (t *transport) send(ctx context.Context, addr string, req request) (*response, error) {
	head, err := t.open(ctx, addr, req)
	if err != nil {
		return nil, err
	}
	return readResponse(head, req.header["x-request-id"])
}

// open returns a response with an unread body. Unless an error is a notSentError, the node may have the request.
func (t *transport) open(ctx context.Context, addr string, req request) (*http.Response, error) {
	// Loaded before the check, so that the token of a concurrent setToken can't bypass the check.
	authorization := t.authorization.Load()
	if !t.mayAsk(addr) {
		return nil, notSentError{errNeedsTLS}
	}
	// net/http asks for a second connection only if it wrote nothing to the first.
	var connected atomic.Bool
	ctx = httptrace.WithClientTrace(ctx, &httptrace.ClientTrace{
		GetConn: func(string) { connected.Store(false) },
		GotConn: func(httptrace.GotConnInfo) { connected.Store(true) },
	})
	out := t.newRequest(addr, req).WithContext(ctx)
	if authorization != nil {
		out.Header.Set("authorization", *authorization)
	}
	head, err := t.connections.RoundTrip(out)
	switch {
	case err != nil && !connected.Load():
		return nil, notSentError{err}
	case err != nil:
		return nil, fmt.Errorf("the response is missing: %w", err)
	}
	if len(head.Header.Values("ck-secure")) > 0 && isLoopback(addr) {
		t.confidential.Store(true)
	}
	return head, nil
}

func (t *transport) newRequest(addr string, req request) *http.Request {
	out := &http.Request{
		Method: req.method,
		// Opaque keeps the escapes of the path as they are.
		URL:           &url.URL{Scheme: t.scheme, Host: addr, Opaque: req.path, RawQuery: encodeQuery(req.query)},
		Header:        http.Header{"User-Agent": {userAgent}},
		ContentLength: int64(len(req.body)),
	}
	for name, value := range req.header {
		out.Header.Set(name, value)
	}
	newBody := func() (io.ReadCloser, error) { return io.NopCloser(bytes.NewReader(req.body)), nil }
	if req.method == http.MethodGet || req.method == http.MethodHead {
		// net/http would repeat these methods after a lost connection, unless it can't rewind their body.
		out.Body, _ = newBody()
	} else if len(req.body) > 0 {
		out.Body, _ = newBody()
		out.GetBody = newBody
	}
	return out
}
