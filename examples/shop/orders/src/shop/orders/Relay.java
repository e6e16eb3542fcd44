package shop.orders;

import java.io.IOException;
import java.sql.SQLException;
import java.util.List;
import java.util.concurrent.Semaphore;
import java.util.concurrent.TimeUnit;

/**
 * Copies the outbox to the stream {@code events} in Redis. The length of the stream says where to continue, so every
 * instance can do this at the same time, and a Redis that has lost its data is filled again.
 */
final class Relay {
    interface Outbox {
        List<String> eventsAfter(long position) throws SQLException;
    }

    /** Appends an event only if it is the next one. */
    private static final String APPEND = """
            if redis.call('XLEN', KEYS[1]) + 1 == tonumber(ARGV[1]) then
                redis.call('XADD', KEYS[1], ARGV[1] .. '-0', 'event', ARGV[2])
            end
            return 0
            """;

    private final Outbox outbox;
    private final Redis redis;
    private final Semaphore wakeups = new Semaphore(0);

    Relay(Outbox outbox, Redis redis) {
        this.outbox = outbox;
        this.redis = redis;
    }

    void wake() {
        wakeups.release();
    }

    void run() throws InterruptedException {
        while (true) {
            try {
                if (copyBatch() == 0) {
                    wakeups.tryAcquire(1, TimeUnit.SECONDS);
                    wakeups.drainPermits();
                }
            } catch (IOException | SQLException error) {
                System.err.println("relay failed: " + error.getMessage());
                TimeUnit.SECONDS.sleep(1);
            }
        }
    }

    /** Returns the number of events that the stream lacked. */
    int copyBatch() throws IOException, SQLException {
        var position = Long.parseLong(redis.call("XLEN", "events"));
        var events = outbox.eventsAfter(position);
        for (var event : events) {
            redis.call("EVAL", APPEND, "1", "events", Long.toString(++position), event);
        }
        return events.size();
    }
}
