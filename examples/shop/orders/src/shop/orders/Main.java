package shop.orders;

import com.sun.net.httpserver.HttpServer;
import java.net.InetSocketAddress;
import java.util.Objects;
import java.util.concurrent.Executors;

/** The write side of the shop: accepts orders, and publishes them as events. */
public final class Main {
    private static final int THREADS = 8;

    public static void main(String[] args) throws Exception {
        var discovery = new Discovery(setting("DNS_SERVER"));
        var database = new Database(() -> discovery.find("shop-orders-db"), setting("DB_PASSWORD"));
        var store = new OrderStore(database);
        store.createSchema();
        var redis = new Redis(() -> discovery.find("shop-events"), setting("REDIS_PASSWORD"));
        var relay = new Relay(store::eventsAfter, redis);
        var api = new Api(store, relay);

        // Without it, a response waits for the acknowledgement of its headers.
        System.setProperty("sun.net.httpserver.nodelay", "true");
        var metrics = HttpServer.create(new InetSocketAddress(Integer.parseInt(setting("PORT_METRICS"))), 0);
        metrics.createContext("/metrics", api::serveMetrics);
        metrics.start();
        var server = HttpServer.create(new InetSocketAddress(Integer.parseInt(setting("PORT_HTTP"))), 128);
        server.setExecutor(Executors.newFixedThreadPool(THREADS));
        server.createContext("/", api::serve);
        server.start();
        // There is no handler for SIGTERM: platformd sends it after the last request has ended.
        System.out.println("started");
        relay.run();
    }

    private static String setting(String name) {
        return Objects.requireNonNull(System.getenv(name), "the variable " + name + " is not set");
    }
}
