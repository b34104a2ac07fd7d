"""Keep the key of each transfer, so that a client can repeat it safely."""

from alembic import op

from fencepost.sqlalchemy import create_once_table

revision = "transfer_keys"
down_revision = "first_tables"


def upgrade() -> None:
    """Create the table of `transaction_once`."""
    create_once_table(op)


def downgrade() -> None:
    """Keep the table, because without its keys, a retry would repeat its transfer."""
