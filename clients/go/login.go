package revolve

import (
	"context"
	"errors"
	"fmt"
	"io"
	"net"
	"net/url"
	"strings"
	"time"
)

const evictInterval = 250 * time.Millisecond

// login is a credential's value, or the reason why it has none.
type login struct {
	secret  Secret
	err     error
	retired chan struct{}
	// isVerified is set once the pools have logged in. Only the goroutine that follows the feed uses it.
	isVerified bool
	// isFirst is set from the watcher's start until an event about the credential.
	isFirst bool
	// isUnlisted is set if the version is newer than all in the last snapshot. The next read of the credential revokes it.
	isUnlisted bool
}

func newLogin(secret Secret, err error) *login {
	return &login{secret: secret, err: err, retired: make(chan struct{})}
}

// LoginRef records that one connection uses a login. Only an adapter for a connection pool needs it.
type LoginRef struct {
	Secret     Secret
	watcher    *Watcher
	login      *login
	released   chan struct{}
	credential string
	revoked    context.Context
	revoke     context.CancelFunc
}

// AcquireLogin returns the current login from memory. Call it before opening a connection, and call
// [LoginRef.Release] when that has failed or the connection is closed.
//
// From the login's retirement until its release, evictIdle is called repeatedly from another goroutine. It should
// make the pool close the idle connections whose login is retired.
func (w *Watcher) AcquireLogin(credential string, evictIdle func()) (*LoginRef, error) {
	w.mutex.Lock()
	defer w.mutex.Unlock()
	current := w.logins[credential]
	switch {
	case isClosed(w.done):
		return nil, invalidOptions("close the pool before its watcher", "the watcher is closed")
	case current == nil:
		return nil, invalidOptions("add it to WatchOptions.Credentials", "credential `%s` is not watched", credential)
	case current.err != nil:
		return nil, current.err
	}
	ref := &LoginRef{Secret: current.secret, watcher: w, login: current, released: make(chan struct{}), credential: credential}
	ref.revoked, ref.revoke = context.WithCancel(context.Background())
	w.refs[ref] = true
	go func() {
		select {
		case <-current.retired:
		case <-ref.released:
		}
		for !isClosed(ref.released) && !isClosed(w.done) {
			evictIdle()
			time.Sleep(evictInterval)
		}
	}()
	return ref, nil
}

// IsRetired reports whether the login has been replaced or revoked, so that its connection must not be reused.
func (r *LoginRef) IsRetired() bool { return isClosed(r.login.retired) }

// CloseOnRevocation closes the connection's socket and releases the login if that is revoked, even during a query.
func (r *LoginRef) CloseOnRevocation(socket io.Closer) {
	context.AfterFunc(r.revoked, func() {
		if err := socket.Close(); err != nil && !errors.Is(err, net.ErrClosed) {
			r.watcher.feed.client.logger().Debug("a revoked connection did not close cleanly", "error", err)
		}
		r.Release()
	})
}

// Release reports that the connection is closed. Further calls do nothing.
func (r *LoginRef) Release() {
	w := r.watcher
	w.mutex.Lock()
	defer w.mutex.Unlock()
	if isClosed(r.released) {
		return
	}
	close(r.released)
	delete(w.refs, r)
	if r.IsRetired() && len(w.released) == 0 {
		w.released <- struct{}{}
	}
}

// LoginCheck opens and closes a connection with a login.
type LoginCheck func(context.Context, Secret) error

// AddLoginCheck makes the watcher try each login before it is acknowledged or replaces a valid one. While the check
// fails, the watcher keeps its login and reports the failure. Only an adapter for a connection pool needs it.
func (w *Watcher) AddLoginCheck(credential string, check LoginCheck) {
	w.mutex.Lock()
	defer w.mutex.Unlock()
	w.checks[credential] = append(w.checks[credential], check)
}

func (w *Watcher) checksOf(credential string) []LoginCheck {
	w.mutex.Lock()
	defer w.mutex.Unlock()
	return w.checks[credential]
}

func (w *Watcher) checkLogin(ctx context.Context, credential string, secret Secret) error {
	ctx, cancel := context.WithTimeout(ctx, w.feed.client.options.Timeout)
	defer cancel()
	for _, check := range w.checksOf(credential) {
		if err := check(ctx, secret); err != nil {
			// Some drivers quote their connection string.
			cause := err.Error()
			if password := secret.Password.Reveal(); password != "" {
				cause = strings.NewReplacer(password, redacted, url.QueryEscape(password), redacted, url.User(password).String(), redacted).Replace(cause)
			}
			return fmt.Errorf("failed to log in with version %d of `%s`: %s", secret.Version, credential, cause)
		}
	}
	return nil
}

func isClosed(channel <-chan struct{}) bool {
	select {
	case <-channel:
		return true
	default:
		return false
	}
}
