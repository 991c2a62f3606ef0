"""The arbiter: an etcd that breaks the tie when the gateways cannot reach each other."""
