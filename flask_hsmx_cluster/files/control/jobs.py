"""The names of the agent's periodic jobs for files. :mod:`.manager` schedules them, and its parts wake them by name."""

SET_UP_JOB = "files: set-up"
CHANGES_JOB = "files: changes"
COMPARE_JOB = "files: compare"
FULL_PASS_JOB = "files: full pass"
