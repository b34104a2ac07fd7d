"""The steps of `fenced`, `transaction_lock` and `transaction_once`, whichever library sends the statements."""
