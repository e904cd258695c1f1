package revolve

import (
	"context"
	"database/sql"
	"database/sql/driver"
	"errors"
	"net"
	"sync"
	"sync/atomic"
	"time"
)

// evictTimeout limits an eviction's wait when a query has taken the last idle connection first.
const evictTimeout = 50 * time.Millisecond

// evictionKey marks the context with which an eviction borrows connections.
type evictionKey struct{}

// DialFunc opens a network connection.
type DialFunc = func(ctx context.Context, network, address string) (net.Conn, error)

// ConnectorFunc configures a driver with a login. If the driver connects with dial, a revocation also interrupts
// the connections that are in use. Otherwise its acknowledgement waits until they are returned.
type ConnectorFunc func(secret Secret, dial DialFunc) (driver.Connector, error)

// OpenDB returns a pool that follows a credential. For each new connection, it calls newConnector with the current login.
//
// In [sql.Conn.Raw], the connection's method `Unwrap() driver.Conn` returns the driver's own connection.
func (w *Watcher) OpenDB(credential string, newConnector ConnectorFunc) *sql.DB {
	connector := &sqlConnector{watcher: w, credential: credential, newConnector: newConnector}
	connector.db = sql.OpenDB(connector)
	w.AddLoginCheck(credential, func(ctx context.Context, secret Secret) error {
		conn, _, err := connector.connectAs(ctx, secret)
		if err != nil {
			return err
		}
		return conn.Close()
	})
	return connector.db
}

type sqlConnector struct {
	watcher      *Watcher
	credential   string
	newConnector ConnectorFunc
	db           *sql.DB
	evicting     sync.Mutex
}

func (c *sqlConnector) Driver() driver.Driver            { return c }
func (c *sqlConnector) Open(string) (driver.Conn, error) { return c.Connect(context.Background()) }

func (c *sqlConnector) Connect(ctx context.Context) (driver.Conn, error) {
	if ctx.Value(evictionKey{}) != nil {
		return nil, errors.New("an eviction opens no connections")
	}
	login, err := c.watcher.AcquireLogin(c.credential, c.evictIdle)
	if err != nil {
		return nil, err
	}
	conn, socket, err := c.connectAs(ctx, login.Secret)
	if err != nil {
		login.Release()
		return nil, err
	}
	if socket != nil {
		login.CloseOnRevocation(*socket)
	}
	return &sqlConn{contextConn: conn, login: login}, nil
}

// connectAs also returns the socket, if the driver has used the DialFunc.
func (c *sqlConnector) connectAs(ctx context.Context, secret Secret) (contextConn, *net.Conn, error) {
	var lastSocket atomic.Pointer[net.Conn]
	connector, err := c.newConnector(secret, func(ctx context.Context, network, address string) (net.Conn, error) {
		socket, err := new(net.Dialer).DialContext(ctx, network, address)
		if err == nil {
			lastSocket.Store(&socket)
		}
		return socket, err
	})
	if err != nil {
		return nil, nil, err
	}
	conn, err := connector.Connect(ctx)
	if err != nil {
		return nil, nil, err
	}
	inner, ok := conn.(contextConn)
	if !ok {
		return nil, nil, errors.Join(invalidOptions("update the driver", "%T lacks BeginTx or PrepareContext", conn), conn.Close())
	}
	return inner, lastSocket.Load(), nil
}

// evictIdle borrows all idle connections, because database/sql checks a connection only when it is borrowed or returned.
func (c *sqlConnector) evictIdle() {
	if !c.evicting.TryLock() {
		return
	}
	defer c.evicting.Unlock()
	ctx, cancel := context.WithTimeout(context.WithValue(context.Background(), evictionKey{}, true), evictTimeout)
	defer cancel()
	for left := c.db.Stats().Idle; left > 0 && c.db.Stats().Idle > 0; left-- {
		// An error means that there was no current connection to borrow.
		if conn, err := c.db.Conn(ctx); err == nil {
			defer conn.Close()
		}
	}
}

type contextConn interface {
	driver.Conn
	driver.ConnBeginTx
	driver.ConnPrepareContext
}

// sqlConn becomes invalid when its login is retired, and forwards the driver's optional interfaces.
type sqlConn struct {
	contextConn
	login *LoginRef
}

func (c *sqlConn) Unwrap() driver.Conn { return c.contextConn }

func (c *sqlConn) Close() error {
	defer c.login.Release()
	return c.contextConn.Close()
}

func (c *sqlConn) IsValid() bool {
	inner, ok := c.contextConn.(driver.Validator)
	return !c.login.IsRetired() && (!ok || inner.IsValid())
}

func (c *sqlConn) ResetSession(ctx context.Context) error {
	if c.login.IsRetired() {
		return driver.ErrBadConn
	}
	if inner, ok := c.contextConn.(driver.SessionResetter); ok && ctx.Value(evictionKey{}) == nil {
		return inner.ResetSession(ctx)
	}
	return nil
}

func (c *sqlConn) Ping(ctx context.Context) error {
	if inner, ok := c.contextConn.(driver.Pinger); ok {
		return inner.Ping(ctx)
	}
	return nil
}

func (c *sqlConn) CheckNamedValue(value *driver.NamedValue) error {
	if inner, ok := c.contextConn.(driver.NamedValueChecker); ok {
		return inner.CheckNamedValue(value)
	}
	return driver.ErrSkip
}

func (c *sqlConn) ExecContext(ctx context.Context, query string, values []driver.NamedValue) (driver.Result, error) {
	if inner, ok := c.contextConn.(driver.ExecerContext); ok {
		return inner.ExecContext(ctx, query, values)
	}
	return nil, driver.ErrSkip
}

func (c *sqlConn) QueryContext(ctx context.Context, query string, values []driver.NamedValue) (driver.Rows, error) {
	if inner, ok := c.contextConn.(driver.QueryerContext); ok {
		return inner.QueryContext(ctx, query, values)
	}
	return nil, driver.ErrSkip
}
