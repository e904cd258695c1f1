package revolve.client;

import com.google.gson.Gson;
import com.google.gson.GsonBuilder;
import com.google.gson.JsonDeserializer;
import java.time.Instant;

final class Json {
    static final Gson GSON = new GsonBuilder()
            .registerTypeAdapter(Instant.class, (JsonDeserializer<Instant>)
                    (json, type, context) -> Instant.parse(json.getAsString()))
            .create();

    private Json() {}

    /** Returns null for any other text. The parser's message is dropped, because it can quote a secret. */
    static <T> T parseOrNull(String text, Class<T> type) {
        try {
            return GSON.fromJson(text, type);
        } catch (RuntimeException error) {
            return null;
        }
    }
}
