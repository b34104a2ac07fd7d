"""A FastAPI application with locks and a fenced table."""
