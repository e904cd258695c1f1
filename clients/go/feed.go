package revolve

import (
	"cmp"
	"context"
	"fmt"
	"log/slog"
	"net/http"
	"net/url"
	"slices"
	"strings"
	"time"
	"unicode"
)

const (
	pollWait         = 5 * time.Second
	warnInterval     = 30 * time.Second
	maxDetailBytes   = 1024
	maxInstanceBytes = 253
)

// Update is an [Event], or a [Snapshot] that replaces everything known before.
type Update interface{ revisions() revisionRange }

func (e Event) revisions() revisionRange    { return revisionRange{First: e.Revision, Last: e.Revision} }
func (s Snapshot) revisions() revisionRange { return revisionRange{First: 1, Last: s.Revision} }

// IsValid reports whether a version is to be accepted.
func (s Snapshot) IsValid(credential string, version uint32) bool {
	return slices.ContainsFunc(s.Versions, func(row VersionState) bool {
		return row.Credential == credential && row.Version == version && (row.State == "active" || row.State == "tainted")
	})
}

// feed reads and acknowledges the updates of one instance, for [Client.Follow] and [Watcher].
type feed struct {
	place
	client        *Client
	instance      string
	header        http.Header
	needsSnapshot bool
	// gaps counts the consecutive responses that lacked the next event.
	gaps     int
	delays   backoff
	warnedAt time.Time
	// polledAt is when [Client.Follow] last received a response, on the wall clock, which advances during a suspension.
	polledAt time.Time
	// mayLackReceipts is set until everything has been acknowledged again.
	mayLackReceipts bool
}

func (c *Client) newFeed(instance string) (*feed, error) {
	if !isPrintableASCII(instance) || len(instance) > maxInstanceBytes {
		return nil, invalidOptions("use a name such as `pod-1`", "an instance name is printable ASCII of at most %d bytes", maxInstanceBytes)
	}
	header := http.Header{"Revolve-Instance": {instance}, "Revolve-Renew-Token": {"1"}}
	return &feed{client: c, instance: instance, header: header}, nil
}

// fetch returns the updates that follow the last call of advance, which may be none.
func (f *feed) fetch(ctx context.Context, wait time.Duration) ([]Update, error) {
	f.client.renewCertificateIfDue(ctx)
	request := Request{Method: http.MethodGet, Path: "/v1/feed/snapshot", Header: f.header}
	if f.needsSnapshot {
		var snapshot Snapshot
		if err := f.client.Call(ctx, request, &snapshot); err != nil {
			return nil, err
		}
		return []Update{snapshot}, nil
	}
	// By default, a node that hangs costs a poll no more time than any other request.
	timeout := f.client.options.Timeout
	request.Path, request.Timeout = "/v1/feed", max(timeout, wait+timeout/2)
	request.Query = url.Values{"after": {fmt.Sprint(f.Revision)}, "wait": {wait.String()}, "limit": {"500"}}
	var page feedPage
	started := time.Now()
	err := f.client.Call(ctx, request, &page)
	switch {
	case ErrorCode(err) == "history_gone", err == nil && f.Subscription != "" && page.Subscription != f.Subscription:
		f.needsSnapshot = true
		return f.fetch(ctx, wait)
	case err != nil:
		return nil, err
	}
	updates, err := f.checkPage(page)
	if err == nil && len(updates) == 0 && time.Since(started) < wait/2 {
		// A server that does not wait must not cause a busy loop.
		err = sleep(ctx, time.Second)
	}
	return updates, err
}

// checkPage returns the new events up to the first gap.
func (f *feed) checkPage(page feedPage) (updates []Update, err error) {
	last := f.Revision
	for _, event := range page.Events {
		if event.PreviousRevision > last {
			if len(updates) > 0 {
				break
			}
			return nil, f.recordGap(event)
		}
		if event.Revision > last {
			updates, last = append(updates, event), event.Revision
		}
	}
	f.gaps, f.Subscription = 0, page.Subscription
	if len(updates) == 0 {
		f.Revision = max(f.Revision, page.UpTo)
	}
	return updates, nil
}

// recordGap returns an error that is retryable until every node has been tried.
func (f *feed) recordGap(event Event) error {
	f.gaps++
	return &Error{
		Code:      CodeGap,
		Message:   fmt.Sprintf("the feed has a gap: event %d, which precedes %d, is missing", event.PreviousRevision, event.Revision),
		Remedy:    "if following stops, remove the place file to start again",
		Retryable: f.gaps <= len(f.client.options.Addresses),
	}
}

// advance moves past an update, and includes it in the next call of acknowledge.
func (f *feed) advance(update Update) {
	if snapshot, ok := update.(Snapshot); ok {
		f.needsSnapshot, f.Subscription = false, snapshot.Subscription
	}
	handled := update.revisions()
	if f.Unacknowledged != nil {
		handled.First = min(handled.First, f.Unacknowledged[0])
	}
	f.Revision, f.Unacknowledged = handled.Last, nil
	if handled.Last > 0 {
		f.Unacknowledged = &[2]uint64{handled.First, handled.Last}
	}
}

func (f *feed) acknowledge(ctx context.Context) error {
	if f.Unacknowledged == nil {
		return nil
	}
	err := f.sendReceipt(ctx, "enforced", "", revisionRange{First: f.Unacknowledged[0], Last: f.Unacknowledged[1]})
	if err == nil {
		f.Unacknowledged = nil
	}
	return err
}

func (f *feed) reportFailure(ctx context.Context, revision uint64, cause error) error {
	if revision == 0 {
		return nil
	}
	return f.sendReceipt(ctx, "failed", failureDetail(cause), revisionRange{First: revision, Last: revision})
}

// failureDetail shortens an error to one line that the cluster accepts.
func failureDetail(err error) string {
	detail := cmp.Or(strings.Join(strings.FieldsFunc(err.Error(), unicode.IsControl), " "), "the handler failed")
	return strings.ToValidUTF8(detail[:min(len(detail), maxDetailBytes)], "")
}

func (f *feed) sendReceipt(ctx context.Context, stage, detail string, ranges ...revisionRange) error {
	body := acknowledgeRequest{Stage: stage, Detail: detail, Instance: f.instance, Ranges: ranges}
	request := idempotentPost("/v1/feed/acknowledgements", body)
	request.Header = f.header
	// The subscription may have changed since the event was sent.
	if err := f.client.Call(ctx, request, nil); ErrorCode(err) != "not_subscribed" {
		return err
	}
	return nil
}

// backOff logs a failure, moves on to the next node, and waits. It fails only if ctx is done.
func (f *feed) backOff(ctx context.Context, err error) error {
	if ctx.Err() != nil {
		return ctx.Err()
	}
	level := slog.LevelDebug
	if time.Since(f.warnedAt) > warnInterval {
		level, f.warnedAt = slog.LevelWarn, time.Now()
	}
	f.client.logger().Log(ctx, level, "failed to follow Revolve's feed; retrying", "revision", f.Revision, "error", err)
	f.client.preferred.Store((f.client.preferred.Load() + 1) % int64(len(f.client.options.Addresses)))
	return sleep(ctx, max(f.delays.next(), asError(err).RetryAfter))
}

func isTransient(err error) bool {
	failure := asError(err)
	// Only the cluster can refuse permanently. A proxy may respond with any status while it is being reconfigured.
	isFromProxy := failure.Code == CodeUnexpectedResponse || failure.Code == fmt.Sprintf("http_%d", failure.Status)
	return failure.Retryable || failure.Status >= http.StatusInternalServerError ||
		failure.Code == CodeOutcomeUnknown || isFromProxy
}
