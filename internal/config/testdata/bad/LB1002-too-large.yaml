# test: pad to 16777217 bytes
