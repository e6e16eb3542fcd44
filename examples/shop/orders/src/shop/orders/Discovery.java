package shop.orders;

import java.io.IOException;
import java.net.InetSocketAddress;
import java.util.Hashtable;
import java.util.Map;
import javax.naming.Context;
import javax.naming.NamingException;
import javax.naming.directory.DirContext;
import javax.naming.directory.InitialDirContext;

/** Finds apps by name in platformd's DNS. The agent answers from its copy, also while no master runs. */
record Discovery(String server) {
    /** Called for each new connection, because an app has another port after a restart. */
    interface Lookup {
        InetSocketAddress find() throws IOException;
    }

    InetSocketAddress find(String service) throws IOException {
        var name = service + ".service.consul";
        try {
            var dns = new InitialDirContext(new Hashtable<>(Map.of(
                    Context.INITIAL_CONTEXT_FACTORY, "com.sun.jndi.dns.DnsContextFactory",
                    Context.PROVIDER_URL, "dns://" + server)));
            try {
                // Priority, weight, port and host.
                var fields = firstRecord(dns, name, "SRV").split(" ");
                return new InetSocketAddress(firstRecord(dns, fields[3], "A"), Integer.parseInt(fields[2]));
            } finally {
                dns.close();
            }
        } catch (NamingException error) {
            throw new IOException("cannot find " + name + " at " + server + ": " + error.getMessage(), error);
        }
    }

    private static String firstRecord(DirContext dns, String name, String type) throws NamingException {
        var records = dns.getAttributes(name, new String[] {type}).get(type);
        if (records == null) {
            throw new NamingException("no " + type + " record");
        }
        return records.get().toString();
    }
}
