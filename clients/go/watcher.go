package revolve

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"os"
	"strings"
	"sync"
	"time"
)

const maxAcknowledgedRanges = 1024

// openInstances maps the instance names that this process uses to their watchers.
var openInstances sync.Map

// WatchOptions configures [Client.Watch].
type WatchOptions struct {
	// Credentials lists those that the pools use. Events about other credentials are left to other instances.
	Credentials []string
	// Instance must be unique within the consumer (REVOLVE_INSTANCE). The default contains the host name and process id.
	Instance string
}

// Watcher keeps the current logins in memory for connection pools. It acknowledges an update only when every
// connection with an older login is closed. After any error, it keeps the last logins and retries.
type Watcher struct {
	feed *feed
	stop context.CancelFunc
	done chan struct{}
	// released wakes the watcher when a connection with an old login closes.
	released chan struct{}
	// outdated holds the credentials to read again, each with the revision that changed it.
	outdated map[string]uint64
	// pending holds the updates that are still to be acknowledged.
	pending []revisionRange

	// mutex guards the fields below. Only the goroutine that follows the feed changes logins.
	mutex  sync.Mutex
	logins map[string]*login
	refs   map[*LoginRef]bool
	checks map[string][]LoginCheck
}

// Watch reads the credentials, and then follows the feed in the background until [Watcher.Close].
// The context applies only to the first read.
func (c *Client) Watch(ctx context.Context, options WatchOptions) (*Watcher, error) {
	if len(options.Credentials) == 0 {
		return nil, invalidOptions("set WatchOptions.Credentials", "there is no credential to watch")
	}
	instance := cmp.Or(options.Instance, os.Getenv("REVOLVE_INSTANCE"))
	if instance == "" {
		host, err := os.Hostname()
		if err != nil {
			return nil, invalidOptions("set REVOLVE_INSTANCE", "failed to read the host name: %v", err)
		}
		instance = fmt.Sprintf("%s-%d", host, os.Getpid())
	}
	feed, err := c.newFeed(instance)
	if err != nil {
		return nil, err
	}
	feed.needsSnapshot = true
	w := &Watcher{
		feed: feed, done: make(chan struct{}), released: make(chan struct{}, 1), outdated: map[string]uint64{},
		logins: map[string]*login{}, refs: map[*LoginRef]bool{}, checks: map[string][]LoginCheck{},
	}
	for _, credential := range options.Credentials {
		w.logins[credential] = newLogin(Secret{}, fmt.Errorf("credential `%s` has not been read yet", credential))
	}
	w.claimInstance(instance)
	if err := w.poll(ctx, 0); err != nil {
		openInstances.Delete(feed.instance)
		return nil, err
	}
	// A suspended consumer must be able to start, because only its acknowledgement ends the suspension.
	if err := w.readOutdated(ctx); err != nil && ErrorCode(err) != "consumer_suspended" {
		openInstances.Delete(feed.instance)
		return nil, err
	}
	feed.header.Set("Revolve-Instance-Credentials", strings.Join(options.Credentials, ","))
	ctx, w.stop = context.WithCancel(context.WithoutCancel(ctx))
	go w.run(ctx)
	return w, nil
}

// Close stops following, and leaves the consumer's instances. Close the pools first.
func (w *Watcher) Close() error {
	w.stop()
	<-w.done
	if owner, _ := openInstances.Load(w.feed.instance); owner != w {
		return nil
	}
	defer openInstances.CompareAndDelete(w.feed.instance, w)
	return w.feed.client.Leave(context.Background(), w.feed.instance)
}

// claimInstance numbers a name that this process already uses. Watchers with one name would acknowledge for each other.
func (w *Watcher) claimInstance(base string) {
	for number := 2; ; number++ {
		if _, isTaken := openInstances.LoadOrStore(w.feed.instance, w); !isTaken {
			w.feed.header.Set("Revolve-Instance", w.feed.instance)
			return
		}
		w.feed.instance = fmt.Sprintf("%s:%d", base, number)
	}
}

func (w *Watcher) run(ctx context.Context) {
	defer close(w.done)
	for ctx.Err() == nil {
		err := w.readOutdated(ctx)
		if len(w.pending) > 0 && w.awaitDrain(ctx) {
			err = errors.Join(err, w.acknowledge(ctx))
		}
		if err != nil && w.feed.backOff(ctx, err) != nil {
			return
		}
		// Polling continues during a drain, so that a long transaction does not delay a revocation.
		wait := pollWait
		if err != nil || len(w.pending) > 0 {
			wait = 0
		}
		pollErr := w.poll(ctx, wait)
		if pollErr != nil && w.feed.backOff(ctx, pollErr) != nil {
			return
		}
		if err == nil && pollErr == nil {
			w.feed.delays = backoff{}
		}
	}
}

// poll enforces the next revocations, and marks the credentials that have changed.
func (w *Watcher) poll(ctx context.Context, wait time.Duration) error {
	updates, err := w.feed.fetch(ctx, wait)
	if err != nil && !isTransient(err) {
		// Only the current state matters here, so a snapshot repairs a gap or a position that the cluster refuses.
		w.feed.needsSnapshot = true
	}
	for _, update := range updates {
		w.feed.advance(update)
		switch update := update.(type) {
		case Snapshot:
			for credential := range w.logins {
				w.outdated[credential] = update.Revision
				w.revoke(credential, func(version uint32) bool { return !update.IsValid(credential, version) })
			}
			w.pending = nil
		case Event:
			if w.logins[update.Credential] != nil {
				w.outdated[update.Credential] = update.Revision
				// A version that a rotation or its abort replaces is drained instead.
				if update.Kind == KindCredentialRevoked && (update.ReasonCode != "superseded" || update.Revocation != "") {
					w.revoke(update.Credential, func(version uint32) bool { return version == update.Version })
				}
			} else if update.Credential != "" {
				continue
			}
		}
		if revisions := update.revisions(); revisions.Last > 0 {
			w.pending = append(w.pending, revisions)
		}
	}
	return err
}

func (w *Watcher) readOutdated(ctx context.Context) (failures error) {
	for credential, revision := range w.outdated {
		if err := w.readLogin(ctx, credential, revision); err != nil {
			failures = errors.Join(failures, err)
		} else {
			delete(w.outdated, credential)
		}
	}
	return failures
}

func (w *Watcher) readLogin(ctx context.Context, credential string, revision uint64) error {
	current := w.logins[credential]
	secret, err := w.feed.client.Secret(ctx, credential)
	switch {
	case ErrorCode(err) == CodeNoSecret:
		w.replaceLogin(credential, newLogin(Secret{}, err))
		w.revoke(credential, func(uint32) bool { return true })
		return nil
	case err != nil, current.err == nil && secret.Version == current.secret.Version:
		return err
	case current.err == nil:
		if err := w.checkLogin(ctx, credential, secret); err != nil {
			return errors.Join(err, w.feed.reportFailure(ctx, revision, err))
		}
	}
	w.replaceLogin(credential, newLogin(secret, nil))
	return nil
}

// revoke withdraws the matching versions, and interrupts their connections.
func (w *Watcher) revoke(credential string, matches func(version uint32) bool) {
	if current := w.logins[credential]; current.err == nil && matches(current.secret.Version) {
		message := fmt.Sprintf("version %d of `%s` is revoked", current.secret.Version, credential)
		w.replaceLogin(credential, newLogin(Secret{}, &Error{Code: CodeNoSecret, Message: message, Remedy: "see `revolve revocation list`"}))
	}
	w.mutex.Lock()
	defer w.mutex.Unlock()
	for ref := range w.refs {
		if ref.credential == credential && matches(ref.Secret.Version) {
			ref.revoke()
		}
	}
}

func (w *Watcher) acknowledge(ctx context.Context) error {
	count := min(len(w.pending), maxAcknowledgedRanges)
	err := w.feed.sendReceipt(ctx, "enforced", "pool-closed", w.pending[:count]...)
	if err == nil {
		w.pending = w.pending[count:]
	}
	return err
}

func (w *Watcher) replaceLogin(credential string, next *login) {
	if logger := w.feed.client.logger().With("credential", credential); next.err == nil {
		logger.Info("using a login from Revolve", "version", next.secret.Version, "username", next.secret.Username)
	} else {
		logger.Warn("Revolve has no valid login; refusing connections", "error", next.err)
	}
	w.mutex.Lock()
	defer w.mutex.Unlock()
	close(w.logins[credential].retired)
	w.logins[credential] = next
}

// awaitDrain reports whether all old logins are out of use, and waits up to a second for that.
func (w *Watcher) awaitDrain(ctx context.Context) bool {
	for credential := range w.outdated {
		if w.logins[credential].err == nil {
			return false
		}
	}
	for timeout := time.After(time.Second); ; {
		count := w.countOldConnections()
		if count == 0 {
			return true
		}
		select {
		case <-w.released:
		case <-ctx.Done():
			return false
		case <-timeout:
			w.feed.client.logger().Debug("waiting for connections with an old login to close", "connections", count)
			return false
		}
	}
}

func (w *Watcher) countOldConnections() (count int) {
	w.mutex.Lock()
	defer w.mutex.Unlock()
	for ref := range w.refs {
		if ref.IsRetired() {
			count++
		}
	}
	return count
}
