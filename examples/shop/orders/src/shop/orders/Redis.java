package shop.orders;

import static java.nio.charset.StandardCharsets.UTF_8;

import java.io.BufferedReader;
import java.io.IOException;
import java.io.InputStreamReader;
import java.net.Socket;

/** A client for one thread, and for commands whose reply is a number or a status. It reconnects after an error. */
final class Redis {
    private static final int TIMEOUT_MILLIS = 10_000;

    private final Discovery.Lookup lookup;
    private final String password;
    private Socket socket = new Socket();
    private BufferedReader replies;

    Redis(Discovery.Lookup lookup, String password) {
        this.lookup = lookup;
        this.password = password;
    }

    String call(String... command) throws IOException {
        try {
            if (!socket.isConnected()) {
                socket.connect(lookup.find(), TIMEOUT_MILLIS);
                socket.setSoTimeout(TIMEOUT_MILLIS);
                replies = new BufferedReader(new InputStreamReader(socket.getInputStream(), UTF_8));
                exchange("AUTH", password);
            }
            return exchange(command);
        } catch (IOException error) {
            socket.close();
            socket = new Socket();
            throw error;
        }
    }

    private String exchange(String... command) throws IOException {
        var request = new StringBuilder("*" + command.length + "\r\n");
        for (var word : command) {
            request.append('$').append(word.getBytes(UTF_8).length).append("\r\n").append(word).append("\r\n");
        }
        socket.getOutputStream().write(request.toString().getBytes(UTF_8));
        var reply = replies.readLine();
        if (reply == null || !(reply.startsWith(":") || reply.startsWith("+"))) {
            throw new IOException(reply == null ? "Redis closed the connection" : "Redis replied " + reply);
        }
        return reply.substring(1);
    }
}
