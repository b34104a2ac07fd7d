"""Checks of what the program is doing around a call, such as a deadlock or an open transaction."""
