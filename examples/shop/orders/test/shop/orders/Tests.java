package shop.orders;

import java.io.IOException;
import java.net.InetSocketAddress;
import java.util.List;
import java.util.Map;
import java.util.Objects;
import java.util.concurrent.Callable;
import java.util.concurrent.Executors;
import java.util.stream.IntStream;

/** Tests against an empty PostgreSQL and Redis, which {@code shop.sh test} starts. */
public final class Tests {
    private static final OrderStore STORE = new OrderStore(new Database(() -> local("TEST_POSTGRES_PORT"), "test"));

    public static void main(String[] args) throws Exception {
        STORE.createSchema();
        STORE.createSchema();
        expect(3, STORE.eventsAfter(0).size());
        rejectsInvalidOrders();
        publishesRepeatedOrderOnce();
        publishesConcurrentOrdersWithoutGaps();
        refillsStreamThatWasLostDuringBatch();
        System.out.println("orders: all tests passed");
    }

    private static void rejectsInvalidOrders() throws Exception {
        for (var form : List.of("", "customer=ann", "tea=1", "customer=ann&tea=0", "customer=A B&tea=1", "customer=ann&gold=1")) {
            try {
                STORE.place(Order.parse("bad", form));
                throw new AssertionError("accepted " + form);
            } catch (IllegalArgumentException expected) {
                expect(List.of(), STORE.eventsAfter(3));
            }
        }
    }

    private static void publishesRepeatedOrderOnce() throws Exception {
        expect(OrderStore.Outcome.CREATED, STORE.place(Order.parse("a", "customer=ann&tea=2&mug=1")));
        expect(OrderStore.Outcome.REPEATED, STORE.place(Order.parse("a", "mug=1&tea=2&customer=ann")));
        expect(OrderStore.Outcome.CONFLICT, STORE.place(Order.parse("a", "customer=ann&tea=3")));
        expect(1, STORE.eventsAfter(3).size());
        expect("4\nmug 1\ntea 2\n", STORE.soldUntil(4));
    }

    private static void publishesConcurrentOrdersWithoutGaps() throws Exception {
        var threads = Executors.newFixedThreadPool(4);
        var results = threads.invokeAll(IntStream.range(0, 40).<Callable<OrderStore.Outcome>>mapToObj(
                number -> () -> STORE.place(new Order("b" + number / 2, "bob", Map.of("pot", 1)))).toList());
        threads.shutdown();
        for (var result : results) {
            result.get();
        }
        expect("24\nmug 1\npot 20\ntea 2\n", STORE.soldUntil(24));
        expect(List.of(), STORE.eventsAfter(24));
        expect(24L, STORE.position());
    }

    private static void refillsStreamThatWasLostDuringBatch() throws Exception {
        var redis = new Redis(() -> local("TEST_REDIS_PORT"), "test");
        new Relay(position -> STORE.eventsAfter(position).subList(0, 5), redis).copyBatch();
        new Relay(position -> {
            try {
                redis.call("DEL", "events");
            } catch (IOException error) {
                throw new AssertionError(error);
            }
            return STORE.eventsAfter(position);
        }, redis).copyBatch();
        expect("0", redis.call("XLEN", "events"));
        expect(24, new Relay(STORE::eventsAfter, redis).copyBatch());
        expect("24", redis.call("XLEN", "events"));
    }

    private static InetSocketAddress local(String variable) {
        return new InetSocketAddress("127.0.0.1", Integer.parseInt(System.getenv(variable)));
    }

    private static void expect(Object expected, Object actual) {
        if (!Objects.equals(expected, actual)) {
            throw new AssertionError("expected " + expected + ", got " + actual);
        }
    }
}
