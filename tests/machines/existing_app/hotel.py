"""An app that knows nothing of the cluster, with the habits of Flask's tutorials."""

import logging
import os
from datetime import UTC, datetime
from pathlib import Path

from dotenv import load_dotenv
from flask import Flask, abort, request
from flask_login import LoginManager, UserMixin, current_user, login_required, login_user
from flask_sqlalchemy import SQLAlchemy

load_dotenv(Path(__file__).with_name(".env"))
db = SQLAlchemy()
logins = LoginManager()


class Config:
    SECRET_KEY = os.environ["SECRET_KEY"]
    SQLALCHEMY_DATABASE_URI = os.environ.get("DATABASE_URL", "sqlite:///hotel.db")
    SQLALCHEMY_ENGINE_OPTIONS = {"pool_pre_ping": True}


class Operator(UserMixin, db.Model):
    id = db.Column(db.Integer, primary_key=True)
    name = db.Column(db.Text, nullable=False)
    is_admin = db.Column(db.Boolean, nullable=False)
    last_seen = db.Column(db.DateTime(timezone=True))


class Voucher(db.Model):
    code = db.Column(db.Text, primary_key=True)


@logins.user_loader
def load_operator(number):
    return db.session.get(Operator, int(number))


def note_visit():
    if current_user.is_authenticated:
        current_user.last_seen = datetime.now(UTC)
        db.session.commit()


def login():
    login_user(db.session.scalar(db.select(Operator).filter_by(name=request.form["name"])) or abort(403))
    return "Welcome"


@login_required
def sell():
    db.session.add(Voucher(code=request.form["code"]))
    db.session.commit()
    return "Sold", 201


def create_app():
    app = Flask(__name__)
    app.config.from_object(Config)
    db.init_app(app)
    logins.init_app(app)
    os.makedirs("logs", exist_ok=True)
    app.logger.addHandler(logging.FileHandler("logs/hotel.log"))
    app.before_request(note_visit)
    app.post("/login")(login)
    app.post("/vouchers")(sell)
    with app.app_context():
        db.create_all()
    return app


app = create_app()
