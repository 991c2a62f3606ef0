from .comparison import ComparisonManager as DataAdmin  # noqa: F401
