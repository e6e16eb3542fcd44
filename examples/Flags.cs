// Reads feature flags: dotnet run Flags.cs USER [http://[NAME:PASSWORD@]HOST:PORT].
// With .NET 8 or 9, add the file to a project first.
using System.Buffers.Binary;
using System.Security.Cryptography;
using System.Text;
using System.Text.Json;

var flags = await Flags.ReadAsync(args.Length > 1 ? args[1] : "http://127.0.0.1:8080");
foreach (var name in flags.Names.Order(StringComparer.Ordinal))
    Console.WriteLine($"{name} {(flags.IsOn(name, args[0]) ? "true" : "false")}");

/// <summary>All flags, read again every 10 seconds. If no master answers, the last ones stay.</summary>
class Flags
{
    private readonly HttpClient client = new() { Timeout = TimeSpan.FromSeconds(5) };
    private volatile Dictionary<string, JsonElement> flags = new();

    public IEnumerable<string> Names => flags.Keys;

    public static async Task<Flags> ReadAsync(string url)
    {
        var read = new Flags();
        var credentials = Encoding.UTF8.GetBytes(Uri.UnescapeDataString(new Uri(url).UserInfo));
        read.client.DefaultRequestHeaders.Authorization = new("Basic", Convert.ToBase64String(credentials));
        await read.LoadAsync(url);
        _ = Task.Run(async () =>
        {
            while (true)
            {
                await Task.Delay(TimeSpan.FromSeconds(10));
                try { await read.LoadAsync(url); }
                catch (Exception error) { Console.Error.WriteLine($"cannot read feature flags: {error.Message}"); }
            }
        });
        return read;
    }

    private async Task LoadAsync(string url)
    {
        using var body = JsonDocument.Parse(await client.GetStringAsync(url + "/v1/flags?stale=true"));
        flags = body.RootElement.GetProperty("flags").EnumerateObject().ToDictionary(it => it.Name, it => it.Value.Clone());
    }

    public bool IsOn(string name, string user)
    {
        if (!flags.TryGetValue(name, out var flag)) return false;
        var value = flag.GetProperty("value");
        if (flag.GetProperty("type").GetString() != "share") return value.ValueKind == JsonValueKind.True;
        var hash = SHA256.HashData(Encoding.UTF8.GetBytes($"{name}:{user}"));
        return BinaryPrimitives.ReadUInt32BigEndian(hash) % 10_000 < value.GetDouble() * 100;
    }
}
