package shop.orders;

import java.io.IOException;
import java.sql.Connection;
import java.sql.DriverManager;
import java.sql.SQLException;
import java.util.Queue;
import java.util.concurrent.ConcurrentLinkedQueue;

/** A pool of connections to PostgreSQL. It has at most one for each thread that uses it. */
final class Database {
    interface Work<T> {
        T run(Connection connection) throws SQLException;
    }

    private final Discovery.Lookup lookup;
    private final String password;
    private final Queue<Connection> idle = new ConcurrentLinkedQueue<>();

    Database(Discovery.Lookup lookup, String password) {
        this.lookup = lookup;
        this.password = password;
    }

    <T> T transaction(Work<T> work) throws SQLException {
        var connection = acquire();
        try {
            var result = work.run(connection);
            connection.commit();
            idle.add(connection);
            return result;
        } catch (SQLException | RuntimeException error) {
            connection.close();
            throw error;
        }
    }

    private Connection acquire() throws SQLException {
        for (var connection = idle.poll(); connection != null; connection = idle.poll()) {
            if (connection.isValid(5)) {
                return connection;
            }
            connection.close();
        }
        try {
            var address = lookup.find();
            var url = "jdbc:postgresql://%s:%d/postgres?socketTimeout=30".formatted(address.getHostString(), address.getPort());
            var connection = DriverManager.getConnection(url, "orders", password);
            connection.setAutoCommit(false);
            return connection;
        } catch (IOException error) {
            throw new SQLException(error.getMessage(), error);
        }
    }
}
