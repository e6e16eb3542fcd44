-- Every instance runs this when it starts, one at a time. During an upgrade, the old version still uses the result.
SELECT pg_advisory_xact_lock(1);

CREATE TABLE IF NOT EXISTS products (id text PRIMARY KEY, name text NOT NULL, cents integer NOT NULL);
CREATE TABLE IF NOT EXISTS orders (id text PRIMARY KEY, customer text NOT NULL, position bigint);
CREATE TABLE IF NOT EXISTS items (
    order_id text REFERENCES orders,
    product text REFERENCES products,
    quantity integer NOT NULL,
    PRIMARY KEY (order_id, product)
);
CREATE TABLE IF NOT EXISTS outbox (position bigint PRIMARY KEY, event jsonb NOT NULL);

-- Positions have no gaps, and become visible in order, because the lock is held until the commit.
-- With a sequence, a reader could pass an event whose transaction is still open.
CREATE OR REPLACE FUNCTION publish(new_event jsonb) RETURNS bigint LANGUAGE sql AS $$
    SELECT pg_advisory_xact_lock(2);
    INSERT INTO outbox SELECT coalesce(max(position), 0) + 1, new_event FROM outbox RETURNING position;
$$;

WITH listed AS (
    INSERT INTO products VALUES ('tea', 'Green tea', 450), ('mug', 'Mug', 900), ('pot', 'Teapot', 2400)
    ON CONFLICT DO NOTHING RETURNING *
)
SELECT publish(to_jsonb(listed) || '{"type": "product-listed"}') FROM listed;
