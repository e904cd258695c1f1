package revolve

import (
	"context"
	"database/sql"
	"database/sql/driver"
	"encoding/json"
	"errors"
	"net/http"
	"path"
	"sync"
	"sync/atomic"
	"testing"
	"time"
)

// These tests force orders of events that the shared scenarios, with their real servers, do not reach.

func TestARevocationAppliesDuringADrainEvenIfReadsFail(t *testing.T) {
	node, watcher := watchScriptedNode(t)
	busy := must(watcher.AcquireLogin("db", func() {}))
	node.publish(KindCredentialRotated, 2)
	eventually(t, busy.IsRetired)
	second := must(watcher.AcquireLogin("db", func() {}))
	node.refusesReads.Store(true)
	node.publish(KindCredentialRevoked, 2)
	eventually(t, second.IsRetired)
	_, err := watcher.AcquireLogin("db", nil)
	expect(t, ErrorCode(err), CodeNoSecret)
	expect(t, node.acknowledged.Load(), 0)
	busy.Release()
	second.Release()
	eventually(t, func() bool { return node.acknowledged.Load() == 2 })
}

func TestAMissingLoginDoesNotInterruptAnOlderOne(t *testing.T) {
	node, watcher := watchScriptedNode(t)
	busy := must(watcher.AcquireLogin("db", func() {}))
	node.publish(KindCredentialRotated, 2)
	eventually(t, busy.IsRetired)
	second := must(watcher.AcquireLogin("db", func() {}))
	node.lacksSecret.Store(true)
	reads := node.reads.Load()
	node.publish(KindCredentialRevoked, 2)
	eventually(t, func() bool { return node.reads.Load() > reads })
	polls := node.polls.Load()
	eventually(t, func() bool { return node.polls.Load() > polls })
	expect(t, busy.revoked.Err(), nil)
	expect(t, second.revoked.Err(), context.Canceled)
	second.Release()
	eventually(t, func() bool { return node.acknowledged.Load() == 2 })
}

func TestAFollowerIsNamedByTheEnvironment(t *testing.T) {
	t.Setenv("REVOLVE_INSTANCE", "pod")
	ctx, stop := context.WithCancel(t.Context())
	defer stop()
	var instance atomic.Value
	client := serve(t, func(_ http.ResponseWriter, r *http.Request) {
		instance.Store(r.Header.Get("Revolve-Instance"))
		stop()
	})
	expect(t, client.Follow(ctx, FollowOptions{}, nil) != nil, true)
	expect(t, instance.Load().(string), "pod")
}

func TestUnnamedFollowersGetNamesOfTheirOwnAndKeepThemWithTheirPlace(t *testing.T) {
	directory, names := t.TempDir(), map[any]bool{}
	for _, replica := range []string{"one", "two", "one"} {
		ctx, stop := context.WithCancel(t.Context())
		var instance atomic.Value
		client := serve(t, func(_ http.ResponseWriter, r *http.Request) {
			instance.Store(r.Header.Get("Revolve-Instance"))
			stop()
		})
		expect(t, client.Follow(ctx, FollowOptions{PlaceFile: directory + "/" + replica}, nil) != nil, true)
		stop()
		names[instance.Load()] = true
	}
	expect(t, len(names), 2)
}

func TestAFollowerThatResumesRepeatsItsAcknowledgements(t *testing.T) {
	ctx, stop := context.WithTimeout(t.Context(), 30*time.Second)
	defer stop()
	receipts := make(chan acknowledgeRequest, 1)
	client := serve(t, func(w http.ResponseWriter, r *http.Request) {
		var receipt acknowledgeRequest
		if json.NewDecoder(r.Body).Decode(&receipt) == nil {
			receipts <- receipt
			stop()
		}
		w.Write([]byte(`{"revision": 9, "upTo": 8}`))
	})
	options := FollowOptions{PlaceFile: writeFile(t, []byte(`{"revision": 8}`))}
	expect(t, client.Follow(ctx, options, nil), context.Canceled)
	expect(t, (<-receipts).Ranges[0], revisionRange{First: 1, Last: 8})
}

func TestARotationIsNotAcknowledgedUntilItsLoginIsRead(t *testing.T) {
	node, watcher := watchScriptedNode(t)
	node.refusesReads.Store(true)
	node.publish(KindCredentialRotated, 2)
	eventually(t, func() bool { return node.reads.Load() > 3 })
	must(watcher.AcquireLogin("db", func() {})).Release()
	expect(t, node.acknowledged.Load(), 0)
	node.refusesReads.Store(false)
	eventually(t, func() bool { return node.acknowledged.Load() == 1 })
}

func TestAFailingFirstLoginIsRetriedAndDoesNotBlockARevocation(t *testing.T) {
	node, watcher := watchWithoutPool(t, 3)
	eventually(t, func() bool { return node.polls.Load() > 0 })
	expect(t, node.acknowledged.Load(), 0)
	var works atomic.Bool
	db := watcher.OpenDB("db", func(Secret, DialFunc) (driver.Connector, error) {
		if !works.Load() {
			return nil, errors.ErrUnsupported
		}
		return emptyConnector{}, nil
	})
	defer db.Close()
	// The node then serves version 1 as its own replacement.
	node.publish(KindCredentialRevoked, 1)
	eventually(t, func() bool { return node.acknowledged.Load() == 4 })
	expect(t, node.failed.Load(), 3)
	works.Store(true)
	eventually(t, func() bool { return node.acknowledged.Load() == 3 })
}

func TestOnlyAWatcherWithAPoolReportsThatItsPoolHasSwitched(t *testing.T) {
	node, watcher := watchWithoutPool(t, 0)
	watcher.stop()
	<-watcher.done
	// The watcher may have stopped before it read its first login again.
	clear(watcher.outdated)
	watcher.startedAt = time.Now().Add(-poolWait)
	for _, basis := range []string{"process-alive", "pool-closed"} {
		watcher.pending = []pendingUpdate{{revisionRange{First: 1, Last: 1}, []string{"db"}}}
		expect(t, watcher.acknowledge(t.Context()), nil)
		expect(t, node.basis.Load().(string), basis)
		watcher.AddLoginCheck("db", func(context.Context, Secret) error { return nil })
	}
}

func TestTheSameHostAndProcessIDGiveDifferentInstanceNames(t *testing.T) {
	_, first := watchScriptedNode(t)
	expect(t, first.Close(), nil)
	second := must(first.feed.client.Watch(t.Context(), WatchOptions{Credentials: []string{"db"}}))
	expect(t, second.Close(), nil)
	expect(t, first.feed.instance == second.feed.instance, false)
}

func TestAnAbortDrainsConnectionsInsteadOfInterruptingThem(t *testing.T) {
	node, watcher := watchScriptedNode(t)
	busy := must(watcher.AcquireLogin("db", func() {}))
	node.latest.Store(&Event{Revision: 1, Kind: KindCredentialRevoked, ReasonCode: "superseded", Credential: "db", Version: 1})
	eventually(t, func() bool { return node.reads.Load() > 1 })
	node.publish(KindCredentialRestored, 0)
	eventually(t, busy.IsRetired)
	expect(t, busy.revoked.Err(), nil)
}

func TestAFailedLoginCheckDoesNotQuoteThePassword(t *testing.T) {
	_, watcher := watchScriptedNode(t)
	password := "p@ss word"
	watcher.AddLoginCheck("db", func(context.Context, Secret) error { return errors.New("p@ss word, p%40ss%20word") })
	err := watcher.checkLogin(t.Context(), "db", Secret{Version: 2, Password: Sensitive{&password}})
	expect(t, err.Error(), "failed to log in with version 2 of `db`: [redacted], [redacted]")
}

func TestOpenWatchersDoNotShareAnInstanceName(t *testing.T) {
	_, other := watchScriptedNode(t)
	options := WatchOptions{Credentials: []string{"db"}, Instance: "pod"}
	expect(t, must(other.feed.client.Watch(t.Context(), options)).Close(), nil)
	for _, name := range []string{"pod", "pod:2"} {
		watcher := must(other.feed.client.Watch(t.Context(), options))
		t.Cleanup(func() { expect(t, watcher.Close(), nil) })
		expect(t, watcher.feed.instance, name)
		expect(t, watcher.feed.header.Get("Revolve-Instance"), name)
	}
}

func TestAWatcherRepairsAGapWithASnapshot(t *testing.T) {
	node, watcher := watchScriptedNode(t)
	node.latest.Store(&Event{Revision: 5, PreviousRevision: 4, Version: 3})
	eventually(t, func() bool { return node.acknowledged.Load() == 5 })
	expect(t, must(watcher.AcquireLogin("db", func() {})).Secret.Version, 3)
}

func TestAFullPoolSwitchesWithoutAnErrorAndThenDrainsWhileIdle(t *testing.T) {
	node, watcher := watchScriptedNode(t)
	failure := errors.ErrUnsupported
	db := watcher.OpenDB("db", func(Secret, DialFunc) (driver.Connector, error) { return emptyConnector{}, failure })
	expect(t, db.Ping(), failure)
	failure = nil
	defer db.Close()
	db.SetMaxOpenConns(8)
	db.SetMaxIdleConns(8)
	var workers sync.WaitGroup
	for range 16 {
		workers.Go(func() {
			for node.acknowledged.Load() == 0 && !t.Failed() {
				if err := db.Ping(); err != nil {
					t.Error(err)
				}
			}
		})
	}
	node.publish(KindCredentialRotated, 2)
	workers.Wait()
	var conns []*sql.Conn
	for range 8 {
		conns = append(conns, must(db.Conn(t.Context())))
	}
	for _, conn := range conns {
		expect(t, conn.Close(), nil)
	}
	node.publish(KindCredentialRotated, 3)
	eventually(t, func() bool { return node.acknowledged.Load() == 2 })
	eventually(t, func() bool { return db.Stats().OpenConnections == 0 })
}

type emptyConnector struct{ driver.Connector }
type emptyConn struct{ contextConn }

func (emptyConnector) Connect(context.Context) (driver.Conn, error) { return emptyConn{}, nil }
func (emptyConn) Close() error                                      { return nil }
func (emptyConn) Ping(ctx context.Context) error                    { return sleep(ctx, time.Millisecond) }

// scriptedNode serves the latest event of one credential.
type scriptedNode struct {
	latest                             atomic.Pointer[Event]
	basis                              atomic.Value
	refusesReads, lacksSecret          atomic.Bool
	polls, reads, acknowledged, failed atomic.Uint64
}

func (n *scriptedNode) publish(kind string, version uint32) {
	last := n.latest.Load().Revision
	n.latest.Store(&Event{Revision: last + 1, PreviousRevision: last, Kind: kind, Credential: "db", Version: version})
}

func watchScriptedNode(t *testing.T) (*scriptedNode, *Watcher) {
	node, watcher := watchWithoutPool(t, 0)
	watcher.AddLoginCheck("db", func(context.Context, Secret) error { return nil })
	return node, watcher
}

func watchWithoutPool(t *testing.T, revision uint64) (*scriptedNode, *Watcher) {
	t.Parallel()
	node := &scriptedNode{}
	node.latest.Store(&Event{Revision: revision, Version: 1})
	client := serve(t, func(w http.ResponseWriter, r *http.Request) {
		var response any
		switch event := *node.latest.Load(); path.Base(r.URL.Path) {
		case "feed":
			node.polls.Add(1)
			response = feedPage{Events: []Event{event}}
		case "snapshot":
			response = Snapshot{Revision: event.Revision}
		case "secret":
			response = Secret{Version: event.Version}
			if node.reads.Add(1); node.refusesReads.Load() {
				w.WriteHeader(http.StatusInternalServerError)
			} else if node.lacksSecret.Load() {
				w.WriteHeader(http.StatusConflict)
				response = map[string]string{"code": CodeNoSecret, "message": "none"}
			}
		case "acknowledgements":
			var receipt acknowledgeRequest
			if json.NewDecoder(r.Body).Decode(&receipt) == nil {
				node.basis.Store(receipt.Detail)
				stages := map[string]*atomic.Uint64{"enforced": &node.acknowledged, "failed": &node.failed}
				stages[receipt.Stage].Store(receipt.Ranges[len(receipt.Ranges)-1].Last)
			}
		}
		w.Write(must(json.Marshal(response)))
	})
	watcher := must(client.Watch(t.Context(), WatchOptions{Credentials: []string{"db"}}))
	t.Cleanup(func() { expect(t, watcher.Close(), nil) })
	return node, watcher
}

func eventually(t *testing.T, condition func() bool) {
	t.Helper()
	for deadline := time.Now().Add(time.Minute); !condition(); time.Sleep(10 * time.Millisecond) {
		if time.Now().After(deadline) {
			t.Fatal("the condition was not met in time")
		}
	}
}
