"""Promotion and demotion: the write fence, the commit mode, and what each database has of the other's writes."""
