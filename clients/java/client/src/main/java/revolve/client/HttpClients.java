package revolve.client;

import java.io.ByteArrayInputStream;
import java.io.IOException;
import java.net.http.HttpClient;
import java.nio.file.Files;
import java.nio.file.Path;
import java.nio.file.StandardCopyOption;
import java.nio.file.StandardOpenOption;
import java.security.GeneralSecurityException;
import java.security.KeyFactory;
import java.security.KeyStore;
import java.security.cert.Certificate;
import java.security.cert.CertificateFactory;
import java.security.spec.PKCS8EncodedKeySpec;
import java.time.Duration;
import java.util.ArrayList;
import java.util.Base64;
import java.util.List;
import java.util.UUID;
import java.util.regex.Matcher;
import java.util.regex.Pattern;
import javax.net.ssl.KeyManager;
import javax.net.ssl.KeyManagerFactory;
import javax.net.ssl.SSLContext;
import javax.net.ssl.TrustManager;
import javax.net.ssl.TrustManagerFactory;

/** Provides an HTTP client, and replaces it when a PEM file changes. */
final class HttpClients {
    private static final Pattern PRIVATE_KEY = Pattern.compile("-----BEGIN PRIVATE KEY-----([^-]+)");
    private static final Pattern CERTIFICATE = Pattern.compile("-----BEGIN CERTIFICATE-----([^-]+)");
    private static final Pattern CERTIFICATE_BLOCK = Pattern.compile(CERTIFICATE + "-----END CERTIFICATE-----");

    private final Path cacert;
    private final Path clientCert;
    private final Path clientKey;
    private List<String> loaded;
    private HttpClient client;
    /** The last renewal of the client certificate, which stands in for the file while that holds {@link #replaced}. */
    private String renewed;

    private String replaced;

    HttpClients(ClientOptions options) {
        cacert = options.cacert;
        clientCert = options.clientCert;
        clientKey = options.clientKey == null || clientCert == null ? clientCert : options.clientKey;
    }

    synchronized HttpClient current() {
        try {
            var saved = read(clientCert);
            var pems = List.of(read(cacert), saved.equals(replaced) ? renewed : saved, read(clientKey));
            if (!pems.equals(loaded)) {
                var tls = SSLContext.getInstance("TLS");
                tls.init(
                        clientCert == null ? null : keyManagers(pems.get(1), pems.get(2)),
                        cacert == null ? null : trustManagers(pems.get(0)),
                        null);
                client = HttpClient.newBuilder()
                        .version(HttpClient.Version.HTTP_1_1)
                        .connectTimeout(Duration.ofSeconds(3))
                        .sslContext(tls)
                        .build();
                loaded = pems;
            }
            return client;
        } catch (IOException | GeneralSecurityException | IllegalArgumentException error) {
            throw RevolveException.invalidOptions(
                    "failed to load the certificates: " + error,
                    "check REVOLVE_CACERT, REVOLVE_CLIENT_CERT and REVOLVE_CLIENT_KEY");
        }
    }

    boolean hasClientCertificate() {
        return clientCert != null;
    }

    /** Puts a renewal in the place of the file's first certificate. The file may hold the key too. */
    synchronized void storeClientCertificate(String pem) throws IOException, GeneralSecurityException {
        var saved = read(clientCert);
        if (!certificates(saved)[0].getPublicKey().equals(certificates(pem)[0].getPublicKey())) {
            throw new GeneralSecurityException("its key was replaced");
        }
        renewed = CERTIFICATE_BLOCK.matcher(saved).replaceFirst(Matcher.quoteReplacement(pem.strip()));
        replaced = saved;
        var path = clientCert.toRealPath();
        var temporary = path.resolveSibling(path.getFileName() + "." + UUID.randomUUID());
        try {
            Files.copy(path, temporary, StandardCopyOption.COPY_ATTRIBUTES);
            Files.writeString(temporary, renewed, StandardOpenOption.TRUNCATE_EXISTING, StandardOpenOption.SYNC);
            Files.move(temporary, path, StandardCopyOption.ATOMIC_MOVE);
        } finally {
            Files.deleteIfExists(temporary);
        }
    }

    private static TrustManager[] trustManagers(String pem) throws IOException, GeneralSecurityException {
        var store = emptyStore();
        for (var certificate : certificates(pem)) {
            store.setCertificateEntry("ca-" + store.size(), certificate);
        }
        var factory = TrustManagerFactory.getInstance(TrustManagerFactory.getDefaultAlgorithm());
        factory.init(store);
        return factory.getTrustManagers();
    }

    private static KeyManager[] keyManagers(String chainPem, String keyPem)
            throws IOException, GeneralSecurityException {
        var chain = certificates(chainPem);
        var block = PRIVATE_KEY.matcher(keyPem);
        if (!block.find()) {
            throw RevolveException.invalidOptions(
                    "found no unencrypted PKCS#8 key for the client certificate",
                    "set REVOLVE_CLIENT_KEY, or convert the key with `openssl pkcs8 -topk8 -nocrypt`");
        }
        var spec = new PKCS8EncodedKeySpec(Base64.getMimeDecoder().decode(block.group(1)));
        var key = KeyFactory.getInstance(chain[0].getPublicKey().getAlgorithm()).generatePrivate(spec);
        var store = emptyStore();
        store.setKeyEntry("client", key, new char[0], chain);
        var factory = KeyManagerFactory.getInstance(KeyManagerFactory.getDefaultAlgorithm());
        factory.init(store, new char[0]);
        return factory.getKeyManagers();
    }

    private static Certificate[] certificates(String pem) throws GeneralSecurityException {
        var found = new ArrayList<Certificate>();
        var blocks = CERTIFICATE.matcher(pem);
        while (blocks.find()) {
            var der = new ByteArrayInputStream(Base64.getMimeDecoder().decode(blocks.group(1)));
            found.add(CertificateFactory.getInstance("X.509").generateCertificate(der));
        }
        if (found.isEmpty()) {
            throw new GeneralSecurityException("a file holds no PEM certificate");
        }
        return found.toArray(Certificate[]::new);
    }

    private static KeyStore emptyStore() throws IOException, GeneralSecurityException {
        var store = KeyStore.getInstance("PKCS12");
        store.load(null, null);
        return store;
    }

    private static String read(Path file) throws IOException {
        return file == null ? "" : Files.readString(file);
    }
}
