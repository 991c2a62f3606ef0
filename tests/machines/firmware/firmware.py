"""A small firmware as a maker writes it: people log in, sell vouchers and look at them."""

from flask import Flask, abort, jsonify, request
from flask_login import LoginManager, UserMixin, current_user, login_required, login_user
from flask_migrate import Migrate
from flask_sqlalchemy import SQLAlchemy
from werkzeug.middleware.proxy_fix import ProxyFix
from werkzeug.security import check_password_hash

from flask_hsmx_cluster import HSMXCluster

app = Flask(__name__)
app.config.from_pyfile("/opt/firmware/settings.py")
app.wsgi_app = ProxyFix(app.wsgi_app)
db = SQLAlchemy(app)
Migrate(app, db)
logins = LoginManager(app)


class Operator(UserMixin, db.Model):
    id = db.Column(db.Integer, primary_key=True)
    name = db.Column(db.String(40), unique=True, nullable=False)
    password = db.Column(db.String(200), nullable=False)


class Voucher(db.Model):
    id = db.Column(db.Integer, primary_key=True)
    code = db.Column(db.String(40), unique=True, nullable=False)
    seller_id = db.Column(db.ForeignKey(Operator.id), nullable=False)
    sold_at = db.Column(db.DateTime(timezone=True), server_default=db.func.now(), nullable=False)


@logins.user_loader
def operator(number):
    return db.session.get(Operator, int(number))


HSMXCluster(permission=lambda action: current_user.is_authenticated).init_app(app, db)


@app.post("/login")
def login():
    operator = db.session.scalar(db.select(Operator).filter_by(name=request.form["name"]))
    if operator is None or not check_password_hash(operator.password, request.form["password"]):
        abort(403)
    login_user(operator)
    return jsonify(name=operator.name)


@app.post("/vouchers")
@login_required
def sell():
    db.session.add(Voucher(code=request.form["code"], seller_id=current_user.id))
    db.session.commit()
    return jsonify(code=request.form["code"]), 201


@app.get("/vouchers")
@login_required
def vouchers():
    return jsonify(db.session.scalars(db.select(Voucher.code)).all())
