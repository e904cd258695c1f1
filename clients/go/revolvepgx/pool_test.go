package revolvepgx

import (
	"context"
	"errors"
	"fmt"
	"net"
	"net/http"
	"net/http/httptest"
	"path"
	"sync"
	"sync/atomic"
	"testing"

	"github.com/jackc/pgx/v5"
	"github.com/jackc/pgx/v5/pgxpool"
	revolve "revolve.invalid/client"
)

func TestAFailedConnectionDoesNotDelayTheAcknowledgement(t *testing.T) {
	var revocations atomic.Int64
	acknowledged := make(chan struct{})
	acknowledge := sync.OnceFunc(func() { close(acknowledged) })
	node := httptest.NewServer(http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
		if path.Base(r.URL.Path) == "acknowledgements" {
			acknowledge()
		}
		// This serves as a secret, a snapshot and a page of the feed.
		fmt.Fprintf(w, `{"version": %d, "events": [{"revision": %[1]d, "credential": "db", "kind": "credential-revoked"}]}`, revocations.Load())
	}))
	defer node.Close()
	client := must(revolve.NewClient(revolve.Options{Addresses: []string{node.URL}, Token: "test"}))
	watcher := must(client.Watch(t.Context(), revolve.WatchOptions{Credentials: []string{"db"}}))
	defer watcher.Close()
	config, refused := must(pgxpool.ParseConfig("postgres://"+node.Listener.Addr().String())), errors.New("refused")
	config.BeforeConnect = func(_ context.Context, config *pgx.ConnConfig) error {
		config.DialFunc = func(context.Context, string, string) (net.Conn, error) { return nil, refused }
		return nil
	}
	pool := must(NewPool(t.Context(), watcher, "db", config))
	defer pool.Close()
	if err := pool.Ping(t.Context()); !errors.Is(err, refused) {
		t.Fatalf("the application's hook was not used: %v", err)
	}
	revocations.Add(1)
	<-acknowledged
}

func must[T any](value T, err error) T {
	if err != nil {
		panic(err)
	}
	return value
}
