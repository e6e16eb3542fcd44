-- Runs before each release, while the previous one still serves. Every statement must be safe to repeat.
CREATE TABLE IF NOT EXISTS orders (id serial PRIMARY KEY, item text NOT NULL);
CREATE TABLE IF NOT EXISTS migrations (ran_at timestamptz NOT NULL);
INSERT INTO migrations VALUES (now());
