"""Runs the function that the argument names against the bucket "files". Only load prints anything after a success."""
import concurrent.futures
import io
import os
import sys
import urllib.error
import urllib.request

import boto3
import botocore.config
import botocore.exceptions


def client(host, password="password"):
    config = botocore.config.Config(signature_version="s3v4", retries={"total_max_attempts": 1}, proxies={})
    return boto3.client("s3", "us-east-1", endpoint_url=f"http://{host}:9000", config=config,
                        aws_access_key_id="admin", aws_secret_access_key=password)


s3, direct = client("192.0.2.10"), client("minio1")
fetch = urllib.request.build_opener(urllib.request.ProxyHandler({})).open


def read(source, key):
    return source.get_object(Bucket="files", Key=key)["Body"].read()


def sign(operation, key):
    return s3.generate_presigned_url(operation, {"Bucket": "files", "Key": key})


def multipart():
    data, copy = os.urandom(40 << 20), io.BytesIO()
    s3.upload_fileobj(io.BytesIO(data), "files", "parts")
    assert s3.head_object(Bucket="files", Key="parts")["ETag"].endswith('-5"')
    s3.download_fileobj("files", "parts", copy)
    assert copy.getvalue() == data


def presigned():
    fetch(urllib.request.Request(sign("put_object", "signed"), b"text", {"Content-Type": "text/plain"}, method="PUT"))
    url = sign("get_object", "signed")
    assert fetch(url).read() == b"text"
    try:
        fetch(url.replace("/signed", "/parts"))
    except urllib.error.HTTPError as error:
        assert b"SignatureDoesNotMatch" in error.read()
    else:
        sys.exit("a changed URL was accepted")


def metadata():
    want = {"build_id": "7", "spaces": "a  b"}
    s3.put_object(Bucket="files", Key="metadata", Body=b"text", Metadata=want)
    got = s3.head_object(Bucket="files", Key="metadata")["Metadata"]
    assert {key.lower(): value for key, value in got.items()} == want, got


def names():
    for name in ["a b", "a+b", "100%", "a%2Fb", "..%2Fb", "a/..;/b", "a;b=c", "a?b#c&d", "a\\b", "dot.", "a..b", "日本語/ä🙂",
                 "~!$'()*,:@[]{}|^`\"<>", "tab\tbed", "/".join(["ä" * 100] * 4)]:
        key, data = "names/" + name, name.encode()
        s3.put_object(Bucket="files", Key=key, Body=data)
        s3.copy_object(Bucket="files", Key=key + "2", CopySource={"Bucket": "files", "Key": key})
        assert read(direct, key) == read(s3, key + "2") == fetch(sign("get_object", key)).read() == data, name
        assert s3.list_objects_v2(Bucket="files", Prefix=key)["Contents"][0]["Key"] == key, name


def expect_continue():
    stranger = client("192.0.2.10", "wrong password")
    for size in [0, 1, 0, 4 << 20] * 3:
        s3.put_object(Bucket="files", Key="expect", Body=io.BytesIO(bytes(size)))
        assert read(s3, "expect") == bytes(size)
        try:
            stranger.put_object(Bucket="files", Key="expect", Body=io.BytesIO(bytes(size)))
        except botocore.exceptions.ClientError as error:
            assert error.response["Error"]["Code"] == "SignatureDoesNotMatch", error
        else:
            sys.exit("a wrong password was accepted")


def load():
    def repeat(key):
        while True:
            data = os.urandom(16 << 10)
            try:
                s3.put_object(Bucket="files", Key=key, Body=data)
                result = "ok" if read(s3, key) == data else "wrong data"
            except Exception as error:
                result = repr(error)
            os.write(1, f"{result}\n".encode())

    list(concurrent.futures.ThreadPoolExecutor(4).map(repeat, "abcd"))


globals()[sys.argv[1]]()
