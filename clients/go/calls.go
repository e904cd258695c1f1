package revolve

import (
	"context"
	"crypto/rand"
	"fmt"
	"net"
	"net/http"
	"net/url"
	"strings"
	"time"
)

const keyRingsHeader = "Revolve-Key-Rings"

// Secret reads the current value of a credential.
func (c *Client) Secret(ctx context.Context, credential string) (Secret, error) {
	return c.readSecret(ctx, credential, nil)
}

func (c *Client) readSecret(ctx context.Context, credential string, header http.Header) (Secret, error) {
	request := Request{Method: http.MethodGet, Path: "/v1/credentials/%s/secret", Header: header}
	return callResource[Secret](ctx, c, credential, request)
}

// KeyRing reads a signing key or trust bundle. Its private fields, such as "key", are in Secrets, and its public
// fields, such as "kid", in Connection. Read it at startup and for every update, and set [FollowOptions.KeyRings].
func (c *Client) KeyRing(ctx context.Context, credential string) (Secret, error) {
	return c.readSecret(ctx, credential, http.Header{keyRingsHeader: {"1"}})
}

// URL returns the database's address without the login, such as "postgres://db:5432/orders".
func (s Secret) URL(scheme string) string {
	host := strings.TrimSuffix(net.JoinHostPort(s.Connection["host"], s.Connection["port"]), ":")
	return (&url.URL{Scheme: scheme, Host: host, Path: s.Connection["dbname"]}).String()
}

// TakeLease creates a login for one task. It works until it expires, or until [Client.EndLease].
func (c *Client) TakeLease(ctx context.Context, request LeaseRequest) (lease Lease, err error) {
	err = c.Call(ctx, Request{Method: http.MethodPost, Path: "/v1/leases", Body: request, IdempotencyKey: rand.Text()}, &lease)
	return lease, err
}

// RenewLease extends a lease as far as its template allows, and returns the new expiry.
func (c *Client) RenewLease(ctx context.Context, id string) (time.Time, error) {
	response, err := callResource[renewLeaseResponse](ctx, c, id, idempotentPost("/v1/leases/%s/renew", struct{}{}))
	return response.Expires, err
}

// EndLease revokes a lease. It ignores the cancellation of ctx, so that a deferred call also ends a cancelled task's lease.
func (c *Client) EndLease(ctx context.Context, id string) error {
	request := idempotentPost("/v1/leases/end", endLeaseRequest{ID: id, Reason: "the task has ended"})
	return c.Call(context.WithoutCancel(ctx), request, nil)
}

// Leave reports the clean shutdown of an instance, so that rotations stop waiting for it. Stop following first.
func (c *Client) Leave(ctx context.Context, instance string) error {
	err := c.Call(ctx, idempotentPost("/v1/feed/leave", leaveRequest{Instance: instance}), nil)
	// An older server does not track instances.
	if status := asError(err).Status; status == http.StatusNotFound || status == http.StatusNotImplemented {
		return nil
	}
	return err
}

func idempotentPost(path string, body any) Request {
	return Request{Method: http.MethodPost, Path: path, Body: body, Idempotent: true}
}

// callResource puts name in place of the %s in the request's path.
func callResource[T any](ctx context.Context, client *Client, name string, request Request) (result T, err error) {
	if strings.Trim(name, ".") == "" {
		return result, &Error{Code: CodeInvalidName, Message: fmt.Sprintf("`%s` is not a name", name), Remedy: "name one resource"}
	}
	request.Path = fmt.Sprintf(request.Path, url.PathEscape(name))
	err = client.Call(ctx, request, &result)
	return result, err
}
