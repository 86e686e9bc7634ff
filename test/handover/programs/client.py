"""client.py MODE URL sends its input and prints what it receives."""
import http.client, os, select, socket, ssl, sys, urllib.parse

mode, url = sys.argv[1], urllib.parse.urlsplit(sys.argv[2])
lines = sys.stdin.buffer
context = ssl.create_default_context(cafile=os.environ['CA'])
if 'CERTIFICATE' in os.environ:
    context.load_cert_chain(os.environ['CERTIFICATE'])


def show(data):
    sys.stdout.buffer.write(data)
    sys.stdout.buffer.flush()


def channel():
    import grpc
    return grpc.secure_channel(url.netloc, grpc.ssl_channel_credentials(open(os.environ['CA'], 'rb').read()))


if mode == 'bytes':
    with context.wrap_socket(socket.create_connection((url.hostname, url.port)), server_hostname=url.hostname) as s:
        replies = s.makefile('rb')
        for line in lines:
            s.sendall(line)
            show(replies.readline() or sys.exit('closed'))
elif mode == 'requests':
    c = http.client.HTTPSConnection(url.netloc, context=context)
    for line in lines:
        if c.sock and select.select([c.sock], [], [], 0)[0]:  # closed while idle: connect again, as urllib3 does
            c.close()
        c.request('POST', url.path, line)
        show(c.getresponse().read())
elif mode == 'download':
    c = http.client.HTTPSConnection(url.netloc, context=context)
    c.request('GET', url.path)
    response = c.getresponse()
    while data := response.read1():
        show(data)
elif mode == 'stream':
    with channel() as c:
        for reply in c.stream_stream(url.path)(iter(lambda: os.read(0, 1 << 16), b'')):
            show(reply)
elif mode == 'unary':
    with channel() as c:
        for line in lines:
            show(c.unary_unary(url.path)(line))
