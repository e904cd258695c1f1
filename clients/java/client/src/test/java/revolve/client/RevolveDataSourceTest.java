package revolve.client;

import static java.nio.charset.StandardCharsets.UTF_8;
import static org.junit.jupiter.api.Assertions.assertEquals;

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
import java.util.concurrent.BlockingQueue;
import java.util.concurrent.LinkedBlockingQueue;
import java.util.concurrent.atomic.AtomicInteger;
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

    @Test
    void aFailingFirstLoginIsRetriedAndDoesNotBlockARevocation() throws Exception {
        var node = HttpServer.create(new InetSocketAddress("127.0.0.1", 0), 0);
        node.createContext("/", this::respond);
        node.start();
        var driver = fake(Driver.class);
        DriverManager.registerDriver(driver);
        var config = new HikariConfig();
        config.setJdbcUrl("jdbc:fake");
        var address = "http://127.0.0.1:" + node.getAddress().getPort();
        var client = new RevolveClient(new ClientOptions().token("test").addr(address));
        var pool = new RevolveDataSource(client, "db", "restarted", config);
        try (pool) {
            assertEquals("enforced [{first:2,last:2}]", receipts.take());
            assertEquals("failed [{first:1,last:1}]", receipts.take());
            assertEquals("enforced [{first:1,last:1}]", receipts.take());
        } finally {
            DriverManager.deregisterDriver(driver);
            node.stop(0);
        }
    }

    private void respond(HttpExchange exchange) throws IOException {
        try (exchange) {
            var body = new String(exchange.getRequestBody().readAllBytes(), UTF_8);
            if (exchange.getRequestURI().getPath().endsWith("/acknowledgements")) {
                var receipt = Json.GSON.fromJson(body, JsonObject.class);
                receipts.add((receipt.get("stage") + " " + receipt.get("ranges")).replace("\"", ""));
            }
            exchange.sendResponseHeaders(200, 0);
            exchange.getResponseBody().write(RESPONSE.getBytes(UTF_8));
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
