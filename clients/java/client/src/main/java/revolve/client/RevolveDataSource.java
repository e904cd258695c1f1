package revolve.client;

import static java.nio.charset.StandardCharsets.UTF_8;

import com.zaxxer.hikari.HikariConfig;
import com.zaxxer.hikari.HikariDataSource;
import com.zaxxer.hikari.util.DriverDataSource;
import java.lang.System.Logger.Level;
import java.net.InetAddress;
import java.net.URLEncoder;
import java.net.UnknownHostException;
import java.sql.Connection;
import java.sql.SQLException;
import java.time.Duration;
import java.util.ArrayList;
import java.util.List;
import java.util.Map;
import java.util.Set;
import java.util.UUID;
import java.util.concurrent.ConcurrentHashMap;
import java.util.function.LongPredicate;
import java.util.function.Predicate;
import java.util.regex.Pattern;
import revolve.client.Messages.Event;
import revolve.client.Messages.Login;
import revolve.client.Messages.Snapshot;

/**
 * A HikariCP pool that follows a credential. After a rotation it opens connections with the new login, closes the old
 * ones as they are returned, and acknowledges once none is left. It keeps its login while the cluster is unreachable.
 */
public class RevolveDataSource extends HikariDataSource {
    private static final Pattern LOGIN_IN_URL = Pattern.compile("(?i)[?&;](user(name)?|password)=|//[^/?;]*@");
    private static final Map<String, String> SUBPROTOCOLS = Map.of("postgres", "postgresql", "mysql", "mysql");
    private static final Duration EVICTION_INTERVAL = Duration.ofSeconds(10);
    private static final Set<String> OPEN_INSTANCES = ConcurrentHashMap.newKeySet();

    private final RevolveClient client;
    private final String credential;
    private final String instance;
    private final Feed feed;
    private final Connector connector;
    private final Thread follower;

    // Only the follower's thread uses these fields.
    private final List<Update> pending = new ArrayList<>();
    /** Set at first, because a pool starts with the previous version during a halted rollout. */
    private boolean needsLogin = true;
    /** Matches the versions that are newer than all in the last snapshot, until the credential has been read again. */
    private LongPredicate isUnlisted = version -> false;

    private long startRevision;
    private long evictedAt = System.nanoTime();

    /**
     * Reads the credential and starts following it. The pool connects at its first use.
     *
     * @param instance a name that is unique among the consumer's instances, or null for HOST-RANDOM-CREDENTIAL
     * @param config the pool's settings; without a JDBC URL, the pool connects to the credential's target
     */
    @SuppressWarnings("this-escape") // The class is not final only so that Spring can proxy it.
    public RevolveDataSource(RevolveClient client, String credential, String instance, HikariConfig config) {
        checkConfig(config);
        this.client = client;
        this.credential = RevolveClient.checkName(credential);
        this.instance = claimInstance(instance == null ? defaultInstance(credential) : instance);
        try {
            var options = new FollowOptions(this.instance, null);
            feed = new Feed(client.transport, options, Map.of("revolve-instance-credentials", credential));
            // Registering first keeps a rotation from ending the login between the read and the first poll.
            startRevision = feed.register();
        } catch (RuntimeException error) {
            OPEN_INSTANCES.remove(this.instance);
            throw error;
        }
        try {
            config.copyStateTo(this);
            connector = new Connector(credential);
            setDataSource(connector);
            readFirstLogin();
        } catch (RuntimeException error) {
            leave();
            throw error;
        }
        follower = new Thread(this::follow, "revolve-" + credential);
        follower.setDaemon(true);
        follower.start();
    }

    /** Fails at once while the pool has no valid login. */
    @Override
    public Connection getConnection() throws SQLException {
        connector.requireLogin();
        return super.getConnection();
    }

    /** Closes the pool, and deregisters the instance so that rotations stop waiting for it. */
    @Override
    public void close() {
        if (isClosed()) {
            return;
        }
        follower.interrupt();
        super.close();
        try {
            follower.join(getConnectionTimeout());
        } catch (InterruptedException error) {
            Thread.currentThread().interrupt();
        }
        leave();
    }

    private void readFirstLogin() {
        try {
            startConnector(client.read(credential, Map.of("revolve-starting-instance", instance)));
        } catch (RevolveException error) {
            // A suspended consumer must be able to start, because only its acknowledgement ends the suspension.
            if (!isSuspension(error)) {
                throw error;
            }
        }
    }

    private void startConnector(Login login) {
        if (getJdbcUrl() == null) {
            setJdbcUrl(targetUrl(login.connection()));
        }
        var driver = new DriverDataSource(getJdbcUrl(), getDriverClassName(), getDataSourceProperties(), null, null);
        connector.start(driver, login);
    }

    /** Retries after every error, because an operator can fix even an expired token without a restart. */
    private void follow() {
        var retries = new Retries(client.transport);
        try {
            while (!isClosed()) {
                try {
                    // Polling goes on while connections drain, so that a long query cannot delay a revocation.
                    int waitSeconds = pending.isEmpty() && !needsLogin ? Feed.POLL_SECONDS : 1;
                    poll(waitSeconds).forEach(this::observe);
                    enforcePending();
                    retries.reset();
                } catch (SQLException | RuntimeException error) {
                    retries.pauseAfter(error);
                }
            }
        } catch (InterruptedException closed) {
            Thread.currentThread().interrupt();
        }
    }

    private List<? extends Update> poll(int waitSeconds) throws InterruptedException {
        try {
            return feed.poll(waitSeconds);
        } catch (RevolveException error) {
            if (!error.code().matches("unknown_revision|gap")) {
                throw error;
            }
            // Only the current state matters, and a restored cluster may use the same revisions for other events.
            var snapshot = feed.restart();
            pending.clear();
            startRevision = 0;
            return snapshot;
        }
    }

    private void observe(Update update) {
        if (update instanceof Event event
                && event.credential() != null
                && !event.credential().equals(credential)) {
            return;
        }
        pending.add(update);
        // The first login already reflects these events, such as a hold that has been lifted.
        if (update instanceof Event && update.revision() <= startRevision) {
            return;
        }
        if (update instanceof Snapshot snapshot) {
            var rows = snapshot.versions().stream()
                    .filter(row -> row.credential().equals(credential))
                    .toList();
            var valid = rows.stream()
                    .filter(row -> row.state().matches("active|tainted"))
                    .map(row -> row.version())
                    .toList();
            // A restored cluster may lack the only login that works. It then withholds its own with a transient error.
            isUnlisted = version -> rows.stream().allMatch(row -> row.version() < version);
            connector.revoke(version -> !valid.contains(version) && !isUnlisted.test(version));
            needsLogin = true;
        } else if (update instanceof Event event && event.credential() != null) {
            connector.revoke(version -> event.kind().equals("credential-revoked") && event.version() == version);
            needsLogin = true;
        }
    }

    private void enforcePending() throws SQLException, InterruptedException {
        try {
            if (needsLogin) {
                reloadLogin();
            }
            if (!pending.isEmpty()) {
                connector.verifyLogin();
            }
        } catch (SQLException | RevolveException error) {
            if (isSuspension(error) && !connector.hasStarted()) {
                // No event about this credential is outstanding, or else the cluster would have allowed the read.
                acknowledgeIfDrained(update -> true);
                throw error;
            }
            acknowledgeIfDrained(RevolveDataSource::isRevocation);
            boolean isTransient = error instanceof RevolveException read && read.isTransient();
            if (!isTransient) {
                reportFailure(error);
            }
            throw error;
        }
        acknowledgeIfDrained(update -> true);
    }

    private static boolean isSuspension(Exception error) {
        return error instanceof RevolveException refusal && refusal.code().equals("consumer_suspended");
    }

    /** Whether an update only ends access, so that enforcing it needs no working login. */
    private static boolean isRevocation(Update update) {
        return update instanceof Event event && event.kind().matches("credential-revoked|grant-ended");
    }

    private void reloadLogin() throws SQLException, InterruptedException {
        try {
            var login = client.secret(credential);
            revokeUnlisted();
            if (!connector.hasStarted()) {
                startConnector(login);
            }
            connector.switchTo(login);
        } catch (RevolveException error) {
            boolean hasNoSecret = error.code().equals("no_secret");
            if (hasNoSecret || !error.isTransient()) {
                revokeUnlisted();
            }
            if (!hasNoSecret) {
                throw error;
            }
            // An older version may still be valid. Each revoked one has its own event.
            connector.withdraw(version -> true);
        }
        needsLogin = false;
        evictConnections();
    }

    private void revokeUnlisted() {
        connector.revoke(isUnlisted);
        isUnlisted = version -> false;
    }

    private void reportFailure(Exception error) throws InterruptedException {
        if (!isClosed() && !pending.isEmpty()) {
            feed.reportFailure(pending.get(pending.size() - 1), error);
        }
    }

    private void acknowledgeIfDrained(Predicate<Update> isEnforced) throws SQLException, InterruptedException {
        boolean isDrained = connector.isDrained();
        if (isDrained || connector.hasClosedRevoked()) {
            // A revocation does not wait for the connections of another version.
            Predicate<Update> isDone = isDrained ? isEnforced : RevolveDataSource::isRevocation;
            pending.stream().filter(isDone).forEach(feed::markEnforced);
            pending.removeIf(isDone);
        }
        if (!isDrained && System.nanoTime() - evictedAt > EVICTION_INTERVAL.toNanos()) {
            // An eviction misses a connection that HikariCP is still setting up.
            evictConnections();
        }
        feed.acknowledge("pool-closed");
    }

    private void evictConnections() {
        evictedAt = System.nanoTime();
        var pool = getHikariPoolMXBean();
        if (pool != null) {
            pool.softEvictConnections();
        }
    }

    private void leave() {
        try {
            client.leave(instance);
        } catch (RevolveException error) {
            Transport.LOG.log(Level.WARNING, "failed to deregister `{0}`: {1}", instance, error.getMessage());
        }
        OPEN_INSTANCES.remove(instance);
    }

    static void checkConfig(HikariConfig config) {
        if (config.getDataSource() != null
                || config.getDataSourceClassName() != null
                || config.getDataSourceJNDI() != null) {
            throw RevolveException.invalidOptions("the pool cannot wrap another data source", "set a JDBC URL instead");
        }
        if (config.getJdbcUrl() != null
                && LOGIN_IN_URL.matcher(config.getJdbcUrl()).find()) {
            throw RevolveException.invalidOptions(
                    "the login in the JDBC URL would override the credential", "remove it");
        }
    }

    private static String targetUrl(Map<String, String> target) {
        var subprotocol = SUBPROTOCOLS.get(target.getOrDefault("engine", ""));
        var host = target.get("host");
        if (subprotocol == null || host == null || host.startsWith("/") || !target.containsKey("port")) {
            throw RevolveException.invalidOptions(
                    "the target's JDBC URL is unknown", "set spring.datasource.url or HikariCP's jdbcUrl");
        }
        var address =
                (host.contains(":") && !host.startsWith("[") ? "[" + host + "]" : host) + ":" + target.get("port");
        return "jdbc:" + subprotocol + "://" + address + "/"
                + URLEncoder.encode(target.getOrDefault("dbname", ""), UTF_8);
    }

    /** Two pools with one name would acknowledge for each other, so further ones in this process get a number. */
    static String claimInstance(String base) {
        var name = base;
        for (int number = 2; !OPEN_INSTANCES.add(name); number++) {
            name = base + ":" + number;
        }
        return name;
    }

    private static String defaultInstance(String credential) {
        try {
            var host = InetAddress.getLocalHost().getHostName();
            // Containers can share both a host name and a process id.
            return host + "-" + UUID.randomUUID().toString().substring(0, 8) + "-" + credential;
        } catch (UnknownHostException error) {
            throw RevolveException.invalidOptions("failed to resolve this host's name", "set an instance name");
        }
    }
}
