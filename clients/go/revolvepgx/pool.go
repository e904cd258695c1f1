// Package revolvepgx makes a pgxpool follow a credential of Revolve.
package revolvepgx

import (
	"context"
	"sync"

	"github.com/jackc/pgx/v5"
	"github.com/jackc/pgx/v5/multitracer"
	"github.com/jackc/pgx/v5/pgxpool"
	revolve "revolve.invalid/client"
)

// loginKey is where a connection's custom data holds its login.
const loginKey = "revolve.login"

// evictionKey marks the context with which an eviction borrows connections.
type evictionKey struct{}

// NewPool is like [pgxpool.NewWithConfig], but takes the user and password of each connection from the watcher,
// and closes connections with an old login once they are idle. The hooks and the tracer of config keep working.
func NewPool(ctx context.Context, watcher *revolve.Watcher, credential string, config *pgxpool.Config) (*pgxpool.Pool, error) {
	hooks := &poolHooks{watcher: watcher, credential: credential, original: config.Copy()}
	if config.BeforeConnect == nil {
		hooks.original.BeforeConnect = func(context.Context, *pgx.ConnConfig) error { return nil }
	}
	config = config.Copy()
	config.BeforeConnect, config.PrepareConn = hooks.beforeConnect, hooks.prepareConn
	// The pool starts to connect before it is returned.
	hooks.evicting.Lock()
	defer hooks.evicting.Unlock()
	var err error
	hooks.pool, err = pgxpool.NewWithConfig(ctx, config)
	if err == nil {
		watcher.AddLoginCheck(credential, hooks.checkLogin)
	}
	return hooks.pool, err
}

type poolHooks struct {
	watcher    *revolve.Watcher
	credential string
	original   *pgxpool.Config
	evicting   sync.Mutex
	pool       *pgxpool.Pool
}

func (h *poolHooks) checkLogin(ctx context.Context, secret revolve.Secret) error {
	config := h.original.ConnConfig.Copy()
	if err := h.original.BeforeConnect(ctx, config); err != nil {
		return err
	}
	config.User, config.Password = secret.Username, secret.Password.Reveal()
	conn, err := pgx.ConnectConfig(ctx, config)
	if err != nil {
		return err
	}
	return conn.Close(ctx)
}

func (h *poolHooks) beforeConnect(ctx context.Context, config *pgx.ConnConfig) error {
	if err := h.original.BeforeConnect(ctx, config); err != nil {
		return err
	}
	login, err := h.watcher.AcquireLogin(h.credential, h.evictIdle)
	if err != nil {
		return err
	}
	tracer := multitracer.New()
	if config.Tracer != nil {
		tracer = multitracer.New(config.Tracer)
	}
	tracer.ConnectTracers = append(tracer.ConnectTracers, loginTracer{login})
	config.User, config.Password, config.Tracer = login.Secret.Username, login.Secret.Password.Reveal(), tracer
	return nil
}

func (h *poolHooks) prepareConn(ctx context.Context, conn *pgx.Conn) (bool, error) {
	//lint:ignore SA1019 pgxpool ignores the application's BeforeAcquire once PrepareConn is set.
	beforeAcquire := h.original.BeforeAcquire
	switch {
	case conn.PgConn().CustomData()[loginKey].(*revolve.LoginRef).IsRetired():
		return false, nil
	case ctx.Value(evictionKey{}) != nil:
		return true, nil
	case h.original.PrepareConn != nil:
		return h.original.PrepareConn(ctx, conn)
	}
	return beforeAcquire == nil || beforeAcquire(ctx, conn), nil
}

// evictIdle passes all idle connections through prepareConn.
func (h *poolHooks) evictIdle() {
	if !h.evicting.TryLock() {
		return
	}
	defer h.evicting.Unlock()
	for _, conn := range h.pool.AcquireAllIdle(context.WithValue(context.Background(), evictionKey{}, true)) {
		conn.Release()
	}
}

// loginTracer releases a connection's login. The pool's hooks would miss failed attempts and hijacked connections.
type loginTracer struct{ login *revolve.LoginRef }

func (loginTracer) TraceConnectStart(ctx context.Context, _ pgx.TraceConnectStartData) context.Context {
	return ctx
}

func (t loginTracer) TraceConnectEnd(_ context.Context, result pgx.TraceConnectEndData) {
	if result.Err != nil {
		t.login.Release()
		return
	}
	result.Conn.PgConn().CustomData()[loginKey] = t.login
	t.login.CloseOnRevocation(result.Conn.PgConn().Conn())
	closed := result.Conn.PgConn().CleanupDone()
	go func() {
		<-closed
		t.login.Release()
	}()
}
