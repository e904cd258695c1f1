import static java.nio.charset.StandardCharsets.UTF_8;

import com.google.gson.Gson;
import java.io.BufferedReader;
import java.io.IOException;
import java.io.InputStreamReader;
import java.nio.file.Path;
import java.time.Duration;
import java.util.Map;
import java.util.logging.Logger;
import revolve.client.ClientOptions;
import revolve.client.FollowOptions;
import revolve.client.Lease;
import revolve.client.Messages.Event;
import revolve.client.RevolveClient;
import revolve.client.RevolveException;
import revolve.client.Update;
import revolve.client.Webhooks;

/** Implements the protocol in clients/scenarios/README.md. */
final class Driver {
    private record Command(
            String op,
            String credential,
            String target,
            String role,
            String task,
            String secret,
            Map<String, String> headers,
            String body,
            String place,
            String instance) {}

    private static final Gson GSON = new Gson();
    private static final Logger LOG = Logger.getLogger("revolve.client");

    private final BufferedReader input = new BufferedReader(new InputStreamReader(System.in, UTF_8));
    private final RevolveClient client = logged(new RevolveClient(logged(new ClientOptions())));
    private Lease lease;

    public static void main(String[] arguments) throws IOException, InterruptedException {
        LOG.setLevel(java.util.logging.Level.ALL);
        Logger.getLogger("").getHandlers()[0].setLevel(LOG.getLevel());
        var driver = new Driver();
        while (true) {
            try {
                respond(driver.run(driver.receive()));
            } catch (RevolveException error) {
                error.printStackTrace();
                respond(Map.of("error", error.code()));
            }
        }
    }

    private Map<String, Object> run(Command command) throws InterruptedException {
        switch (command.op()) {
            case "read" -> {
                var login = logged(client.secret(command.credential()));
                return Map.of("username", login.username(), "password", login.password(), "version", login.version());
            }
            case "lease" -> {
                lease = logged(client.lease(command.target(), command.role(), command.task(), Duration.ofMinutes(5)));
                logged(lease.renew());
                var login = logged(lease.login());
                return Map.of("id", login.id(), "username", login.username(), "password", login.password());
            }
            case "verify" -> {
                var webhooks = logged(new Webhooks(command.secret()));
                return describe(
                        webhooks.verify(command.headers(), command.body().getBytes(UTF_8)));
            }
            case "release" -> lease.close();
            case "follow" ->
                client.follow(new FollowOptions(command.instance(), Path.of(command.place())), this::handle);
            default -> throw new IllegalArgumentException("unknown operation " + command.op());
        }
        return Map.of();
    }

    private void handle(Update update) throws IOException {
        respond(describe(update));
        if (receive().op().equals("reject")) {
            throw new IllegalStateException("rejected by the scenario\r\non purpose");
        }
    }

    private Command receive() throws IOException {
        var line = input.readLine();
        if (line == null) {
            System.exit(0);
        }
        return GSON.fromJson(line, Command.class);
    }

    private static Map<String, Object> describe(Update update) {
        return update instanceof Event event
                ? Map.of("kind", event.kind(), "revision", event.revision(), "credential", event.credential())
                : Map.of("kind", "snapshot", "revision", update.revision());
    }

    private static void respond(Object response) {
        System.out.println(GSON.toJson(response));
    }

    private static <T> T logged(T value) {
        System.err.println(value);
        return value;
    }
}
