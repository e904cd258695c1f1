package provider

import (
	"cmp"
	"context"
	"crypto/rand"
	"fmt"
	"net/http"
	"net/url"
	"slices"

	revolve "revolve.invalid/client"
)

type rotationStatus struct {
	ID, Credential, Stage, Failure, ByHand string
	WaitingFor                             []string
	FromVersion                            int
}

// createFirstVersion rotates a credential that has no value, and waits until it has one.
func (c *cluster) createFirstVersion(ctx context.Context, schedule, name string) error {
	var credential struct {
		Status struct {
			CurrentVersion int
			Rotation       string
		}
	}
	if err := c.get(ctx, itemPath("credentials", name), &credential); err != nil || credential.Status.CurrentVersion > 0 {
		return err
	}
	started := struct{ Rotation string }{credential.Status.Rotation}
	if started.Rotation == "" {
		trigger := revolve.Request{Method: http.MethodPost, Path: itemPath("schedules", schedule) + "/trigger", IdempotencyKey: rand.Text()}
		if err := c.call(ctx, manageScope, trigger, &started); err != nil {
			return err
		}
	}
	return c.waitForRotation(ctx, func() (bool, error) {
		var rotation rotationStatus
		if err := c.get(ctx, itemPath("rotations", started.Rotation), &rotation); err != nil {
			return true, err
		}
		if err := c.get(ctx, itemPath("credentials", name), &credential); err != nil || credential.Status.CurrentVersion > 0 {
			return true, err
		}
		return rotation.Stage == "quarantined" || rotation.Stage == "aborted", fmt.Errorf(
			"%s is in stage `%s`: %s; see `revolve rotation get %[1]s`, and apply again",
			rotation.ID, rotation.Stage, cmp.Or(rotation.Failure, rotation.ByHand, "it has not finished within rotation_wait"))
	})
}

// releaseCredential stops managing a credential, and leaves its logins working.
func (c *cluster) releaseCredential(ctx context.Context, name string) error {
	request := idempotentPost(itemPath("credentials", name)+"/release", object{"reason": destroyReason})
	return c.waitForRotation(ctx, func() (bool, error) {
		err := c.call(ctx, manageScope, request, nil)
		return revolve.ErrorCode(err) != "rotation_in_flight", err
	})
}

// waitUntilSwitched waits until no rotation is waiting for the consumer. Removing it earlier would let that rotation
// disable the login that the application still uses.
func (c *cluster) waitUntilSwitched(ctx context.Context, consumer string) error {
	isWaiting := func(rotation rotationStatus) bool {
		return rotation.FromVersion > 0 && slices.Contains(rotation.WaitingFor, consumer)
	}
	return c.waitForRotation(ctx, func() (bool, error) {
		rotation, err := findItem(ctx, c, "/v1/rotations", url.Values{"open": {"true"}}, isWaiting)
		if rotation == nil {
			return true, err
		}
		return false, fmt.Errorf(
			"consumer `%s` may still use the old login of `%s`, which %s would disable; "+
				"let it switch, or run `revolve consumer waive %[1]s --reason REASON` if it no longer runs",
			consumer, rotation.Credential, rotation.ID)
	})
}
