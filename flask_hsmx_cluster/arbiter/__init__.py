"""The arbiter: an etcd that decides when the gateways do not hear each other."""
