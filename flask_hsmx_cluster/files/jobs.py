"""The names of the agent's jobs for files, by which one part wakes another."""

SET_UP_JOB = "files: set-up"
CHANGES_JOB = "files: changes"
COMPARE_JOB = "files: compare"
FULL_PASS_JOB = "files: full pass"
