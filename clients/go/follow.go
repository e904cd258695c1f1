package revolve

import (
	"cmp"
	"context"
	"crypto/rand"
	"encoding/json"
	"errors"
	"io/fs"
	"net/http"
	"os"
	"strings"
	"time"
)

// leaveTimeout limits how long leaving delays a shutdown.
const leaveTimeout = 2 * time.Second

// repeatReceiptsAfter is the time between two polls, after which the cluster may have dropped the instance's receipts.
const repeatReceiptsAfter = time.Minute

// Handler enforces an update, and must be safe to repeat. The text of its error is logged and sent to the cluster.
type Handler func(context.Context, Update) error

// FollowOptions configures [Client.Follow].
type FollowOptions struct {
	// PlaceFile keeps the position across restarts. Without it, following starts at the oldest event.
	PlaceFile string
	// Instance names this process (REVOLVE_INSTANCE), so that rotations and revocations wait for it. The default is a
	// generated name, which PlaceFile keeps. Call [Client.Leave] with a name of your own on a clean shutdown.
	Instance string
	// KeyRings confirms that the handler reloads its key rings for every update. A consumer of a key ring must set it.
	KeyRings bool
}

// Follow calls the handler for each update in order, and acknowledges the update when the handler returns nil.
// Otherwise it reports the failure, and delivers the update again after a growing delay.
//
// It waits for an unavailable cluster, and returns only the error of ctx, or one that a retry cannot fix.
func (c *Client) Follow(ctx context.Context, options FollowOptions, handler Handler) error {
	saved, err := loadPlace(options.PlaceFile)
	if err != nil {
		return err
	}
	instance := cmp.Or(options.Instance, os.Getenv("REVOLVE_INSTANCE"))
	isGenerated := instance == ""
	if isGenerated {
		// Replicas without names would acknowledge for each other, and earlier receipts count only for the earlier name.
		instance = cmp.Or(saved.GeneratedInstance, generateInstanceName())
		saved.GeneratedInstance = instance
		if err := saved.save(options.PlaceFile); err != nil {
			return err
		}
	}
	feed, err := c.newFeed(instance)
	if err != nil {
		return err
	}
	if options.KeyRings {
		feed.header.Set(keyRingsHeader, "1")
	}
	feed.place = saved
	var failure error
	for err == nil {
		err = feed.followPage(ctx, options.PlaceFile, func(ctx context.Context, update Update) error {
			failure = handler(ctx, update)
			return failure
		})
	}
	// No later process can resume this name. An instance that fails to leave expires by itself.
	if isGenerated && options.PlaceFile == "" && failure == nil && ctx.Err() != nil {
		leaving, cancel := context.WithTimeout(context.WithoutCancel(ctx), leaveTimeout)
		defer cancel()
		_ = c.Leave(leaving, instance)
	}
	return err
}

// generateInstanceName adds a random suffix, because containers can share both a host name and a process id.
func generateInstanceName() string {
	host, _ := os.Hostname()
	return cmp.Or(host, "instance") + "-" + strings.ToLower(rand.Text()[:8])
}

func (f *feed) followPage(ctx context.Context, placeFile string, handler Handler) error {
	before := f.place
	if err := f.tolerate(ctx, f.repeatReceipts(ctx)); err != nil {
		return err
	}
	if err := f.tolerate(ctx, f.acknowledge(ctx)); err != nil {
		return err
	}
	// A cluster that cannot store an acknowledgement may still have revocations to deliver.
	wait := pollWait
	if f.Unacknowledged != nil || f.mayLackReceipts || (f.Revision > 0 && f.wasAbsent()) {
		wait = 0
	}
	updates, err := f.fetch(ctx, wait)
	if err != nil {
		return f.tolerate(ctx, err)
	}
	f.mayLackReceipts = f.mayLackReceipts || (before.Revision > 0 && f.wasAbsent())
	f.polledAt = time.Now().Round(0)
	if f.Unacknowledged == nil && !f.mayLackReceipts {
		f.delays = backoff{}
	}
	if len(updates) == 0 && f.place != before {
		return f.save(placeFile)
	}
	batchStart := time.Now()
	for _, update := range updates {
		// Each acknowledgement is a write to the cluster, so those of one second are combined.
		if time.Since(batchStart) > time.Second {
			if err := f.tolerate(ctx, f.acknowledge(ctx)); err != nil {
				return err
			}
			batchStart = time.Now()
		}
		if err := f.deliver(ctx, update, handler); err != nil {
			return err
		}
		if err := f.save(placeFile); err != nil {
			return err
		}
	}
	return nil
}

func (f *feed) wasAbsent() bool {
	return time.Since(f.polledAt) > repeatReceiptsAfter
}

// repeatReceipts makes the next acknowledgement cover everything, because an instance that has left, expired or changed
// its name has no receipts. The cluster accepts receipts only for revisions that it has sent, and a snapshot counts as
// sending all of them.
func (f *feed) repeatReceipts(ctx context.Context) error {
	if !f.mayLackReceipts || f.needsSnapshot {
		return nil
	}
	err := f.client.Call(ctx, Request{Method: http.MethodGet, Path: "/v1/feed/snapshot", Header: f.header}, nil)
	if err == nil {
		f.mayLackReceipts, f.Unacknowledged = false, &[2]uint64{1, f.Revision}
	}
	return err
}

// deliver calls the handler until it succeeds.
func (f *feed) deliver(ctx context.Context, update Update, handler Handler) error {
	revision := update.revisions().Last
	for delay := time.Second; ctx.Err() == nil; delay = min(2*delay, time.Minute) {
		failure := handler(ctx, update)
		if failure == nil {
			f.advance(update)
			return nil
		}
		f.client.logger().ErrorContext(ctx, "failed to handle an update from Revolve", "revision", revision, "error", failure)
		err := f.acknowledge(ctx)
		if err == nil {
			err = f.reportFailure(ctx, revision, failure)
		}
		if err := f.tolerate(ctx, err); err != nil {
			return err
		}
		if err := sleep(ctx, delay); err != nil {
			return err
		}
	}
	return ctx.Err()
}

// tolerate waits after a transient error, and returns any other.
func (f *feed) tolerate(ctx context.Context, err error) error {
	if isTransient(err) {
		return f.backOff(ctx, err)
	}
	return err
}

// place is a position in the feed.
type place struct {
	Revision     uint64 `json:"revision"`
	Subscription string `json:"subscription,omitzero"`
	// Unacknowledged holds the first and last revision that are still to be acknowledged.
	Unacknowledged *[2]uint64 `json:"unacknowledged,omitzero"`
	// GeneratedInstance is the name of a follower that was given none.
	GeneratedInstance string `json:"instance,omitzero"`
}

func loadPlace(path string) (saved place, err error) {
	data, err := os.ReadFile(path)
	if path == "" || errors.Is(err, fs.ErrNotExist) {
		return saved, saved.save(path)
	}
	if err == nil {
		err = json.Unmarshal(data, &saved)
	}
	if err != nil {
		return saved, &Error{Code: CodeInvalidPlace, Message: "failed to read `" + path + "`: " + err.Error(), Remedy: "remove it to start again"}
	}
	return saved, nil
}

// save replaces the file atomically.
func (p place) save(path string) error {
	if path == "" {
		return nil
	}
	file, err := os.Create(path + ".new")
	if err == nil {
		err = errors.Join(json.NewEncoder(file).Encode(p), file.Sync(), file.Close())
	}
	if err == nil {
		err = os.Rename(file.Name(), path)
	}
	if err != nil {
		return &Error{Code: CodeInvalidPlace, Message: "failed to save the position: " + err.Error(), Remedy: "put PlaceFile in a writable directory"}
	}
	return nil
}
