"""Requests for locks, their leases and the decorators, as far as threads and asyncio share them."""
