// Package revolve is the Go client for Revolve, which rotates and revokes machine credentials.
package revolve

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"log/slog"
	"math/rand/v2"
	"net"
	"net/http"
	"net/url"
	"strings"
	"sync/atomic"
	"time"
)

const (
	connectTimeout = 3 * time.Second
	minBackoff     = 100 * time.Millisecond
	maxBackoff     = 5 * time.Second
)

// Client calls a cluster's HTTP API and fails over between its nodes. It is safe for concurrent use.
type Client struct {
	// options is a pointer so that printing a Client does not print the token.
	options *Options
	http    *http.Client
	// certificate is nil without a client certificate.
	certificate *clientCertificate
	// preferred is the index of the address that is tried first.
	preferred atomic.Int64
	// lastToken is used while the token file is being replaced.
	lastToken atomic.Pointer[string]
}

// Request is a call of the HTTP API, which each node describes at /openapi.json.
type Request struct {
	Method string
	// Path is already escaped, such as "/v1/credentials/orders-db".
	Path  string
	Query url.Values
	// Header holds additional headers. An Authorization header replaces the client's token.
	Header http.Header
	// Body is sent as a form if it is a [url.Values], and otherwise as JSON.
	Body any
	// Idempotent allows repeating a request whose outcome is unknown. GET and IdempotencyKey imply it.
	Idempotent bool
	// IdempotencyKey lets the cluster deduplicate the request, on the routes that support it.
	IdempotencyKey string
	// Timeout replaces [Options.Timeout].
	Timeout time.Duration
}

// NewClient validates the options. It does not contact the cluster.
func NewClient(options Options) (*Client, error) {
	options, err := options.resolve()
	if err != nil {
		return nil, err
	}
	var certificate *clientCertificate
	if options.ClientCertFile != "" {
		certificate = &clientCertificate{file: options.ClientCertFile, keyFile: options.ClientKeyFile}
	}
	tlsConfig, err := newTLSConfig(certificate)
	if err != nil {
		return nil, err
	}
	transport := &http.Transport{
		// This never selects a proxy for loopback, the only place where requests are unencrypted.
		Proxy:               http.ProxyFromEnvironment,
		DialContext:         (&net.Dialer{Timeout: connectTimeout}).DialContext,
		TLSClientConfig:     tlsConfig,
		TLSHandshakeTimeout: connectTimeout,
		IdleConnTimeout:     30 * time.Second,
	}
	// Nodes never redirect, and following a redirect could send a secret elsewhere.
	refuseRedirect := func(*http.Request, []*http.Request) error { return http.ErrUseLastResponse }
	client := &http.Client{Transport: transport, CheckRedirect: refuseRedirect}
	if options.CACertFile != "" {
		reloading := &caFileTransport{file: options.CACertFile, current: transport}
		if _, err := reloading.reload(); err != nil {
			return nil, err
		}
		client.Transport = reloading
	}
	return &Client{options: &options, http: client, certificate: certificate}, nil
}

// Close closes the client's idle connections.
func (c *Client) Close() {
	c.http.CloseIdleConnections()
}

// Format prints the client without its token.
func (c *Client) Format(state fmt.State, _ rune) {
	fmt.Fprintf(state, "revolve.Client%q", c.options.Addresses)
}

func (c *Client) logger() *slog.Logger {
	return cmp.Or(c.options.Logger, slog.Default())
}

// Call sends a request, and decodes the JSON response into result unless that is nil.
//
// It tries each node while the request has had no effect or is safe to repeat. It waits for a cluster
// that is electing a leader or that sends Retry-After, but not beyond the timeout.
func (c *Client) Call(ctx context.Context, request Request, result any) error {
	isRead := request.Method == http.MethodGet
	mayRepeat := isRead || request.Idempotent || request.IdempotencyKey != ""
	deadline := time.Now().Add(cmp.Or(request.Timeout, c.options.Timeout))
	count := int64(len(c.options.Addresses))
	var delays backoff
	var lost *Error
	for {
		var refusal *Error
		var failures []*Error
		var retryAfter time.Duration
		first := c.preferred.Load()
		for offset := range count {
			index := (first + offset) % count
			err := c.send(ctx, c.options.Addresses[index], request, result)
			var failure *Error
			if !errors.As(err, &failure) {
				return err
			}
			isLost := failure.Code == CodeOutcomeUnknown
			if !failure.Retryable && failure.Code != CodeTLS && !(isLost && mayRepeat) {
				return err
			}
			c.preferred.CompareAndSwap(index, (index+1)%count)
			failures = append(failures, failure)
			retryAfter = max(retryAfter, failure.RetryAfter)
			if isLost && !isRead {
				lost = failure
			}
			if failure.Status != 0 {
				refusal = failure
			}
			// A rate limit is about this client, so another node is no way around it.
			if failure.Status == http.StatusTooManyRequests {
				break
			}
		}
		delay := max(delays.next(), retryAfter)
		if refusal == nil || time.Until(deadline) < delay {
			failure := cmp.Or(lost, refusal, noResponseError(failures))
			failure.RetryAfter = retryAfter
			return failure
		}
		if err := sleep(ctx, delay); err != nil {
			return err
		}
	}
}

func noResponseError(failures []*Error) *Error {
	var causes []string
	for _, failure := range failures {
		if failure.Code == CodeTLS {
			return failure
		}
		causes = append(causes, failure.Message)
	}
	message := "no node responded: " + strings.Join(causes, "; ")
	return &Error{Code: CodeUnreachable, Message: message, Remedy: "check REVOLVE_ADDR", Retryable: true}
}

// backoff produces growing delays with jitter, so that many clients do not return at once.
type backoff struct{ limit time.Duration }

func (b *backoff) next() time.Duration {
	b.limit = min(max(2*b.limit, minBackoff), maxBackoff)
	return b.limit/2 + rand.N(b.limit/2)
}

func sleep(ctx context.Context, delay time.Duration) error {
	select {
	case <-ctx.Done():
		return ctx.Err()
	case <-time.After(delay):
		return nil
	}
}
