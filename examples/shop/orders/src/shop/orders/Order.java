package shop.orders;

import java.util.Map;
import java.util.TreeMap;
import java.util.regex.Pattern;

/** An order, with the quantity of each product. The client chooses the id, so that it can repeat its request. */
record Order(String id, String customer, Map<String, Integer> items) {
    private static final Pattern NAME = Pattern.compile("[a-z0-9-]{1,64}");
    private static final Pattern QUANTITY = Pattern.compile("[1-9][0-9]{0,3}");

    /** Reads a form such as {@code customer=ann&tea=2&mug=1}. */
    static Order parse(String id, String form) {
        var customer = "";
        var items = new TreeMap<String, Integer>();
        for (var field : form.split("&")) {
            var parts = field.split("=", 2);
            var value = parts.length == 2 ? parts[1] : "";
            if (parts[0].equals("customer")) {
                customer = value;
            } else if (QUANTITY.matcher(value).matches()) {
                items.merge(checkName("a product", parts[0]), Integer.parseInt(value), Integer::sum);
            } else {
                throw new IllegalArgumentException("a quantity must be from 1 to 9999");
            }
        }
        if (items.isEmpty()) {
            throw new IllegalArgumentException("an order needs a product, such as tea=2");
        }
        return new Order(checkName("the id", id), checkName("the customer", customer), items);
    }

    private static String checkName(String what, String name) {
        if (!NAME.matcher(name).matches()) {
            throw new IllegalArgumentException(what + " must have 1 to 64 of a-z, 0-9 and -");
        }
        return name;
    }
}
