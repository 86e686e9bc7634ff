#!/bin/bash
# A connection closes in the middle of a valid response. An expert expects wget to fail or to resume, as it does for a plain
# body with a Content-Length. But if the body is cut within a chunk, or if wget decompresses it, wget exits with 0 and
# keeps the short file. That holds even for gzip with a Content-Length.
# Operators who turn compression on thus turn a broken download into a silent success for these clients.
# Version: Debian 12's wget 1.21.3. The expected lines at the end are the output seen.
set -euo pipefail
dir=$(mktemp -d)
trap 'rm -rf "$dir"' EXIT
cd "$dir"
apt-get -qq download wget=1.21.3-1+deb12u1 2>/dev/null
dpkg -x wget_*.deb .

python3 - <<'PYTHON' | tee seen
import gzip, socket, subprocess, threading
text = b''.join(b'%d\n' % i for i in range(100000))
for coding in 'identity', 'gzip':
    for framing in 'length', 'chunked':
        body = gzip.compress(text) if coding == 'gzip' else text
        head = b'HTTP/1.1 200 OK\r\nContent-Encoding: %s\r\n' % coding.encode()
        head += (b'Content-Length: %d\r\n\r\n' if framing == 'length' else b'Transfer-Encoding: chunked\r\n\r\n%x\r\n') % len(body)
        server = socket.create_server(('127.0.0.1', 0))
        def serve():
            with server.accept()[0] as c:
                c.recv(4096); c.sendall(head + body[:len(body) // 2])
        threading.Thread(target=serve).start()
        got = subprocess.run(['usr/bin/wget', '-qO-', '--no-proxy', '--tries=1', '--compression=auto',
                              'http://127.0.0.1:%d/' % server.getsockname()[1]], capture_output=True, timeout=30)
        print(coding, framing, 'exit', got.returncode, 'whole' if got.stdout == text else 'short')
PYTHON
diff - seen <<'EXPECTED'
identity length exit 4 short
identity chunked exit 0 short
gzip length exit 0 short
gzip chunked exit 0 short
EXPECTED
