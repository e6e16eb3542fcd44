namespace Catalog;

/// <summary>A value in memory. <c>maxAge</c> limits the effect of an invalidation that was lost.</summary>
public sealed class Cache<T>(Func<Task<T>> load, TimeSpan maxAge)
{
    private readonly object gate = new();
    // The task, not its result: a load that began before an invalidation must not be stored after it.
    private Task<T>? value;
    private long expiresAt;

    public Task<T> GetAsync()
    {
        lock (gate)
        {
            if (value is null || value.IsFaulted || value.IsCanceled || Environment.TickCount64 >= expiresAt)
            {
                value = load();
                expiresAt = Environment.TickCount64 + (long)maxAge.TotalMilliseconds;
            }
            return value;
        }
    }

    public void Invalidate()
    {
        lock (gate) value = null;
    }
}
