package revolve.client;

import static org.junit.jupiter.api.Assertions.assertEquals;
import static org.junit.jupiter.api.Assertions.assertFalse;
import static org.junit.jupiter.api.Assertions.assertThrows;

import com.zaxxer.hikari.HikariConfig;
import java.io.IOException;
import java.net.InetAddress;
import java.net.ServerSocket;
import java.nio.charset.StandardCharsets;
import java.nio.file.Files;
import java.nio.file.Path;
import java.nio.file.attribute.PosixFilePermissions;
import java.time.Duration;
import java.util.ArrayList;
import java.util.List;
import java.util.Map;
import java.util.Objects;
import org.junit.jupiter.api.Test;
import org.junit.jupiter.api.Timeout;
import org.junit.jupiter.api.function.Executable;
import org.junit.jupiter.api.io.TempDir;

/** Covers what the shared scenarios do not: invalid input, and a node with mutual TLS. */
@Timeout(120)
class RevolveClientTest {
    @TempDir
    Path directory;

    @Test
    void refusesUnsafeOptionsWithoutQuotingASecret() throws IOException {
        for (var addr : List.of(
                "",
                "localhost:1",
                "https://a:hunter2@localhost",
                "https://localhost/?hunter2",
                "https://localhost/v1")) {
            assertCode("invalid_options", () -> new RevolveClient(options().addr(addr)));
        }
        assertCode("plaintext", () -> Transport.parseAddress("http://127.0.0.1.invalid"));
        assertCode("invalid_options", () -> new RevolveClient(options().token("hunter2\nx")));
        var file = Files.writeString(directory.resolve("token"), "hunter2");
        Files.setPosixFilePermissions(file, PosixFilePermissions.fromString("rw-r--r--"));
        assertCode("invalid_options", () -> new RevolveClient(options().tokenFile(file)));
        assertCode("invalid_options", () -> new RevolveClient(options().cacert(file)));
        assertCode("invalid_options", () -> new FollowOptions("two words", null));
        assertCode("invalid_name", () -> RevolveClient.checkName(".."));
        for (var secret : List.of("", "whsec_hunter2!", "whpk_hunter2")) {
            assertCode("invalid_options", () -> new Webhooks(secret));
        }
    }

    @Test
    void retryAfterIsSecondsOrADateAndAtMostAMinute() {
        Map.of("2", 2, "86400", 60, "-1", 0, "soon", 0, "Fri, 01 Jan 2100 00:00:00 GMT", 60)
                .forEach((header, seconds) ->
                        assertEquals(Duration.ofSeconds(seconds), Transport.parseRetryAfter(header)));
    }

    @Test
    void aPoolRefusesALoginInItsUrl() {
        var config = new HikariConfig();
        config.setJdbcUrl("jdbc:postgresql://localhost/orders?user=app&password=hunter2");
        assertCode("invalid_options", () -> RevolveDataSource.checkConfig(config));
    }

    @Test
    void openPoolsDoNotShareAnInstanceName() {
        assertEquals("pod", RevolveDataSource.claimInstance("pod"));
        assertEquals("pod:2", RevolveDataSource.claimInstance("pod"));
    }

    @Test
    void aDamagedPositionIsAnError() throws IOException {
        try (var node = listen()) {
            var client = new RevolveClient(options().addr("http://127.0.0.1:" + node.getLocalPort()));
            for (var text : List.of("", "{}", "[", "{\"revision\": 1, \"unacknowledged\": [1]}")) {
                var place = Files.writeString(directory.resolve("place"), text);
                assertCode("invalid_place", () -> client.follow(new FollowOptions(null, place), update -> {}));
            }
        }
    }

    @Test
    void aSilentNodeTimesOut() throws IOException {
        try (var node = listen()) {
            var client = new RevolveClient(
                    options().addr("http://127.0.0.1:" + node.getLocalPort()).timeout(Duration.ofMillis(100)));
            assertCode("unreachable", () -> client.secret("db"));
            assertCode("outcome_unknown", () -> client.lease("pg", "reader", "task", null));
        }
    }

    @Test
    void mutualTlsNeedsTheRightCertificatesAndReloadsThem() throws Exception {
        String address;
        String peerAddress;
        try (var client = listen();
                var peer = listen()) {
            address = "127.0.0.1:" + client.getLocalPort();
            peerAddress = "127.0.0.1:" + peer.getLocalPort();
        }
        assertEquals(
                0,
                revolve("cluster init --dir node --listen-client " + address + " --listen-peer " + peerAddress)
                        .waitFor());
        var node = revolve("server --config node/node-1.toml --until-stdin-closes");
        try {
            var files = directory.resolve("node");
            var ca = Files.copy(files.resolve("ca.pem"), directory.resolve("ca.pem"));
            var options = options()
                    .addr("https://" + address)
                    .tokenFile(files.resolve("admin.token"))
                    .cacert(ca);
            var anonymous = new RevolveClient(options);
            var client = new RevolveClient(
                    options.clientCert(files.resolve("admin.pem")).clientKey(files.resolve("admin.key")));
            while (node.isAlive()
                    && assertThrows(RevolveException.class, () -> client.secret("db"))
                            .isRetryable()) {
                Thread.sleep(50);
            }
            assertCode("unknown_credential", () -> client.secret("db"));
            var windowsToken = "\uFEFF" + Files.readString(files.resolve("admin.token")) + "\r\n";
            for (var charset : List.of(StandardCharsets.UTF_8, StandardCharsets.UTF_16LE)) {
                Files.writeString(files.resolve("admin.token"), windowsToken, charset);
                assertCode("unknown_credential", () -> client.secret("db"));
            }
            assertCode("tls", () -> anonymous.secret("db"));
            assertCode("tls", () -> new RevolveClient(options.cacert(null)).secret("db"));
            Files.writeString(ca, Files.readString(files.resolve("admin.pem")));
            assertCode("tls", () -> client.secret("db"));
        } finally {
            node.destroyForcibly().waitFor();
        }
    }

    private Process revolve(String arguments) throws IOException {
        var command = new ArrayList<>(List.of(arguments.split(" ")));
        command.add(0, Objects.requireNonNull(System.getenv("REVOLVE_BIN"), "run clients/java/check.sh REVOLVE_BIN"));
        return new ProcessBuilder(command)
                .directory(directory.toFile())
                .redirectErrorStream(true)
                .redirectOutput(Path.of("target/node.log").toFile())
                .start();
    }

    private static ServerSocket listen() throws IOException {
        return new ServerSocket(0, 10, InetAddress.getLoopbackAddress());
    }

    private static ClientOptions options() {
        return new ClientOptions().token("hunter2").cacert(null).clientCert(null);
    }

    private static void assertCode(String code, Executable call) {
        var error = assertThrows(RevolveException.class, call);
        assertEquals(code, error.code(), error.getMessage());
        assertFalse(error.toString().contains("hunter2"));
    }
}
