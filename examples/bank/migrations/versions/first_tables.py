"""Create the tables, and fence the accounts."""

import sqlalchemy as sa
from alembic import op

from fencepost.sqlalchemy import fence_table, unfence_table

revision = "first_tables"
down_revision = None


def upgrade() -> None:
    """Create them."""
    op.create_table(
        "users",
        sa.Column("name", sa.String, primary_key=True),
        sa.Column("salt", sa.LargeBinary, nullable=False),
        sa.Column("password_hash", sa.LargeBinary, nullable=False),
    )
    op.create_table(
        "logins",
        sa.Column("token_hash", sa.LargeBinary, primary_key=True),
        sa.Column("user_name", sa.String, sa.ForeignKey("users.name"), nullable=False),
        sa.Column("expires", sa.DateTime(timezone=True), nullable=False),
    )
    op.create_table(
        "accounts",
        sa.Column("id", sa.Integer, primary_key=True),
        sa.Column("owner", sa.String, sa.ForeignKey("users.name"), nullable=False),
        sa.Column("balance", sa.Integer, nullable=False),
    )
    fence_table(op, "accounts", lock="accounts/{id}")


def downgrade() -> None:
    """Drop them."""
    unfence_table(op, "accounts")
    for table in ("accounts", "logins", "users"):
        op.drop_table(table)
