"""A firmware that answers only to its name."""

from flask import Flask, abort, request

from sample_app.lab import bare_firmware

NAME = "gateway.example"


def create_app() -> Flask:
    app = bare_firmware.create_app()
    app.config["SERVER_NAME"] = NAME

    @app.before_request
    def check_host() -> None:
        if request.host != NAME:
            abort(400)

    return app
