using System.Text.Json;

namespace Catalog;

public record Product(string Id, string Name, int Cents, long Sold = 0);

/// <summary>Products, sales and orders in Redis, with the position of the last event that they include.</summary>
public sealed class ReadModel(Redis redis)
{
    public const string ChangeChannel = "changed";

    // An event and its position are stored together, and only if it is the next one. So each event counts once,
    // although every instance applies it, and an empty database starts again with the first.
    private const string ApplyScript = """
        if tonumber(redis.call('GET', 'position') or 0) + 1 ~= tonumber(ARGV[1]) then return 0 end
        local event = cjson.decode(ARGV[2])
        if event.type == 'product-listed' then
            redis.call('HSET', 'products', event.id, ARGV[2])
        elseif event.type == 'order-placed' then
            redis.call('HSET', 'orders', event.id, ARGV[2])
            for product, quantity in pairs(event.items) do redis.call('HINCRBY', 'sold', product, quantity) end
        end
        redis.call('SET', 'position', ARGV[1])
        return redis.call('PUBLISH', ARGV[3], ARGV[1])
        """;

    private const string SoldScript = "return {redis.call('GET', 'position') or '0', redis.call('HGETALL', 'sold')}";

    private static readonly JsonSerializerOptions Json = new(JsonSerializerDefaults.Web);

    /// <summary>Waits up to a second for events that the model lacks, and applies them.</summary>
    public async Task ApplyNextEventsAsync(Redis events)
    {
        var position = await GetPositionAsync();
        var streams = await events.CallAsync("XREAD", "COUNT", "500", "BLOCK", "1000", "STREAMS", "events", $"{position}-0");
        // A stream is [name, entries], and an entry is ["POSITION-0", ["event", JSON]].
        foreach (var entry in streams.Items.SelectMany(stream => stream.Items[1].Items))
            await ApplyAsync(long.Parse(entry.Items[0].Text.Split('-')[0]), entry.Items[1].Items[1].Text);
    }

    public Task ApplyAsync(long position, string json) =>
        redis.CallAsync("EVAL", ApplyScript, "0", position.ToString(), json, ChangeChannel);

    public async Task<long> GetPositionAsync() =>
        long.TryParse((await redis.CallAsync("GET", "position")).Text, out var position) ? position : 0;

    public async Task<string?> GetOrderAsync(string id) =>
        (await redis.CallAsync("HGET", "orders", id)).Text is { Length: > 0 } order ? order + "\n" : null;

    public async Task<List<Product>> GetProductsAsync()
    {
        var sold = ToCounts(await redis.CallAsync("HGETALL", "sold"));
        return (await redis.CallAsync("HVALS", "products")).Items
            .Select(json => JsonSerializer.Deserialize<Product>(json.Text, Json)!)
            .Select(product => product with { Sold = sold.GetValueOrDefault(product.Id) })
            .OrderBy(product => product.Cents)
            .ToList();
    }

    /// <summary>The position, then a line for each product. The nightly audit compares this with the orders.</summary>
    public async Task<string> GetSoldAsync()
    {
        var reply = await redis.CallAsync("EVAL", SoldScript, "0");
        var counts = ToCounts(reply.Items[1]).OrderBy(count => count.Key, StringComparer.Ordinal);
        return $"{reply.Items[0].Text}\n" + string.Concat(counts.Select(count => $"{count.Key} {count.Value}\n"));
    }

    private static Dictionary<string, long> ToCounts(Reply hash) =>
        hash.Items.Chunk(2).ToDictionary(pair => pair[0].Text, pair => long.Parse(pair[1].Text));
}
