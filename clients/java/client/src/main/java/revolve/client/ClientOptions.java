package revolve.client;

import java.nio.file.Path;
import java.time.Duration;
import java.util.Objects;

/** Where the cluster is and how to authenticate. The defaults come from the command line's environment variables. */
public final class ClientOptions {
    String addr = Objects.requireNonNullElse(variable("REVOLVE_ADDR"), "http://127.0.0.1:7800");
    String token = variable("REVOLVE_TOKEN");
    Path tokenFile = pathVariable("REVOLVE_TOKEN_FILE");
    Path cacert = pathVariable("REVOLVE_CACERT");
    Path clientCert = pathVariable("REVOLVE_CLIENT_CERT");
    Path clientKey = pathVariable("REVOLVE_CLIENT_KEY");
    Duration timeout = Duration.ofSeconds(10);

    /** Sets the nodes, separated by commas ({@code REVOLVE_ADDR}). */
    public ClientOptions addr(String addresses) {
        addr = addresses;
        return this;
    }

    /** Sets the API token ({@code REVOLVE_TOKEN}). */
    public ClientOptions token(String value) {
        token = value;
        tokenFile = null;
        return this;
    }

    /** Sets the file with the token, which is read for each request ({@code REVOLVE_TOKEN_FILE}). */
    public ClientOptions tokenFile(Path file) {
        tokenFile = file;
        token = null;
        return this;
    }

    /** Sets the cluster's CA certificate ({@code REVOLVE_CACERT}). The default is the JVM's trust store. */
    public ClientOptions cacert(Path file) {
        cacert = file;
        return this;
    }

    /** Sets the client certificate ({@code REVOLVE_CLIENT_CERT}). */
    public ClientOptions clientCert(Path file) {
        clientCert = file;
        return this;
    }

    /** Sets its PKCS#8 key ({@code REVOLVE_CLIENT_KEY}). The default is the certificate's file. */
    public ClientOptions clientKey(Path file) {
        clientKey = file;
        return this;
    }

    /** Limits the wait for a response, and for a cluster that is electing a leader. The default is 10 seconds. */
    public ClientOptions timeout(Duration limit) {
        timeout = limit;
        return this;
    }

    private static String variable(String name) {
        var value = System.getenv(name);
        return value == null || value.isEmpty() ? null : value;
    }

    private static Path pathVariable(String name) {
        return variable(name) == null ? null : Path.of(variable(name));
    }
}
