"""The package's logger. `_masking.py` removes the passwords from its records."""

import functools
import logging

logger = logging.getLogger("fencepost")

log_once = functools.cache(logger.warning)
"""Logs a warning unless this process has already logged the same text."""
