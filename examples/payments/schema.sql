CREATE TABLE orders (
    -- The provider's idempotency key. A serial number would recur in staging, or after a restore.
    id uuid PRIMARY KEY DEFAULT gen_random_uuid(),
    account text NOT NULL,
    item text NOT NULL,
    amount integer NOT NULL,
    state text NOT NULL DEFAULT 'pending' CHECK (state IN ('pending', 'paid', 'declined')),
    created_at timestamptz NOT NULL DEFAULT now()
);
CREATE INDEX ON orders (created_at) WHERE state = 'pending';

CREATE TABLE ledger (
    order_id uuid PRIMARY KEY REFERENCES orders,
    amount integer NOT NULL
);
