package revolve.client;

import java.io.IOException;
import java.lang.System.Logger.Level;
import java.net.ConnectException;
import java.net.URI;
import java.net.URISyntaxException;
import java.net.http.HttpConnectTimeoutException;
import java.net.http.HttpRequest;
import java.net.http.HttpRequest.BodyPublishers;
import java.net.http.HttpResponse;
import java.net.http.HttpResponse.BodyHandlers;
import java.nio.charset.StandardCharsets;
import java.nio.file.Files;
import java.nio.file.NoSuchFileException;
import java.nio.file.Path;
import java.nio.file.attribute.PosixFilePermissions;
import java.time.Duration;
import java.time.Instant;
import java.time.ZonedDateTime;
import java.time.format.DateTimeFormatter;
import java.time.format.DateTimeParseException;
import java.util.ArrayList;
import java.util.Collections;
import java.util.Comparator;
import java.util.List;
import java.util.Map;
import java.util.Objects;
import java.util.Set;
import java.util.concurrent.ExecutionException;
import java.util.concurrent.TimeUnit;
import java.util.concurrent.TimeoutException;
import java.util.concurrent.atomic.AtomicInteger;
import java.util.stream.Stream;
import javax.net.ssl.SSLHandshakeException;
import revolve.client.Messages.Problem;

/** Sends requests, and fails over between the nodes. Every request of this client is safe to repeat. */
final class Transport {
    /** A POST if it has a body, and otherwise a GET. The node may hold it for {@code waitSeconds}. */
    record Request(String path, Map<String, String> headers, Object body, int waitSeconds) {
        Request(String path, Map<String, String> headers, Object body) {
            this(path, headers, body, 0);
        }
    }

    static final System.Logger LOG = System.getLogger("revolve.client");
    private static final long MAX_RETRY_AFTER_SECONDS = 60;

    final List<URI> nodes;
    final CertificateRenewal certificate;
    private final String token;
    private final Path tokenFile;
    private volatile String lastToken = "";
    private final Duration timeout;
    private final HttpClients clients;
    private final AtomicInteger preferred = new AtomicInteger();

    Transport(ClientOptions options) {
        nodes = Stream.of(options.addr.split(",", -1))
                .map(Transport::parseAddress)
                .toList();
        if (nodes.stream().anyMatch(node -> node.getPath().length() > 1)) {
            throw invalidAddress();
        }
        token = options.token;
        tokenFile = options.tokenFile;
        timeout = options.timeout;
        clients = new HttpClients(options);
        certificate = new CertificateRenewal(clients);
        // Unusable files are reported at startup.
        clients.current();
        currentToken();
    }

    /** Repeats the request while the cluster asks for that, but not beyond the timeout. */
    <T> T call(Request request, Class<T> type) {
        long deadline = System.nanoTime() + timeout.toNanos();
        var backoff = new Backoff();
        RevolveException lost = null;
        try {
            while (true) {
                var failures = new ArrayList<RevolveException>();
                try {
                    return tryEachNode(request, type, failures);
                } catch (RevolveException error) {
                    if (!allowsFailover(error)) {
                        throw error;
                    }
                    lost = failures.stream()
                            .filter(it -> it.code().equals("outcome_unknown"))
                            .findAny()
                            .orElse(lost);
                    long delayMs = backoff.nextMs(error);
                    if (error.status() == 0 || delayMs > TimeUnit.NANOSECONDS.toMillis(deadline - System.nanoTime())) {
                        throw lost == null ? error : lost;
                    }
                    Thread.sleep(delayMs);
                }
            }
        } catch (InterruptedException error) {
            Thread.currentThread().interrupt();
            throw new RevolveException("interrupted", "the thread was interrupted during a call", null);
        }
    }

    <T> T tryEachNode(Request request, Class<T> type) throws InterruptedException {
        return tryEachNode(request, type, new ArrayList<>());
    }

    private <T> T tryEachNode(Request request, Class<T> type, List<RevolveException> failures)
            throws InterruptedException {
        int first = preferred.get();
        for (int offset = 0; offset < nodes.size(); offset++) {
            int index = (first + offset) % nodes.size();
            try {
                return send(nodes.get(index), request, type);
            } catch (RevolveException error) {
                // A rate limit is about this client, so another node is no way around it.
                if (!allowsFailover(error) || error.status() == 429) {
                    throw error;
                }
                LOG.log(Level.DEBUG, error.getMessage());
                failures.add(error);
                preferred.compareAndSet(index, (index + 1) % nodes.size());
            }
        }
        // A response says more than a failed connection, and a TLS error stands only if no node is merely away.
        throw Collections.max(
                failures,
                Comparator.comparing(RevolveException::retryAfter)
                        .thenComparing(RevolveException::status)
                        .thenComparing(RevolveException::isRetryable));
    }

    void preferNextNode() {
        preferred.updateAndGet(index -> (index + 1) % nodes.size());
    }

    static URI parseAddress(String text) {
        URI address;
        try {
            address = new URI(text.strip());
        } catch (URISyntaxException error) {
            throw invalidAddress();
        }
        if (address.getHost() == null
                || address.getPort() > 65_535
                || !address.toString().matches("https?://[^@?#]+")) {
            throw invalidAddress();
        }
        if (address.getScheme().equals("http") && !address.getHost().matches("localhost|127(\\.\\d+){3}|\\[::1]")) {
            throw new RevolveException("plaintext", "`" + address + "` is not encrypted", "use https:// instead");
        }
        return address;
    }

    static Duration parseRetryAfter(String header) {
        try {
            long seconds = header.matches("\\d{1,18}")
                    ? Long.parseLong(header)
                    : ZonedDateTime.parse(header, DateTimeFormatter.RFC_1123_DATE_TIME)
                                    .toEpochSecond()
                            - Instant.now().getEpochSecond();
            return Duration.ofSeconds(Math.max(0, Math.min(seconds, MAX_RETRY_AFTER_SECONDS)));
        } catch (DateTimeParseException error) {
            return Duration.ZERO;
        }
    }

    private static boolean allowsFailover(RevolveException error) {
        return error.isRetryable() || Set.of("outcome_unknown", "tls").contains(error.code());
    }

    private <T> T send(URI node, Request request, Class<T> type) throws InterruptedException {
        var message = HttpRequest.newBuilder(node.resolve(request.path()));
        request.headers().forEach(message::header);
        var bearer = currentToken();
        if (bearer != null) {
            message.header("authorization", "Bearer " + bearer);
        }
        if (request.body() != null) {
            message.header("content-type", "application/json");
            message.POST(BodyPublishers.ofString(Json.GSON.toJson(request.body())));
        }
        // By default, a node that hangs costs a poll no more time than any other request.
        long timeoutMs = Math.max(timeout.toMillis(), request.waitSeconds() * 1000L + timeout.toMillis() / 2);
        // HttpRequest's own timeout does not cover the response's body.
        var pending = clients.current().sendAsync(message.build(), BodyHandlers.ofString());
        HttpResponse<String> response;
        try {
            response = pending.get(timeoutMs, TimeUnit.MILLISECONDS);
        } catch (ExecutionException | TimeoutException error) {
            throw connectionError(node, request, Objects.requireNonNullElse(error.getCause(), error));
        } finally {
            pending.cancel(true);
        }
        // A long poll can outlast its token, which is revoked once it has been replaced.
        if (response.statusCode() == 401 && !Objects.equals(bearer, currentToken())) {
            return send(node, request, type);
        }
        if (response.statusCode() / 100 != 2) {
            throw parseProblem(node, response);
        }
        var result = Json.parseOrNull(response.statusCode() == 204 ? "{}" : response.body(), type);
        if (result == null) {
            throw new RevolveException(
                    "unexpected_answer", "`" + node + "` is not a Revolve node", "check REVOLVE_ADDR");
        }
        return result;
    }

    private static RevolveException connectionError(URI node, Request request, Throwable error) {
        for (var cause = error; cause != null; cause = cause.getCause()) {
            // A node that stops during the handshake has not refused a certificate.
            if (cause instanceof SSLHandshakeException && !cause.toString().contains("Remote host")) {
                return new RevolveException(
                        "tls", "`" + node + "`: " + cause.getMessage(), "check REVOLVE_CACERT and REVOLVE_CLIENT_CERT");
            }
        }
        var message = "no response from `" + node + "`: " + error;
        return request.body() == null
                        || error instanceof ConnectException
                        || error instanceof HttpConnectTimeoutException
                ? new RevolveException("unreachable", message, "check REVOLVE_ADDR")
                : new RevolveException("outcome_unknown", message, "check whether the request took effect");
    }

    private static RevolveException parseProblem(URI node, HttpResponse<String> response) {
        int status = response.statusCode();
        var delay = parseRetryAfter(response.headers().firstValue("retry-after").orElse("0"));
        var problem = Json.parseOrNull(response.body(), Problem.class);
        boolean retryable = status == 429 || status == 503;
        if (problem == null || problem.code() == null) {
            var code = status == 502 || status == 504 ? "outcome_unknown" : "http_" + status;
            var message = "`" + node + "` responded with status " + status;
            return new RevolveException(code, message, "check REVOLVE_ADDR", status, null, retryable, delay);
        }
        retryable = Objects.requireNonNullElse(problem.retryable(), retryable);
        return new RevolveException(
                problem.code(), problem.detail(), problem.remedy(), status, problem.requestId(), retryable, delay);
    }

    private String currentToken() {
        if (token == null && tokenFile == null) {
            return null;
        }
        var text = (token == null ? readTokenFile() : token).strip();
        // HttpRequest would quote an invalid header in its exception.
        if (!text.matches("[ -~]+")) {
            throw RevolveException.invalidOptions("the token is empty or has invalid characters", "copy it again");
        }
        return text;
    }

    /** The file may be missing or empty while its token is being replaced. The last token is used meanwhile. */
    private String readTokenFile() {
        try {
            if (tokenFile.getFileSystem().supportedFileAttributeViews().contains("posix")
                    && !PosixFilePermissions.toString(Files.getPosixFilePermissions(tokenFile))
                            .endsWith("---")) {
                throw RevolveException.invalidOptions("every user can access the token file", "chmod 600 " + tokenFile);
            }
            // Windows editors write a byte order mark, and PowerShell writes UTF-16LE.
            var bytes = Files.readAllBytes(tokenFile);
            boolean isUtf16 = bytes.length >= 2 && bytes[0] == (byte) 0xff && bytes[1] == (byte) 0xfe;
            var text = new String(bytes, isUtf16 ? StandardCharsets.UTF_16LE : StandardCharsets.UTF_8);
            text = text.replaceFirst("^\\uFEFF", "");
            if (!text.isBlank()) {
                lastToken = text;
            }
        } catch (IOException error) {
            if (lastToken.isEmpty() || !(error instanceof NoSuchFileException)) {
                throw RevolveException.invalidOptions("failed to read the token: " + error, "check REVOLVE_TOKEN_FILE");
            }
        }
        return lastToken;
    }

    /** The address may hold a password, so the message does not quote it. */
    private static RevolveException invalidAddress() {
        return RevolveException.invalidOptions("an address is malformed", "use the form `https://node-1:7800`");
    }
}
