import sqlalchemy as sa
from alembic import op
from werkzeug.security import generate_password_hash

revision = "1"
down_revision = None


def upgrade():
    operators = op.create_table(
        "operator",
        sa.Column("id", sa.Integer, primary_key=True),
        sa.Column("name", sa.String(40), unique=True, nullable=False),
        sa.Column("password", sa.String(200), nullable=False),
    )
    op.create_table(
        "voucher",
        sa.Column("id", sa.Integer, primary_key=True),
        sa.Column("code", sa.String(40), unique=True, nullable=False),
        sa.Column("seller_id", sa.Integer, sa.ForeignKey("operator.id"), nullable=False),
        sa.Column("sold_at", sa.DateTime(timezone=True), server_default=sa.func.now(), nullable=False),
    )
    op.bulk_insert(operators, [{"name": "admin", "password": generate_password_hash("admin")}])


def downgrade():
    op.drop_table("voucher")
    op.drop_table("operator")
