"""A shop that takes payments with FastAPI and asyncpg."""
