"""Jobs that run on a schedule, or while this process leads."""
