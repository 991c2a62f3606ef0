"""What a guest of a full hotel sees of a failover: ``./tests/bench/run hotel``."""
