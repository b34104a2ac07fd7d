"""What may refuse a call or warn about it, because of what the program is doing around it."""
