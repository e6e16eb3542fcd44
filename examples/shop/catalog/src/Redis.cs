using System.Net;
using System.Net.Sockets;
using System.Text;

namespace Catalog;

/// <summary>A text or number, or a list. Both are empty if Redis replied with nil.</summary>
public record Reply(string Text, Reply[] Items);

/// <summary>A client with one connection. After an error, it looks up the address again.</summary>
public sealed class Redis(Func<Task<DnsEndPoint>> lookup, string password)
{
    private static readonly TimeSpan Timeout = TimeSpan.FromSeconds(10);

    private readonly SemaphoreSlim turn = new(1);
    private NetworkStream? stream;
    // Latin-1 has one character for each byte, and lengths in the protocol count bytes.
    private StreamReader replies = StreamReader.Null;

    /// <summary>The command must be safe to repeat: it is sent again if an idle connection turns out to be closed.</summary>
    public async Task<Reply> CallAsync(params string[] command)
    {
        using var timeout = new CancellationTokenSource(Timeout);
        await turn.WaitAsync(timeout.Token);
        try
        {
            if (stream is not null)
            {
                try { return await ExchangeAsync(command, timeout.Token); }
                catch (IOException) { Disconnect(); }
            }
            await ConnectAsync(timeout.Token);
            return await ExchangeAsync(command, timeout.Token);
        }
        catch
        {
            Disconnect();
            throw;
        }
        finally
        {
            turn.Release();
        }
    }

    /// <summary>
    /// Calls <c>notify</c> for each message until the connection fails, and once at first, for those that were missed.
    /// The client serves no other commands meanwhile.
    /// </summary>
    public async Task SubscribeAsync(string channel, Action notify)
    {
        await CallAsync("SUBSCRIBE", channel);
        while (true)
        {
            notify();
            await ReadAsync(CancellationToken.None);
        }
    }

    private async Task ConnectAsync(CancellationToken cancel)
    {
        var address = await lookup();
        var socket = new Socket(SocketType.Stream, ProtocolType.Tcp) { NoDelay = true };
        try
        {
            await socket.ConnectAsync(address, cancel);
        }
        catch
        {
            socket.Dispose();
            throw;
        }
        stream = new NetworkStream(socket, ownsSocket: true);
        replies = new StreamReader(stream, Encoding.Latin1);
        await ExchangeAsync(["AUTH", password], cancel);
    }

    private void Disconnect()
    {
        stream?.Dispose();
        stream = null;
    }

    private async Task<Reply> ExchangeAsync(string[] command, CancellationToken cancel)
    {
        var words = command.Select(word => $"${Encoding.UTF8.GetByteCount(word)}\r\n{word}\r\n");
        await stream!.WriteAsync(Encoding.UTF8.GetBytes($"*{command.Length}\r\n{string.Concat(words)}"), cancel);
        return await ReadAsync(cancel);
    }

    private async Task<Reply> ReadAsync(CancellationToken cancel)
    {
        var line = await replies.ReadLineAsync(cancel) ?? throw new IOException("Redis closed the connection");
        switch (line[0], line[1..])
        {
            case ('+' or ':', var text):
                return new(text, []);
            case ('$' or '*', "-1"):
                return new("", []);
            case ('$', var length):
                var bytes = new char[int.Parse(length) + 2];
                if (await replies.ReadBlockAsync(bytes, cancel) < bytes.Length) throw new IOException("Redis closed the connection");
                return new(Encoding.UTF8.GetString(Encoding.Latin1.GetBytes(bytes[..^2])), []);
            case ('*', var count):
                var items = new Reply[int.Parse(count)];
                for (var i = 0; i < items.Length; i++) items[i] = await ReadAsync(cancel);
                return new("", items);
            default:
                throw new IOException($"Redis replied {line}");
        }
    }
}
