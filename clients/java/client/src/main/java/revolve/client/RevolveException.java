package revolve.client;

import java.time.Duration;

/** A failed call. It never contains a secret. */
public final class RevolveException extends RuntimeException {
    private static final long serialVersionUID = 1;

    private final String code;
    private final int status;
    private final String requestId;
    private final boolean retryable;
    private final Duration retryAfter;

    RevolveException(String code, String message, String remedy) {
        this(code, message, remedy, 0, null, code.equals("unreachable"), Duration.ZERO);
    }

    RevolveException(
            String code,
            String message,
            String remedy,
            int status,
            String requestId,
            boolean retryable,
            Duration retryAfter) {
        super(message + " [" + code + "]" + (remedy == null ? "" : "; next: " + remedy));
        this.code = code;
        this.status = status;
        this.requestId = requestId;
        this.retryable = retryable;
        this.retryAfter = retryAfter;
    }

    /** Returns a stable code for programs, such as {@code unknown_credential}. */
    public String code() {
        return code;
    }

    /** Returns the HTTP status, or 0 if the error arose in the client. */
    public int status() {
        return status;
    }

    /** Returns the id of the request in the node's log, or null. */
    public String requestId() {
        return requestId;
    }

    /** Returns whether the call had no effect and may succeed later. */
    public boolean isRetryable() {
        return retryable;
    }

    /** Returns how long the server asked the client to wait. */
    public Duration retryAfter() {
        return retryAfter;
    }

    /** Returns whether the same request may succeed later. */
    boolean isTransient() {
        // Only the cluster can refuse permanently. A proxy may respond with any status while it is being reconfigured.
        boolean isFromProxy = code.equals("unexpected_answer") || code.equals("http_" + status);
        return retryable || status == 0 || status >= 500 || isFromProxy;
    }

    static RevolveException invalidOptions(String message, String remedy) {
        return new RevolveException("invalid_options", message, remedy);
    }
}
