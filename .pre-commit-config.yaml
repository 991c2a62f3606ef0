# The hooks use the environment that ./tests/run installs, so they judge as continuous integration does.
repos:
  - repo: local
    hooks:
      - id: format
        name: ruff format
        language: system
        entry: bash -c 'source tests/env.sh && exec "$PYTHON" -m ruff format "$@"' format
        types_or: [python, markdown]
        require_serial: true
      - id: lint-and-types
        name: ruff check and mypy
        language: system
        entry: ./tests/run lint types
        types: [python]
        pass_filenames: false
