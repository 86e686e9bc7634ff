#!/bin/bash
# After SIGTERM, MinIO responds to some requests in progress with 499 ClientDisconnected, although their clients are
# connected. An expert expects that it completes them, or responds with 503. boto3 repeats a request after a 503, but
# not after a 499, so a rolling restart fails requests, and the logs blame the clients.
# Versions: MinIO RELEASE.2025-01-20T14-49-07Z, boto3 1.26. Output:
#   499 ClientDisconnected after 0 retries
# Needs minio (conda-forge: minio-server) and python3-boto3.
set -euo pipefail
dir=$(mktemp -d)
trap 'rm -rf "$dir"' EXIT
cd "$dir"

cat >stop.py <<'PY'
import concurrent.futures, os, socket, subprocess, sys, time
import boto3, botocore.exceptions

with socket.create_server(("127.0.0.1", 0)) as free:
    address = "127.0.0.1:%d" % free.getsockname()[1]
s3 = boto3.client("s3", "us-east-1", endpoint_url="http://" + address, aws_access_key_id="minioadmin", aws_secret_access_key="minioadmin")


def start():
    return subprocess.Popen(["minio", "server", "--certs-dir", "certs", "--address", address, "data"], stdout=subprocess.DEVNULL,
                            stderr=subprocess.DEVNULL, env=dict(os.environ, MINIO_UPDATE="off", MINIO_BROWSER="off"))


def write(key):
    while not done:
        try:
            s3.put_object(Bucket="files", Key=key, Body=bytes(1 << 20))
        except botocore.exceptions.ClientError as error:
            about = error.response["ResponseMetadata"]
            if about["HTTPStatusCode"] == 499:
                return f"499 {error.response['Error']['Code']} after {about['RetryAttempts']} retries"
        except botocore.exceptions.BotoCoreError:
            pass


server, done = start(), False
try:
    time.sleep(5)
    s3.create_bucket(Bucket="files")
    writers = [pool.submit(write, key) for pool in [concurrent.futures.ThreadPoolExecutor(8)] for key in "abcdefgh"]
    for _ in range(15):
        time.sleep(4)
        server.terminate()
        server.wait()
        server = start()
        for writer in concurrent.futures.wait(writers, 1).done:
            print(writer.result())
            sys.exit()
    sys.exit("no 499 in 15 restarts")
finally:
    done = True
    server.kill()
PY
/usr/bin/python3 stop.py
