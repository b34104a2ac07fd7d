"""Threads, greenlets, tasks, forks and calls to the native part. The other packages build on this one."""
