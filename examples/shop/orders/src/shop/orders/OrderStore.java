package shop.orders;

import static java.nio.charset.StandardCharsets.UTF_8;

import java.io.IOException;
import java.sql.Connection;
import java.sql.SQLException;
import java.util.ArrayList;
import java.util.List;
import java.util.stream.Collectors;

/** Orders and the outbox, in PostgreSQL. */
final class OrderStore {
    enum Outcome { CREATED, REPEATED, CONFLICT }

    private static final String FOREIGN_KEY_VIOLATION = "23503";

    private final Database database;

    OrderStore(Database database) {
        this.database = database;
    }

    void createSchema() throws IOException, SQLException {
        try (var file = OrderStore.class.getResourceAsStream("schema.sql")) {
            var schema = new String(file.readAllBytes(), UTF_8);
            database.transaction(connection -> {
                try (var statement = connection.createStatement()) {
                    return statement.execute(schema);
                }
            });
        }
    }

    /** Stores the order and its event, or neither. */
    Outcome place(Order order) throws SQLException {
        try {
            return database.transaction(connection -> insert(connection, order));
        } catch (SQLException error) {
            if (FOREIGN_KEY_VIOLATION.equals(error.getSQLState())) {
                throw new IllegalArgumentException("the order has an unknown product");
            }
            throw error;
        }
    }

    private static Outcome insert(Connection connection, Order order) throws SQLException {
        var inserted = query(connection, "INSERT INTO orders VALUES (?, ?) ON CONFLICT DO NOTHING RETURNING id",
                order.id(), order.customer());
        if (inserted.isEmpty()) {
            var stored = query(connection, """
                    SELECT 'customer=' || customer || '&' || product || '=' || quantity
                    FROM orders JOIN items ON order_id = id WHERE id = ?""", order.id());
            return Order.parse(order.id(), String.join("&", stored)).equals(order) ? Outcome.REPEATED : Outcome.CONFLICT;
        }
        for (var item : order.items().entrySet()) {
            query(connection, "INSERT INTO items VALUES (?, ?, ?) RETURNING product", order.id(), item.getKey(), item.getValue());
        }
        query(connection, """
                UPDATE orders SET position = publish(jsonb_build_object(
                    'type', 'order-placed', 'id', id, 'customer', customer,
                    'items', (SELECT jsonb_object_agg(product, quantity) FROM items WHERE order_id = id)))
                WHERE id = ? RETURNING position""", order.id());
        return Outcome.CREATED;
    }

    /** The next events as JSON. The first one has the position {@code position + 1}. */
    List<String> eventsAfter(long position) throws SQLException {
        return database.transaction(connection ->
                query(connection, "SELECT event FROM outbox WHERE position > ? ORDER BY position LIMIT 500", position));
    }

    /** The position of the latest event. */
    long position() throws SQLException {
        var rows = database.transaction(connection -> query(connection, "SELECT coalesce(max(position), 0) FROM outbox"));
        return Long.parseLong(rows.get(0));
    }

    /** What a read model at this position must have: the position, then a line for each product. */
    String soldUntil(long position) throws SQLException {
        var lines = database.transaction(connection -> query(connection, """
                SELECT product || ' ' || sum(quantity) FROM orders JOIN items ON order_id = id
                WHERE position <= ? GROUP BY product ORDER BY product COLLATE "C"
                """, position));
        return position + "\n" + lines.stream().map(line -> line + "\n").collect(Collectors.joining());
    }

    /** Returns the first column of all rows. */
    private static List<String> query(Connection connection, String sql, Object... parameters) throws SQLException {
        try (var statement = connection.prepareStatement(sql)) {
            for (var i = 0; i < parameters.length; i++) {
                statement.setObject(i + 1, parameters[i]);
            }
            var values = new ArrayList<String>();
            var rows = statement.executeQuery();
            while (rows.next()) {
                values.add(rows.getString(1));
            }
            return values;
        }
    }
}
