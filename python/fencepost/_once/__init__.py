"""Idempotency keys: their payloads, their work and their results."""
