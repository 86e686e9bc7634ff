#!/bin/bash
# After SIGTERM, aiohttp gives the handlers in progress time to complete, 60 s by default. An expert expects
# that an upload completes in this time, as with uvicorn, gunicorn, Granian, Hypercorn and Sanic. A handler that
# already has its body does complete. But from the signal on, aiohttp reads and discards all further bytes of
# request bodies. The client sends its whole body without an error, and receives no response: aiohttp cancels the
# handler when the time is over. Behind a proxy that streams request bodies, each deployment loses the uploads in
# progress, and a longer time-out only delays the error and the exit.
# Version: aiohttp 3.14.5. Output:
#   body complete before SIGTERM: HTTP/1.1 200 OK, stored 10 bytes
#   body complete after SIGTERM: closed without a response
set -euo pipefail
dir=$(mktemp -d)
trap 'rm -rf "$dir"' EXIT
cd "$dir"
export PYTHONPATH=$dir/python PIP_ROOT_USER_ACTION=ignore PIP_DISABLE_PIP_VERSION_CHECK=1
python3 -m pip -q install --no-compile --target python aiohttp==3.14.5

cat >server.py <<'PYTHON'
import asyncio, aiohttp.web

stopping = asyncio.Event()

async def upload(request):
    print("handler runs")
    body = await request.read()
    await stopping.wait()
    return aiohttp.web.Response(text=f"stored {len(body)} bytes")

async def on_shutdown(app):
    stopping.set()
    print("shutdown begins")

app = aiohttp.web.Application()
app.router.add_post("/", upload)
app.on_shutdown.append(on_shutdown)
aiohttp.web.run_app(app, path="server.sock", shutdown_timeout=5, print=lambda _: print("ready"))
PYTHON

timeout 120 python3 - <<'PYTHON' | tee output
import socket, subprocess, sys

for moment, first, rest in ("before", b"0123456789", b""), ("after", b"01234", b"56789"):
    with subprocess.Popen([sys.executable, "-u", "server.py"], stdout=subprocess.PIPE) as server:
        assert server.stdout.readline() == b"ready\n"
        client = socket.socket(socket.AF_UNIX)
        client.connect("server.sock")
        client.sendall(b"POST / HTTP/1.1\r\nHost: shop\r\nContent-Length: 10\r\n\r\n" + first)
        assert server.stdout.readline() == b"handler runs\n"
        server.terminate()
        assert server.stdout.readline() == b"shutdown begins\n"
        if rest:
            client.sendall(rest)
        lines = client.makefile().read().splitlines()
        print(f"body complete {moment} SIGTERM:", f"{lines[0]}, {lines[-1]}" if lines else "closed without a response")
PYTHON
grep -q 'before SIGTERM: HTTP/1.1 200 OK, stored 10 bytes' output
grep -q 'after SIGTERM: closed without a response' output
