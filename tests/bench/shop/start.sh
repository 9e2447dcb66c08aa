#!/bin/sh
# Starts a server of the shop, from the machine's own /usr.
set -e
case $1 in
front)
    cat >/tmp/nginx.conf <<'END'
user demo; daemon off; pid /tmp/pid; events {}
http {
    access_log off;
    server { listen 80; listen [::]:80; location / { proxy_pass http://api:8000; proxy_read_timeout 4s; } }
}
END
    mkdir -p /var/lib/nginx
    exec /usr/sbin/nginx -e stderr -c /tmp/nginx.conf
    ;;
db)
    for programs in /usr/lib/postgresql/*/bin; do PATH=$programs:$PATH; done
    initdb -D /tmp/db -U app --pwfile=/run/secrets/password --auth-local=trust --auth-host=md5 --locale=C --no-sync
    echo 'host all all all md5' >>/tmp/db/pg_hba.conf
    echo 'CREATE TABLE orders (at timestamp)' | postgres --single -D /tmp/db postgres
    exec postgres -D /tmp/db -h '*' -k /tmp -c synchronous_commit=off
    ;;
catalog)
    mkdir -p /tmp/catalog/shop
    echo 'CREATE TABLE shop.items (id int);' >/tmp/init.sql
    exec /usr/sbin/mariadbd --no-defaults --user root --datadir /tmp/catalog --socket /tmp/socket --init-file /tmp/init.sql \
        --skip-grant-tables --skip-name-resolve --skip-innodb --default-storage-engine myisam
    ;;
cache | jobs | rates | ledger) exec /usr/bin/redis-server --protected-mode no --save '' ;;
*) exec /usr/bin/python3 -u /shop/shop.py "$1" ;;
esac
