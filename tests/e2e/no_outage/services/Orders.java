import com.sun.net.httpserver.HttpServer;
import com.zaxxer.hikari.HikariConfig;
import com.zaxxer.hikari.HikariDataSource;
import java.io.IOException;
import java.net.InetSocketAddress;
import java.nio.file.Files;
import java.nio.file.Path;
import java.nio.file.StandardOpenOption;
import java.sql.Connection;
import java.sql.SQLException;
import java.util.Properties;
import java.util.concurrent.Callable;
import java.util.concurrent.Semaphore;
import org.postgresql.ds.PGSimpleDataSource;

/**
 * The order service of orders.py, with JDBC and HikariCP. The agent writes the login to the file in the first argument, and
 * requests {@code /reload}.
 */
public final class Orders {
    /** HikariCP keeps a connection for at least 30 seconds, which would leave the test with few logins. */
    private static final int ORDERS_PER_LOGIN = 10;
    private static final String SERVICE = System.getenv("SERVICE");

    private final Path file;
    private final Semaphore mayLogIn = new Semaphore(1);
    private final HikariDataSource pool;
    private volatile Properties login;
    private int orders;

    private Orders(Path file) throws IOException {
        this.file = file;
        readLogin();
        var database = new PGSimpleDataSource() {
            @Override
            public Connection getConnection() throws SQLException {
                mayLogIn.acquireUninterruptibly();
                try {
                    var current = login;
                    return getConnection(current.getProperty("username"), current.getProperty("password"));
                } catch (SQLException error) {
                    // The pool would hide it by trying again.
                    recordFailure("a login", error);
                    throw error;
                } finally {
                    mayLogIn.release();
                }
            }
        };
        database.setUrl(System.getenv("DATABASE_URL"));
        var config = new HikariConfig();
        config.setDataSource(database);
        config.setMaximumPoolSize(2);
        pool = new HikariDataSource(config);
    }

    public static void main(String[] arguments) throws IOException {
        var service = new Orders(Path.of(arguments[0]));
        var server = HttpServer.create(new InetSocketAddress("127.0.0.1", Integer.parseInt(System.getenv("PORT"))), 0);
        route(server, "/order", service::order);
        route(server, "/health", () -> "");
        route(server, "/reload", service::reload);
        route(server, "/pause", service::pause);
        route(server, "/resume", service::resume);
        server.start();
    }

    private String order() throws SQLException {
        try (var connection = pool.getConnection(); var statement = connection.prepareStatement("SELECT place_order(?)")) {
            if (++orders % ORDERS_PER_LOGIN == 0) {
                pool.getHikariPoolMXBean().softEvictConnections();
            }
            statement.setString(1, SERVICE);
            var rows = statement.executeQuery();
            rows.next();
            return rows.getString(1);
        }
    }

    private String reload() throws IOException {
        readLogin();
        pool.getHikariPoolMXBean().softEvictConnections();
        return "";
    }

    private String pause() {
        mayLogIn.acquireUninterruptibly();
        return "";
    }

    private String resume() {
        pool.getHikariPoolMXBean().softEvictConnections();
        mayLogIn.release();
        return "";
    }

    private void readLogin() throws IOException {
        var read = new Properties();
        try (var input = Files.newInputStream(file)) {
            read.load(input);
        }
        login = read;
    }

    private static void route(HttpServer server, String path, Callable<String> handler) {
        server.createContext(path, exchange -> {
            var response = "failed";
            try {
                response = "ok " + handler.call();
            } catch (Exception error) {
                recordFailure(path, error);
            }
            try (exchange) {
                exchange.sendResponseHeaders(200, response.length());
                exchange.getResponseBody().write(response.getBytes());
            }
        });
    }

    private static void recordFailure(String action, Exception error) {
        var line = SERVICE + ": " + action + " failed: " + error + "\n";
        try {
            Files.writeString(Path.of(System.getenv("FAILURES")), line, StandardOpenOption.APPEND);
        } catch (IOException unwritable) {
            unwritable.printStackTrace();
            System.exit(1);
        }
    }
}
