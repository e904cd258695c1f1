// The driver implements the protocol in clients/scenarios/README.md.
package main

import (
	"cmp"
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"io"
	"log"
	"log/slog"
	"net/http"
	"os"

	revolve "revolve.invalid/client"
)

type request struct {
	Op, Credential, Target, Role, Task, Secret, Body, Place, Instance string
	Headers                                                           map[string]string
}

type response map[string]any

var (
	input   = json.NewDecoder(os.Stdin)
	leaseID string
)

func main() {
	slog.SetLogLoggerLevel(slog.LevelDebug)
	client, err := revolve.NewClient(revolve.Options{})
	if err != nil {
		log.Fatal(err)
	}
	show(client)
	for {
		result, err := perform(context.Background(), client, receive())
		if err != nil {
			show(err)
			result = response{"error": cmp.Or(revolve.ErrorCode(err), err.Error())}
		}
		send(result)
	}
}

func perform(ctx context.Context, client *revolve.Client, request request) (response, error) {
	switch request.Op {
	case "read":
		secret, err := client.Secret(ctx, request.Credential)
		show(secret)
		return response{"username": secret.Username, "password": secret.Password.Reveal(), "version": secret.Version}, err
	case "lease":
		lease, err := client.TakeLease(ctx, revolve.LeaseRequest{Target: request.Target, Role: request.Role, Task: request.Task})
		if err == nil {
			lease.Expires, err = client.RenewLease(ctx, lease.ID)
		}
		show(lease)
		leaseID = lease.ID
		return response{"id": lease.ID, "username": lease.Username, "password": lease.Password.Reveal()}, err
	case "release":
		return response{}, client.EndLease(ctx, leaseID)
	case "verify":
		verifier, err := revolve.NewWebhookVerifier(request.Secret)
		if err != nil {
			return nil, err
		}
		show(verifier)
		header := http.Header{}
		for name, value := range request.Headers {
			header.Set(name, value)
		}
		update, err := verifier.Verify(header, []byte(request.Body))
		return describe(update), err
	case "follow":
		return nil, client.Follow(ctx, revolve.FollowOptions{PlaceFile: request.Place, Instance: request.Instance}, handle)
	}
	return nil, fmt.Errorf("unknown operation %q", request.Op)
}

func handle(_ context.Context, update revolve.Update) error {
	send(describe(update))
	if receive().Op != "accept" {
		return errors.New("rejected by the scenario\r\non purpose")
	}
	return nil
}

func describe(update revolve.Update) response {
	switch update := update.(type) {
	case revolve.Event:
		return response{"kind": update.Kind, "revision": update.Revision, "credential": update.Credential}
	case revolve.Snapshot:
		return response{"kind": "snapshot", "revision": update.Revision}
	}
	return nil
}

func receive() (next request) {
	if err := input.Decode(&next); err == io.EOF {
		os.Exit(0)
	} else if err != nil {
		log.Fatal(err)
	}
	return next
}

func send(result response) {
	if err := json.NewEncoder(os.Stdout).Encode(result); err != nil {
		log.Fatal(err)
	}
}

func show(value any) {
	slog.Info(fmt.Sprintf("%v %+[1]v %#[1]v", value), "value", value)
}
