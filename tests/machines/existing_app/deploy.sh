# Deploys hotel.py as tutorials do: in a closed home, owned by its user, and with everything redirected to HTTPS.
apt-get update
apt-get install -y postgresql nginx ssl-cert
useradd --create-home hotel
chmod 700 /home/hotel
install -D /root/existing_app/hotel.py /home/hotel/site/hotel.py
"$PYTHON" -m venv /home/hotel/site/venv
/home/hotel/site/venv/bin/pip install flask-login flask-sqlalchemy gunicorn 'psycopg[binary]' python-dotenv
(
    umask 077
    echo SECRET_KEY=a-key-for-both-gateways >/home/hotel/site/.env
    echo 'DATABASE_URL="postgresql+psycopg:///firmware"' >/etc/hotel.env
)
chown -R hotel: /home/hotel
cd /
runuser -u postgres -- createuser hotel
runuser -u postgres -- createdb --owner hotel firmware

cat >/etc/systemd/system/hotel.service <<'END'
[Unit]
After=postgresql.service
[Service]
User=hotel
WorkingDirectory=/home/hotel/site
Environment=PATH=/home/hotel/site/venv/bin "GREETING=100%% \"$ure\""
EnvironmentFile=/etc/hotel.env
ExecStart=/home/hotel/site/venv/bin/gunicorn --threads 8 -b localhost:8000 hotel:app
Restart=always
RestartSec=1
[Install]
WantedBy=multi-user.target
END
cat >/etc/nginx/sites-available/default <<'END'
server {
    listen 80;
    server_name _;
    location / { return 301 https://$host$request_uri; }
}
server {
    listen 443 ssl;
    include snippets/snakeoil.conf;
    location / { include proxy_params; proxy_pass http://127.0.0.1:8000; }
}
END
systemctl enable --now hotel
systemctl reload nginx
for _ in $(seq 120); do  # the app creates its tables as it starts
    runuser -u hotel -- psql firmware -c "INSERT INTO operator (name, is_admin) VALUES ('admin', true)" && break
    sleep 0.5
done
