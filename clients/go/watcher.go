package revolve

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"net/http"
	"os"
	"slices"
	"strings"
	"sync"
	"time"
)

const maxAcknowledgedRanges = 1024

// poolWait is how long a new watcher waits for a credential's login check, before it acknowledges without one.
const poolWait = time.Minute

// openInstances maps the instance names that this process uses to their watchers.
var openInstances sync.Map

// WatchOptions configures [Client.Watch].
type WatchOptions struct {
	// Credentials lists those that the pools use. Events about other credentials are left to other instances.
	Credentials []string
	// Instance must be unique within the consumer (REVOLVE_INSTANCE). The default is the host name with a random suffix.
	Instance string
}

// Watcher keeps the current logins in memory for connection pools. It acknowledges an update once the current
// login has worked and older ones are out of use. After any error, it keeps the last logins and retries.
type Watcher struct {
	feed      *feed
	stop      context.CancelFunc
	done      chan struct{}
	startedAt time.Time
	// released wakes the watcher when a connection with an old login closes.
	released chan struct{}
	// outdated holds the credentials to read again.
	outdated map[string]bool
	// pending holds the updates that are still to be acknowledged.
	pending []pendingUpdate

	// mutex guards the fields below. Only the goroutine that follows the feed changes logins.
	mutex  sync.Mutex
	logins map[string]*login
	refs   map[*LoginRef]bool
	checks map[string][]LoginCheck
}

type pendingUpdate struct {
	revisions revisionRange
	// needs lists the credentials whose login must work before the update is acknowledged.
	needs []string
}

// Watch reads the credentials, and then follows the feed in the background until [Watcher.Close].
// The context applies only to the first read.
func (c *Client) Watch(ctx context.Context, options WatchOptions) (*Watcher, error) {
	if len(options.Credentials) == 0 {
		return nil, invalidOptions("set WatchOptions.Credentials", "there is no credential to watch")
	}
	instance := cmp.Or(options.Instance, os.Getenv("REVOLVE_INSTANCE"))
	if instance == "" {
		instance = generateInstanceName()
	}
	feed, err := c.newFeed(instance)
	if err != nil {
		return nil, err
	}
	feed.needsSnapshot = true
	w := &Watcher{
		feed: feed, done: make(chan struct{}), released: make(chan struct{}, 1), outdated: map[string]bool{},
		logins: map[string]*login{}, refs: map[*LoginRef]bool{}, checks: map[string][]LoginCheck{}, startedAt: time.Now(),
	}
	for _, credential := range options.Credentials {
		w.logins[credential] = newLogin(Secret{}, fmt.Errorf("credential `%s` has not been read yet", credential))
	}
	w.claimInstance(instance)
	if err := w.poll(ctx, 0); err != nil {
		openInstances.Delete(feed.instance)
		return nil, err
	}
	starting := http.Header{"Revolve-Starting-Instance": {feed.instance}}
	// A suspended consumer must be able to start, because only its acknowledgement ends the suspension.
	if err := w.readOutdated(ctx, starting); err != nil && ErrorCode(err) != "consumer_suspended" {
		openInstances.Delete(feed.instance)
		return nil, err
	}
	// During a halted rollout, the first login is the previous version.
	for credential, first := range w.logins {
		first.isFirst, w.outdated[credential] = true, true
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
		err := w.readOutdated(ctx, nil)
		if len(w.pending) > 0 && w.awaitDrain(ctx) {
			err = errors.Join(err, w.acknowledge(ctx))
		} else if !w.hasRevokedConnections() {
			err = errors.Join(err, w.acknowledgeRevocations(ctx))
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
		var needs []string
		switch update := update.(type) {
		case Snapshot:
			for credential := range w.logins {
				w.outdated[credential] = true
				needs = append(needs, credential)
				w.applySnapshot(credential, update)
			}
			w.pending = nil
		case Event:
			if w.logins[update.Credential] != nil {
				w.outdated[update.Credential] = true
				w.logins[update.Credential].isFirst = false
				// A version that a rotation or its abort replaces is drained instead.
				if update.Kind == KindCredentialRevoked && (update.ReasonCode != "superseded" || update.Revocation != "") {
					w.revoke(update.Credential, func(version uint32) bool { return version == update.Version })
				} else {
					needs = append(needs, update.Credential)
				}
			} else if update.Credential != "" {
				continue
			}
		}
		if revisions := update.revisions(); revisions.Last > 0 {
			w.pending = append(w.pending, pendingUpdate{revisions, needs})
		}
	}
	return err
}

// applySnapshot revokes the versions that are not valid. It spares a login that is newer than all listed ones, because a
// restored cluster may lack the only one that works. That cluster then withholds its own with a transient error.
func (w *Watcher) applySnapshot(credential string, snapshot Snapshot) {
	current := w.logins[credential]
	current.isUnlisted = current.err == nil && !slices.ContainsFunc(snapshot.Versions, func(row VersionState) bool {
		return row.Credential == credential && row.Version >= current.secret.Version
	})
	w.revoke(credential, func(version uint32) bool {
		isSpared := current.isUnlisted && version == current.secret.Version
		return !isSpared && !snapshot.IsValid(credential, version)
	})
}

func (w *Watcher) readOutdated(ctx context.Context, header http.Header) (failures error) {
	for credential := range w.outdated {
		if err := w.readLogin(ctx, credential, header); err != nil {
			failures = errors.Join(failures, err)
		} else {
			delete(w.outdated, credential)
		}
	}
	return failures
}

func (w *Watcher) readLogin(ctx context.Context, credential string, header http.Header) error {
	secret, err := w.feed.client.readSecret(ctx, credential, header)
	if last := w.logins[credential]; last.isUnlisted && (err == nil || !isTransient(err)) {
		w.revoke(credential, func(version uint32) bool { return version == last.secret.Version })
	}
	current, next := w.logins[credential], newLogin(secret, nil)
	switch {
	case ErrorCode(err) == CodeNoSecret:
		// An older version may still be valid. Each revoked one has its own event.
		w.replaceLogin(credential, newLogin(Secret{}, err))
		return nil
	case err != nil, current.err == nil && secret.Version == current.secret.Version:
		return err
	case current.err == nil && current.isFirst && w.awaitsPool(credential):
		return fmt.Errorf("no pool has tried version %d of `%s` yet", secret.Version, credential)
	case current.err == nil:
		if err := w.verify(ctx, credential, next); err != nil {
			return err
		}
	}
	w.replaceLogin(credential, next)
	return nil
}

// verify tries a login that has not worked yet, and reports a failure to the cluster.
func (w *Watcher) verify(ctx context.Context, credential string, candidate *login) error {
	if candidate.isVerified || len(w.checksOf(credential)) == 0 {
		return nil
	}
	err := w.checkLogin(ctx, credential, candidate.secret)
	candidate.isVerified = err == nil
	if ranges := w.rangesNeeding(credential); err != nil && len(ranges) > 0 {
		newest := ranges[max(0, len(ranges)-maxAcknowledgedRanges):]
		return errors.Join(err, w.feed.sendReceipt(ctx, "failed", failureDetail(err), newest...))
	}
	return err
}

func (w *Watcher) rangesNeeding(credential string) (ranges []revisionRange) {
	for _, update := range w.pending {
		if slices.Contains(update.needs, credential) {
			ranges = append(ranges, update.revisions)
		}
	}
	return ranges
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

// acknowledge sends a receipt for the updates that wait for no login.
func (w *Watcher) acknowledge(ctx context.Context) error {
	// This is read first, because a pool that is added after the tests has not tried the login.
	lacksPool := map[string]bool{}
	for credential := range w.logins {
		lacksPool[credential] = len(w.checksOf(credential)) == 0
	}
	blocked, failures := w.verifyPending(ctx)
	basis := "pool-closed"
	var ranges []revisionRange
	var remaining []pendingUpdate
	for _, update := range w.pending {
		if len(ranges) == maxAcknowledgedRanges || slices.Contains(blocked, update.revisions) {
			remaining = append(remaining, update)
		} else {
			ranges = append(ranges, update.revisions)
			if slices.ContainsFunc(update.needs, func(credential string) bool { return lacksPool[credential] }) {
				// Nothing has tried the login, so the cluster has to look for its use at the target.
				basis = "process-alive"
			}
		}
	}
	if len(ranges) == 0 {
		// Polls do not wait while an update is pending, so this avoids a busy loop.
		return errors.Join(failures, sleep(ctx, time.Second/2))
	}
	err := w.feed.sendReceipt(ctx, "enforced", basis, ranges...)
	if err == nil {
		w.pending = remaining
	}
	return errors.Join(failures, err)
}

// acknowledgeRevocations sends a receipt for the updates that need no login, while other versions are still draining.
func (w *Watcher) acknowledgeRevocations(ctx context.Context) error {
	var ranges []revisionRange
	for _, update := range w.pending {
		if len(update.needs) == 0 && len(ranges) < maxAcknowledgedRanges {
			ranges = append(ranges, update.revisions)
		}
	}
	if len(ranges) == 0 {
		return nil
	}
	err := w.feed.sendReceipt(ctx, "enforced", "pool-closed", ranges...)
	if err == nil {
		w.pending = slices.DeleteFunc(w.pending, func(update pendingUpdate) bool { return slices.Contains(ranges, update.revisions) })
	}
	return err
}

// verifyPending tries the logins that the pending updates need, and returns the updates that must still wait.
func (w *Watcher) verifyPending(ctx context.Context) (blocked []revisionRange, failures error) {
	for credential, current := range w.logins {
		ranges := w.rangesNeeding(credential)
		if len(ranges) == 0 || current.err != nil {
			continue
		}
		if w.awaitsPool(credential) || w.outdated[credential] {
			blocked = append(blocked, ranges...)
		} else if err := w.verify(ctx, credential, current); err != nil {
			blocked, failures = append(blocked, ranges...), errors.Join(failures, err)
		}
	}
	return blocked, failures
}

func (w *Watcher) awaitsPool(credential string) bool {
	return len(w.checksOf(credential)) == 0 && time.Since(w.startedAt) < poolWait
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

func (w *Watcher) hasRevokedConnections() bool {
	w.mutex.Lock()
	defer w.mutex.Unlock()
	for ref := range w.refs {
		if ref.revoked.Err() != nil {
			return true
		}
	}
	return false
}
