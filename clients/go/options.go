package clusterkit

import (
	"cmp"
	"net/url"
	"os"
	"strings"
	"time"
)

// Option configures a [Client]. Pass options to [New].
type Option func(*config)

// WithSeeds sets the public addresses of any nodes, such as "https://10.0.0.1:8080". One reachable node is enough.
// Without a scheme, the client uses TLS if it has a token or a certificate authority. The client then ignores the
// environment, including CK_TOKEN and CK_CA.
func WithSeeds(seeds ...string) Option {
	return func(c *config) { c.seeds = append([]string{}, seeds...) }
}

// WithToken sets the token, as created by `clusterkit token create`. Without TLS, the client sends the token only to
// loopback addresses. An empty token is ignored.
func WithToken(token string) Option { return func(c *config) { c.token = token } }

// WithCA sets the certificate authorities that nodes are verified with, in PEM format, as printed by
// `clusterkit ca show`. The default is those of the operating system.
func WithCA(pem []byte) Option { return func(c *config) { c.ca = pem } }

// WithTimeout sets the maximum duration of a call, including its retries. The default is 5 s. Keep it above 2 s, or
// calls fail while a partition elects a leader.
func WithTimeout(timeout time.Duration) Option { return func(c *config) { c.timeout = timeout } }

// WithRequestsPerNodeMax sets the maximum number of concurrent requests to one node. The default is 64. Further calls
// wait, and fail with [ErrOverloaded] at their deadline.
func WithRequestsPerNodeMax(count int) Option {
	return func(c *config) { c.requestsPerNodeMax = count }
}

// WithPartitions makes [New] fail with [ErrInvalidArgument] if the cluster has another number of partitions. The
// default, 0, accepts any number.
func WithPartitions(count int) Option { return func(c *config) { c.partitions = count } }

type config struct {
	seeds              []string
	token              string
	ca                 []byte
	timeout            time.Duration
	requestsPerNodeMax int
	partitions         int
}

func newConfig(options []Option) (*config, error) {
	c := &config{timeout: timeoutDefault, requestsPerNodeMax: requestsPerNodeDefault}
	for _, option := range options {
		option(c)
	}
	if c.timeout <= 0 || c.requestsPerNodeMax <= 0 {
		return nil, invalid("WithTimeout or WithRequestsPerNodeMax is too low; use values greater than 0")
	}
	if c.seeds != nil {
		return c, nil
	}
	c.seeds = strings.Split(cmp.Or(os.Getenv("CK_URL"), "http://127.0.0.1:8080"), ",")
	c.token = cmp.Or(c.token, os.Getenv("CK_TOKEN"))
	if file := os.Getenv("CK_CA"); file != "" && c.ca == nil {
		var err error
		if c.ca, err = os.ReadFile(file); err != nil {
			return nil, invalid("could not read the CA (%w); set CK_CA to the path of a PEM file", err)
		}
	}
	return c, nil
}

// addresses returns the seeds as host:port, and their common scheme.
func (c *config) addresses() (addrs []string, scheme string, err error) {
	if len(c.seeds) == 0 {
		return nil, "", invalid("no seeds; pass the public address of at least one node")
	}
	for i, seed := range c.seeds {
		addr := strings.TrimSpace(seed)
		if named, rest, _ := strings.Cut(addr, "://"); named == "http" || named == "https" {
			if scheme != "" && scheme != named {
				return nil, "", invalid("some seeds have http:// and some https://; use one of the two")
			}
			scheme, addr = named, rest
		}
		addr = strings.TrimRight(addr, "/")
		if u, err := url.Parse("//" + addr); err != nil || u.Host != addr || u.Hostname() == "" || u.Port() == "" {
			// The message leaves the seed out, because a URL can contain a password.
			return nil, "", invalid("seed %d is invalid; use an address with a port, as in 10.0.0.1:8080", i+1)
		}
		addrs = append(addrs, addr)
	}
	if c.token != "" || c.ca != nil {
		return addrs, cmp.Or(scheme, "https"), nil
	}
	return addrs, cmp.Or(scheme, "http"), nil
}
