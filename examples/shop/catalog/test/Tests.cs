// Tests against a Redis that "shop.sh test" starts.
using System.Net;
using Catalog;

const string Listed = """{"type": "product-listed", "id": "tea", "name": "Thé vert", "cents": 450}""";
const string Placed = """{"type": "order-placed", "id": "a", "customer": "ann", "items": {"tea": 2}}""";

var redis = Connect();
var model = new ReadModel(redis);
Func<Task>[] tests = [CountsEachEventOnceAndInOrder, RebuildsLostModel, InvalidatesCacheOfOtherInstance, DiscardsLoadThatWasOvertaken];
foreach (var test in tests)
{
    await redis.CallAsync("FLUSHALL");
    await test();
}
Console.WriteLine("catalog: all tests passed");

async Task CountsEachEventOnceAndInOrder()
{
    foreach (var (position, json) in new[] { (2, Placed), (1, Listed), (2, Placed), (2, Placed), (3, """{"type": "new"}""") })
        await model.ApplyAsync(position, json);
    Expect("3\ntea 2\n", await model.GetSoldAsync());
    Expect(new Product("tea", "Thé vert", 450, 2), (await model.GetProductsAsync()).Single());
    Expect(null, await model.GetOrderAsync("b"));
}

async Task RebuildsLostModel()
{
    await redis.CallAsync("XADD", "events", "1-0", "event", Listed);
    await redis.CallAsync("XADD", "events", "2-0", "event", Placed);
    var events = Connect();
    await model.ApplyNextEventsAsync(events);
    await redis.CallAsync("DEL", "position", "products", "orders", "sold");
    await redis.CallAsync("CLIENT", "KILL", "TYPE", "normal");
    await model.ApplyNextEventsAsync(events);
    Expect("2\ntea 2\n", await model.GetSoldAsync());
    Expect(Placed + "\n", await model.GetOrderAsync("a"));
}

async Task InvalidatesCacheOfOtherInstance()
{
    var cache = new Cache<List<Product>>(new ReadModel(Connect()).GetProductsAsync, TimeSpan.FromHours(1));
    var notified = new SemaphoreSlim(0);
    _ = Connect().SubscribeAsync(ReadModel.ChangeChannel, () => { cache.Invalidate(); notified.Release(); });
    Expect(true, await notified.WaitAsync(TimeSpan.FromMinutes(1)));
    Expect(0, (await cache.GetAsync()).Count);
    await model.ApplyAsync(1, Listed);
    Expect(true, await notified.WaitAsync(TimeSpan.FromMinutes(1)));
    Expect(1, (await cache.GetAsync()).Count);
}

async Task DiscardsLoadThatWasOvertaken()
{
    var slow = new TaskCompletionSource<string>();
    var loads = new Queue<Task<string>>([slow.Task, Task.FromResult("new")]);
    var cache = new Cache<string>(loads.Dequeue, TimeSpan.FromHours(1));
    _ = cache.GetAsync();
    cache.Invalidate();
    slow.SetResult("old");
    Expect("new", await cache.GetAsync());
    Expect("new", await cache.GetAsync());
}

static Redis Connect()
{
    var port = int.Parse(Environment.GetEnvironmentVariable("TEST_REDIS_PORT")!);
    return new(() => Task.FromResult(new DnsEndPoint("127.0.0.1", port)), "test");
}

static void Expect<T>(T expected, T actual)
{
    if (!Equals(expected, actual)) throw new InvalidOperationException($"expected {expected}, got {actual}");
}
