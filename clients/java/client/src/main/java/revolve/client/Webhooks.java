package revolve.client;

import static java.nio.charset.StandardCharsets.UTF_8;

import com.google.gson.JsonObject;
import java.lang.System.Logger.Level;
import java.net.URI;
import java.nio.ByteBuffer;
import java.security.GeneralSecurityException;
import java.security.KeyFactory;
import java.security.MessageDigest;
import java.security.PublicKey;
import java.security.Signature;
import java.security.spec.X509EncodedKeySpec;
import java.time.Duration;
import java.time.Instant;
import java.util.ArrayList;
import java.util.Base64;
import java.util.List;
import java.util.Map;
import java.util.TreeMap;
import java.util.function.Predicate;
import java.util.stream.Stream;
import javax.crypto.Mac;
import javax.crypto.spec.SecretKeySpec;
import revolve.client.Messages.Event;
import revolve.client.Messages.KeySet;
import revolve.client.Messages.Snapshot;
import revolve.client.Transport.Request;

/** Verifies the cluster's webhooks, which follow Standard Webhooks 1.0. Threads may share it. */
public final class Webhooks {
    private record Delivery(String type, JsonObject data) {}

    private static final long TOLERANCE_SECONDS = 300;
    private static final int MAX_SIGNATURES = 16;

    private final List<byte[]> sharedSecrets = new ArrayList<>();
    private final List<PublicKey> publicKeys = new ArrayList<>();
    private final List<PublishedKeys> published = new ArrayList<>();

    /** Takes shared secrets ({@code whsec_…}), public keys ({@code whpk_…}), or the URL of a consumer's public keys. */
    public Webhooks(String... secrets) {
        for (var secret : secrets) {
            var text = secret == null ? "" : secret.strip();
            if (text.contains("://")) {
                published.add(new PublishedKeys(Transport.parseAddress(text)));
            } else if (text.startsWith("whpk_")) {
                publicKeys.add(parsePublicKey(text));
            } else {
                sharedSecrets.add(decode(text.replaceFirst("^whsec_", "")));
            }
        }
        if (secrets.length == 0 || sharedSecrets.stream().anyMatch(secret -> secret.length == 0)) {
            throw RevolveException.invalidOptions("a webhook secret is missing or is not base64", "copy it again");
        }
    }

    /** Returns the delivered update, or throws with the code {@code webhook_refused}. Pass the body unparsed. */
    public Update verify(Map<String, String> headers, byte[] body) {
        var found = new TreeMap<String, String>(String.CASE_INSENSITIVE_ORDER);
        found.putAll(headers);
        var sentAt = found.getOrDefault("webhook-timestamp", "");
        if (!sentAt.matches("\\d{1,12}")
                || Math.abs(Instant.now().getEpochSecond() - Long.parseLong(sentAt)) > TOLERANCE_SECONDS) {
            throw refused("its timestamp is missing, or more than five minutes from this host's clock");
        }
        var prefix = (found.getOrDefault("webhook-id", "") + "." + sentAt + ".").getBytes(UTF_8);
        var signed = ByteBuffer.allocate(prefix.length + body.length)
                .put(prefix)
                .put(body)
                .array();
        var signatures = Stream.of(found.getOrDefault("webhook-signature", "").split(" "));
        if (signatures.limit(MAX_SIGNATURES).noneMatch(signature -> isValid(signed, signature))) {
            throw refused("its signature is wrong");
        }
        var delivery = Json.parseOrNull(new String(body, UTF_8), Delivery.class);
        Update update = null;
        if (delivery != null && !"notification".equals(delivery.type())) {
            Class<? extends Update> type = "snapshot".equals(delivery.type()) ? Snapshot.class : Event.class;
            update = Json.parseOrNull(String.valueOf(delivery.data()), type);
        }
        if (update == null) {
            throw refused("it is neither an event nor a snapshot");
        }
        return update;
    }

    private boolean isValid(byte[] signed, String text) {
        var signature = decode(text.substring(text.indexOf(',') + 1));
        if (text.startsWith("v1,")) {
            return sharedSecrets.stream().anyMatch(secret -> MessageDigest.isEqual(hmac(secret, signed), signature));
        }
        Predicate<PublicKey> isSigner = key -> verifies(key, signed, signature);
        return text.startsWith("v1a,")
                && (publicKeys.stream().anyMatch(isSigner)
                        || published.stream().anyMatch(keys -> keys.anyMatch(isSigner)));
    }

    private static byte[] hmac(byte[] secret, byte[] signed) {
        try {
            var mac = Mac.getInstance("HmacSHA256");
            mac.init(new SecretKeySpec(secret, "HmacSHA256"));
            return mac.doFinal(signed);
        } catch (GeneralSecurityException error) {
            throw new IllegalStateException("this JVM lacks HMAC-SHA256", error);
        }
    }

    private static boolean verifies(PublicKey key, byte[] signed, byte[] signature) {
        try {
            var verifier = Signature.getInstance("Ed25519");
            verifier.initVerify(key);
            verifier.update(signed);
            return verifier.verify(signature);
        } catch (GeneralSecurityException malformed) {
            return false;
        }
    }

    private static PublicKey parsePublicKey(String text) {
        if (text == null || !text.matches("whpk_[A-Za-z0-9+/]{43}=")) {
            throw RevolveException.invalidOptions(
                    "a public key is not `whpk_` and 32 bytes in base64", "copy it again");
        }
        // This is the base64 of the 12 bytes that precede an Ed25519 key in its X.509 encoding (RFC 8410).
        var encoded = decode(text.replace("whpk_", "MCowBQYDK2VwAyEA"));
        try {
            return KeyFactory.getInstance("Ed25519").generatePublic(new X509EncodedKeySpec(encoded));
        } catch (GeneralSecurityException error) {
            throw new IllegalStateException("this JVM lacks Ed25519", error);
        }
    }

    private static byte[] decode(String base64) {
        try {
            return Base64.getDecoder().decode(base64);
        } catch (IllegalArgumentException malformed) {
            return new byte[0];
        }
    }

    private static RevolveException refused(String reason) {
        return new RevolveException("webhook_refused", "the webhook is refused: " + reason, null);
    }

    /** A copy of the keys at a URL, which stays in use while the URL does not respond. */
    private static final class PublishedKeys {
        private final Transport transport;
        private final Request request;
        private List<PublicKey> keys = List.of();
        private Long readAt;

        PublishedKeys(URI url) {
            transport = new Transport(new ClientOptions()
                    .addr(url.resolve("/").toString())
                    .token(null)
                    .timeout(Duration.ofSeconds(5)));
            request = new Request(url.toString(), Map.of(), null);
        }

        /** An unknown key may be new, but forged requests must not cause more than one read per second. */
        boolean anyMatch(Predicate<PublicKey> isSigner) {
            return get(Duration.ofMinutes(5)).anyMatch(isSigner)
                    || get(Duration.ofSeconds(1)).anyMatch(isSigner);
        }

        private synchronized Stream<PublicKey> get(Duration maxAge) {
            if (readAt == null || System.nanoTime() - readAt >= maxAge.toNanos()) {
                try {
                    keys = transport.call(request, KeySet.class).keys().stream()
                            .map(key -> parsePublicKey(key.whpk()))
                            .toList();
                } catch (RevolveException error) {
                    Transport.LOG.log(Level.WARNING, "failed to read the webhook keys: {0}", error.getMessage());
                }
                readAt = System.nanoTime();
            }
            return keys.stream();
        }
    }
}
