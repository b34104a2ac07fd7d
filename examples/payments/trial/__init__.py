"""Puts a shop through faults, and compares its books with those of the payment provider."""
