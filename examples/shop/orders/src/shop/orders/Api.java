package shop.orders;

import static java.nio.charset.StandardCharsets.UTF_8;

import com.sun.net.httpserver.HttpExchange;
import java.io.IOException;
import java.sql.SQLException;
import java.util.concurrent.atomic.LongAdder;

/** The HTTP interface: {@code PUT /orders/ID}, {@code GET /position}, {@code GET /sold/POSITION} and {@code GET /health}. */
final class Api {
    private static final int BODY_BYTES_MAX = 4096;

    private record Response(int status, String text) {}

    private final OrderStore store;
    private final Relay relay;
    private final LongAdder placed = new LongAdder();

    Api(OrderStore store, Relay relay) {
        this.store = store;
        this.relay = relay;
    }

    void serve(HttpExchange exchange) throws IOException {
        Response response;
        try {
            response = route(exchange);
        } catch (IllegalArgumentException error) {
            response = new Response(400, error.getMessage() + "\n");
        } catch (SQLException error) {
            System.err.println("request failed: " + error.getMessage());
            response = new Response(503, "the database is unavailable\n");
        }
        send(exchange, response);
    }

    void serveMetrics(HttpExchange exchange) throws IOException {
        send(exchange, new Response(200, """
                # TYPE shop_orders_placed_total counter
                shop_orders_placed_total %d
                """.formatted(placed.sum())));
    }

    private Response route(HttpExchange exchange) throws IOException, SQLException {
        var path = exchange.getRequestURI().getRawPath();
        var prefix = path.substring(0, path.lastIndexOf('/') + 1);
        var name = path.substring(prefix.length());
        return switch (exchange.getRequestMethod() + " " + (prefix.equals("/") ? path : prefix)) {
            // The check ignores the database, since a restart of this service would not repair it.
            case "GET /health" -> new Response(200, "ok\n");
            case "GET /position" -> new Response(200, store.position() + "\n");
            case "GET /sold/" -> new Response(200, store.soldUntil(Long.parseLong(name)));
            case "PUT /orders/" -> place(name, exchange.getRequestBody().readNBytes(BODY_BYTES_MAX + 1));
            default -> new Response(404, "not found\n");
        };
    }

    private Response place(String id, byte[] body) throws SQLException {
        if (body.length > BODY_BYTES_MAX) {
            return new Response(413, "an order has at most " + BODY_BYTES_MAX + " bytes\n");
        }
        return switch (store.place(Order.parse(id, new String(body, UTF_8)))) {
            case CREATED -> {
                placed.increment();
                relay.wake();
                System.out.println("order placed id=" + id);
                yield new Response(201, "order " + id + " placed\n");
            }
            case REPEATED -> new Response(200, "order " + id + " placed\n");
            case CONFLICT -> new Response(409, "order " + id + " exists with other content\n");
        };
    }

    private static void send(HttpExchange exchange, Response response) throws IOException {
        try (exchange) {
            var body = response.text().getBytes(UTF_8);
            exchange.getResponseHeaders().set("Content-Type", "text/plain; charset=utf-8");
            exchange.sendResponseHeaders(response.status(), body.length);
            exchange.getResponseBody().write(body);
        }
    }
}
