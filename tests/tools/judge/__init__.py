"""The judge: it breaks and repairs a pair, and compares what guests got with what either gateway could have given.

It reads no bound, wait or warning of the product. See ``tests/README.md``.
"""
