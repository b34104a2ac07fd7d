"""The measurements of the manual. `scripts/measure` runs them."""
