"""A pytest plugin: lists the failed tests in a file, so that ``tests/run`` can name those of all stages at its end."""

import re


def pytest_addoption(parser):
    parser.addoption("--list-failed", metavar="FILE", help="write the id of each failed test to this file")


def pytest_terminal_summary(terminalreporter, config):
    if (path := config.getoption("--list-failed")) and not hasattr(config, "workerinput"):
        reports = terminalreporter.getreports("failed") + terminalreporter.getreports("error")
        tests = {re.sub(r"@[^]@]+$", "", report.nodeid) for report in reports}  # xdist appends a test's group
        with open(path, "w") as file:
            file.writelines(f"{test}\n" for test in sorted(tests))
