"""What the suites share: waiting, the browser, and readers of the package."""
