import java.io.IOException;
import java.net.URI;
import java.net.http.*;
import java.security.MessageDigest;
import java.util.*;
import java.util.concurrent.*;

/** Reads feature flags: java Flags.java USER [http://[NAME:PASSWORD@]HOST:PORT]. Only needs Java 17. */
public class Flags {
    record Flag(String type, String value) {}

    private final HttpClient client = HttpClient.newHttpClient();
    private final HttpRequest request;
    private volatile Map<String, Flag> flags = Map.of();

    /** Reads all flags again every 10 seconds. If no master answers, the last ones stay. */
    public Flags(String url) throws Exception {
        var uri = URI.create(url + "/v1/flags?stale=true");
        var credentials = Base64.getEncoder().encodeToString(Objects.toString(uri.getUserInfo(), "").getBytes("UTF-8"));
        request = HttpRequest.newBuilder(uri).header("Accept", "text/plain").header("Authorization", "Basic " + credentials).build();
        load();
        var timer = Executors.newSingleThreadScheduledExecutor(task -> { var it = new Thread(task); it.setDaemon(true); return it; });
        timer.scheduleWithFixedDelay(() -> {
            try { load(); } catch (Exception error) { System.err.println("cannot read feature flags: " + error); }
        }, 10, 10, TimeUnit.SECONDS);
    }

    /** Each line has the name, the type and the value as JSON. */
    private void load() throws Exception {
        var response = client.send(request, HttpResponse.BodyHandlers.ofString());
        if (response.statusCode() != 200) throw new IOException(response.body());
        var loaded = new TreeMap<String, Flag>();
        response.body().lines().map(line -> line.split(" ", 3)).forEach(it -> loaded.put(it[0], new Flag(it[1], it[2])));
        flags = loaded;
    }

    public boolean isOn(String name, String user) throws Exception {
        var flag = flags.getOrDefault(name, new Flag("bool", "false"));
        if (!flag.type().equals("share")) return flag.value().equals("true");
        var hash = MessageDigest.getInstance("SHA-256").digest((name + ":" + user).getBytes("UTF-8"));
        var first = Integer.toUnsignedLong(java.nio.ByteBuffer.wrap(hash).getInt());
        return first % 10_000 < Double.parseDouble(flag.value()) * 100;
    }

    public static void main(String[] args) throws Exception {
        var flags = new Flags(args.length > 1 ? args[1] : "http://127.0.0.1:8080");
        for (var name : flags.flags.keySet()) System.out.println(name + " " + flags.isOn(name, args[0]));
    }
}
