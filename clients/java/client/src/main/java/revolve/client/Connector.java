package revolve.client;

import java.io.PrintWriter;
import java.lang.System.Logger.Level;
import java.sql.Connection;
import java.sql.SQLException;
import java.sql.SQLFeatureNotSupportedException;
import java.sql.SQLTransientConnectionException;
import java.util.List;
import java.util.Map;
import java.util.Set;
import java.util.concurrent.ConcurrentHashMap;
import java.util.concurrent.CopyOnWriteArrayList;
import java.util.function.LongPredicate;
import javax.sql.DataSource;
import revolve.client.Messages.Login;

/** Opens a pool's physical connections with the current login, and tracks the version that each one uses. */
final class Connector implements DataSource {
    private final String credential;
    private final Map<Connection, Long> versions = new ConcurrentHashMap<>();
    /** The connections of revoked versions that are not closed yet. */
    private final Set<Connection> revoked = ConcurrentHashMap.newKeySet();
    /** The versions of the connections that are being opened. */
    private final List<Long> opening = new CopyOnWriteArrayList<>();
    /** Null until the first login has been read, because that can name the database. */
    private volatile DataSource driver;
    /** Null while the credential has no valid version. */
    private volatile Login current;
    /** False until a login has worked. Only the first one becomes current without being tried. */
    private volatile boolean hasLoggedIn;

    Connector(String credential) {
        this.credential = credential;
    }

    void start(DataSource driver, Login login) {
        this.driver = driver;
        current = login;
    }

    boolean hasStarted() {
        return driver != null;
    }

    Login requireLogin() throws SQLException {
        var login = current;
        if (login == null) {
            var message = hasStarted()
                    ? "`%s` is revoked or on hold [no_secret]; next: revolve credential get %1$s"
                    : "`%s` has not been read yet [consumer_suspended]; next: revolve consumer list";
            throw new SQLTransientConnectionException(message.formatted(credential), "08004");
        }
        return login;
    }

    /** Tries the current login, unless it has already worked. */
    void verifyLogin() throws SQLException {
        var login = current;
        if (login != null && !hasLoggedIn) {
            logIn(login).close();
        }
    }

    /** Keeps the old login unless the new one works from this host. */
    void switchTo(Login login) throws SQLException {
        if (!isCurrent(login.version())) {
            logIn(login).close();
            synchronized (this) {
                current = login;
            }
            Transport.LOG.log(Level.INFO, "`{0}` switched to version {1}", credential, login.version());
        }
    }

    /** Opens no more connections with these versions. */
    synchronized void withdraw(LongPredicate isWithdrawn) {
        if (current != null && isWithdrawn.test(current.version())) {
            current = null;
            Transport.LOG.log(Level.WARNING, "`{0}` is revoked or on hold; closing its connections", credential);
        }
    }

    /** Stops using these versions, and aborts their connections even during a query. */
    void revoke(LongPredicate isRevoked) {
        withdraw(isRevoked);
        versions.forEach((connection, version) -> {
            try {
                if (isRevoked.test(version)) {
                    revoked.add(connection);
                    cancelQuery(connection);
                    connection.abort(Runnable::run);
                }
            } catch (SQLException error) {
                Transport.LOG.log(Level.WARNING, "failed to abort a connection; waiting for it to close", error);
            }
        });
    }

    /** PostgreSQL does not notice a closed socket during a query, which could still commit. */
    private static void cancelQuery(Connection connection) throws SQLException {
        if (connection.isClosed() || !connection.getClass().getName().startsWith("org.postgresql.")) {
            return;
        }
        try {
            // JDBC can cancel only a statement, and the driver is not a dependency.
            connection.getClass().getMethod("cancelQuery").invoke(connection);
        } catch (ReflectiveOperationException error) {
            Transport.LOG.log(Level.WARNING, "failed to cancel the query of a revoked login", error);
        }
    }

    boolean hasClosedRevoked() throws SQLException {
        forgetClosed();
        return opening.stream().allMatch(this::isCurrent) && revoked.isEmpty();
    }

    boolean isDrained() throws SQLException {
        forgetClosed();
        // A connection enters `versions` before it leaves `opening`, so this order cannot miss it.
        return opening.stream().allMatch(this::isCurrent)
                && versions.values().stream().allMatch(this::isCurrent);
    }

    @Override
    public Connection getConnection() throws SQLException {
        forgetClosed();
        while (true) {
            Login login;
            synchronized (this) {
                login = requireLogin();
                opening.add(login.version());
            }
            try {
                var connection = logIn(login);
                versions.put(connection, login.version());
                if (isCurrent(login.version())) {
                    return connection;
                }
                connection.close();
            } finally {
                opening.remove(login.version());
            }
        }
    }

    /** Ignores a login that is left in the pool's settings. */
    @Override
    public Connection getConnection(String username, String password) throws SQLException {
        return getConnection();
    }

    @Override
    public PrintWriter getLogWriter() throws SQLException {
        return driver.getLogWriter();
    }

    @Override
    public void setLogWriter(PrintWriter writer) throws SQLException {
        driver.setLogWriter(writer);
    }

    @Override
    public int getLoginTimeout() throws SQLException {
        return driver.getLoginTimeout();
    }

    @Override
    public void setLoginTimeout(int seconds) throws SQLException {
        driver.setLoginTimeout(seconds);
    }

    @Override
    public java.util.logging.Logger getParentLogger() throws SQLFeatureNotSupportedException {
        return driver.getParentLogger();
    }

    @Override
    public <T> T unwrap(Class<T> type) throws SQLException {
        return driver.unwrap(type);
    }

    @Override
    public boolean isWrapperFor(Class<?> type) throws SQLException {
        return driver.isWrapperFor(type);
    }

    private Connection logIn(Login login) throws SQLException {
        var connection = driver.getConnection(login.username(), login.password());
        hasLoggedIn = true;
        return connection;
    }

    private boolean isCurrent(long version) {
        var login = current;
        return login != null && login.version() == version;
    }

    private void forgetClosed() throws SQLException {
        for (var connection : versions.keySet()) {
            if (connection.isClosed()) {
                versions.remove(connection);
            }
        }
        revoked.retainAll(versions.keySet());
    }
}
