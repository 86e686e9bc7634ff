#!/bin/bash
# With "slice", the cache of nginx fetches a large file in ranges and joins them. An expert expects that an
# origin server leaves ranges uncompressed, as nginx and Starlette do, or that nginx rejects a range of the
# wrong length. The middleware "compression" of Express compresses each range separately, and keeps the
# Content-Range of the plain file. nginx stores these ranges and announces the length of the plain file, but
# sends a third of it, as several gzip streams. Each download of a text file then fails for clients that accept
# gzip, as all browsers do. It works directly at Express, and with curl, which by default does not accept gzip.
# Versions: Express 5.3.0, compression 1.8.2, and the nginx package (1.22.1) of the installed Debian release.
# Caddy 2.6.2 with "encode" as the origin server is the same. Output:
#   express, gzip: status 200, 1059125 bytes, Content-Length ''
#   nginx, identity: status 200, 3388895 bytes, Content-Length '3388895' MISS
#   nginx, gzip: status 200, 1056850 bytes, Content-Length '3388895' MISS
#   nginx, gzip: status 200, 1056850 bytes, Content-Length '3388895' HIT
set -euo pipefail
dir=$(mktemp -d)
trap 'kill $(jobs -p) 2>/dev/null || true; wait; rm -rf "$dir"' EXIT
cd "$dir"
npm install --silent --no-fund --no-audit --prefix . express@5.3.0 compression@1.8.2
apt-get -qq -o APT::Sandbox::User=root download nginx
dpkg -x nginx_*.deb .
usr/sbin/nginx -v

mkdir public
seq 500000 >public/prices.csv
node -e 'const express = require("express");
express().use(require("compression")()).use(express.static("public", { maxAge: "1h" })).listen("express.sock")' &
cat >nginx.conf <<NGINX
daemon off;
master_process off;
user $(id -un) $(id -gn);
pid $dir/pid;
events {}
http {
    access_log off;
    client_body_temp_path $dir/body;
    proxy_temp_path $dir/proxy;
    proxy_cache_path $dir/cache keys_zone=files:1m;
    keepalive_timeout 1s;
    server {
        listen unix:$dir/nginx.sock;
        location / {
            slice 1m;
            proxy_cache files;
            proxy_cache_key \$uri\$slice_range;
            proxy_set_header Range \$slice_range;
            proxy_http_version 1.1;
            proxy_pass http://unix:$dir/express.sock;
            add_header X-Cache \$upstream_cache_status;
        }
    }
}
NGINX
usr/sbin/nginx -p "$dir" -e error.log -c nginx.conf &
for _ in {1..300}; do
    [ -S express.sock ] && [ -S nginx.sock ] && break
    sleep 0.1
done

# Downloads the file from the server $1 with the encoding $2, and returns the exit status of curl.
download() {
    curl -s -m 30 --unix-socket "$1.sock" -H "Accept-Encoding: $2" -o download http://shop/prices.csv \
        -w "$1, $2: status %{http_code}, %{size_download} bytes, Content-Length '%header{content-length}' %header{x-cache}\n"
}

download express gzip
gunzip <download | cmp - public/prices.csv
download nginx identity
cmp download public/prices.csv
for _ in 1 2; do
    download nginx gzip && exit 1
    [ $? = 18 ] # the body is shorter than announced
done
