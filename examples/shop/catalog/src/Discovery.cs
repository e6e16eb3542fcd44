using System.Net;

namespace Catalog;

/// <summary>Finds apps by name in Consul's API, which every master of platformd serves.</summary>
public sealed class Discovery(string[] urls, string? token)
{
    private record Service(string Address, int Port);
    private record Instance(Service Service);

    private readonly HttpClient client = new()
    {
        Timeout = TimeSpan.FromSeconds(3),
        DefaultRequestHeaders = { Authorization = token is null ? null : new("Bearer", token) },
    };

    public async Task<DnsEndPoint> FindAsync(string service)
    {
        var reason = "no instance is ready";
        foreach (var url in urls)
        {
            try
            {
                // With "stale", a master also answers during an election.
                var instances = await client.GetFromJsonAsync<Instance[]>($"{url}/v1/health/service/{service}?passing&stale");
                if (instances is [var first, ..]) return new(first.Service.Address, first.Service.Port);
            }
            catch (Exception error) when (error is HttpRequestException or TaskCanceledException)
            {
                reason = error.Message;
            }
        }
        throw new IOException($"cannot find {service}: {reason}");
    }
}
