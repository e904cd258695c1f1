package revolve.client;

import static java.nio.charset.StandardCharsets.UTF_8;
import static org.junit.jupiter.api.Assertions.assertEquals;
import static org.junit.jupiter.api.Assertions.assertThrows;

import com.google.gson.JsonObject;
import com.sun.net.httpserver.HttpExchange;
import com.sun.net.httpserver.HttpServer;
import com.zaxxer.hikari.HikariConfig;
import java.io.IOException;
import java.lang.reflect.Proxy;
import java.net.InetSocketAddress;
import java.sql.Connection;
import java.sql.Driver;
import java.sql.DriverManager;
import java.sql.SQLException;
import java.sql.SQLTransientConnectionException;
import java.util.concurrent.BlockingQueue;
import java.util.concurrent.LinkedBlockingQueue;
import java.util.concurrent.atomic.AtomicInteger;
import java.util.function.UnaryOperator;
import org.junit.jupiter.api.AfterEach;
import org.junit.jupiter.api.BeforeEach;
import org.junit.jupiter.api.Test;
import org.junit.jupiter.api.Timeout;

@Timeout(60)
class RevolveDataSourceTest {
    /** Serves as a secret, a snapshot and a page of the feed. */
    private static final String RESPONSE = """
            {"version": 2, "connection": {}, "revision": 2, "versions": [], "upTo": 2, "events": [
              {"revision": 1, "previousRevision": 0, "kind": "credential-rotated", "credential": "db", "version": 2},
              {"revision": 2, "previousRevision": 1, "kind": "credential-revoked", "credential": "db", "version": 1}]}
            """;

    private final BlockingQueue<String> receipts = new LinkedBlockingQueue<>();
    private final AtomicInteger logins = new AtomicInteger();
    private final Driver driver = fake(Driver.class);
    private final HikariConfig config = new HikariConfig();
    private HttpServer node;

    /** Maps a request's path and query to the response. One with a {@code code} is a refusal. */
    private volatile UnaryOperator<String> responses = request -> RESPONSE;

    @BeforeEach
    void start() throws IOException, SQLException {
        node = HttpServer.create(new InetSocketAddress("127.0.0.1", 0), 0);
        node.createContext("/", this::respond);
        node.start();
        DriverManager.registerDriver(driver);
        config.setJdbcUrl("jdbc:fake");
    }

    @AfterEach
    void stop() throws SQLException {
        DriverManager.deregisterDriver(driver);
        node.stop(0);
    }

    @Test
    void aFailingFirstLoginIsRetriedAndDoesNotBlockARevocation() throws Exception {
        try (var _ = openPool()) {
            assertEquals("enforced [{first:2,last:2}]", receipts.take());
            assertEquals("failed [{first:1,last:1}]", receipts.take());
            assertEquals("enforced [{first:1,last:1}]", receipts.take());
        }
    }

    @Test
    void aPoolThatIsAheadOfTheClusterContinuesFromASnapshot() throws Exception {
        var restored = """
                {"version": 2, "connection": {}, "revision": 1, "upTo": 1, "events": [],
                 "versions": [{"credential": "db", "version": 2, "state": "active"}]}
                """;
        var revoked = """
                {"upTo": 2, "events": [
                  {"revision": 2, "previousRevision": 1, "kind": "credential-revoked", "credential": "db",
                   "version": 2}]}
                """;
        logins.set(1);
        try (var pool = openPool()) {
            assertEquals("enforced [{first:1,last:2}]", receipts.take());
            responses = request -> request.contains("after=2") ? refusal("unknown_revision") : restored;
            assertEquals("enforced [{first:1,last:1}]", receipts.take());

            // This event has a revision that the pool had already passed when it started.
            responses = request -> request.endsWith("/secret") ? refusal("permission_denied") : revoked;
            assertEquals("enforced [{first:2,last:2}]", receipts.take());
            assertThrows(SQLTransientConnectionException.class, pool::getConnection);
        }
    }

    @Test
    void aSuspendedConsumerStartsWithoutALoginAndAcknowledges() throws Exception {
        var login = """
                {"version": 2, "connection": {"engine": "postgres", "host": "127.0.0.1", "port": "1", "dbname": "db"}}
                """;
        config.setJdbcUrl(null);
        responses = request -> request.endsWith("/secret") ? refusal("consumer_suspended") : RESPONSE;
        try (var pool = openPool()) {
            assertEquals("enforced [{first:1,last:2}]", receipts.take());
            assertThrows(SQLTransientConnectionException.class, pool::getConnection);

            responses = request -> request.endsWith("/secret") ? login : RESPONSE;
            assertEquals(2, awaitLogin((Connector) pool.getDataSource()).version());
            assertEquals("jdbc:postgresql://127.0.0.1:1/db", pool.getJdbcUrl());
        }
    }

    private RevolveDataSource openPool() {
        var address = "http://127.0.0.1:" + node.getAddress().getPort();
        var client = new RevolveClient(new ClientOptions().token("test").addr(address));
        return new RevolveDataSource(client, "db", "restarted", config);
    }

    private static Messages.Login awaitLogin(Connector connector) throws InterruptedException {
        while (true) {
            try {
                return connector.requireLogin();
            } catch (SQLException _) {
                Thread.sleep(10);
            }
        }
    }

    private static String refusal(String code) {
        return "{\"code\": \"" + code + "\", \"detail\": \"refused\"}";
    }

    private void respond(HttpExchange exchange) throws IOException {
        try (exchange) {
            var response = responses.apply(exchange.getRequestURI().toString());
            var body = new String(exchange.getRequestBody().readAllBytes(), UTF_8);
            if (exchange.getRequestURI().getPath().endsWith("/acknowledgements")) {
                var receipt = Json.GSON.fromJson(body, JsonObject.class);
                receipts.add((receipt.get("stage") + " " + receipt.get("ranges")).replace("\"", ""));
            }
            exchange.sendResponseHeaders(response.contains("\"code\"") ? 409 : 200, 0);
            exchange.getResponseBody().write(response.getBytes(UTF_8));
        }
    }

    /** Creates a driver that refuses the first login, or one of its connections. */
    private <T> T fake(Class<T> type) {
        var loader = getClass().getClassLoader();
        return type.cast(Proxy.newProxyInstance(loader, new Class<?>[] {type}, (proxy, method, arguments) -> {
            if (method.getName().equals("connect") && logins.incrementAndGet() == 1) {
                throw new SQLException("refused");
            }
            return switch (method.getName()) {
                case "acceptsURL" -> true;
                case "connect" -> fake(Connection.class);
                default -> null;
            };
        }));
    }
}
