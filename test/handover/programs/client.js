// client.js MODE URL sends its input and prints what it receives.
const fs = require('fs'), http2 = require('http2'), readline = require('readline');
const [mode, url] = process.argv.slice(2), { origin, pathname } = new URL(url), ca = fs.readFileSync(process.env.CA);
const lines = () => readline.createInterface({ input: process.stdin });
const fail = error => { console.error(`${error}`); process.exit(1); };
process.on('uncaughtException', fail);

let session;
function request(method, body) {
  if (!session || session.closed || session.destroyed) session = http2.connect(origin, { ca });
  const stream = session.request({ ':method': method, ':path': pathname }).end(body);
  stream.on('response', head => head[':status'] == 200 || fail(`status ${head[':status']}`));
  stream.on('data', data => process.stdout.write(data));
  return stream.on('close', () => stream.rstCode && fail(`reset with ${stream.rstCode}`));
}

({
  requests: () => lines().on('line', line => request('POST', line + '\n')).on('close', () => session.close()),
  download: () => request('GET').on('close', () => session.close()),
  websocket() {
    const socket = new (require('ws'))(url.replace('https', 'wss'), { ca, origin });
    socket.on('open', () => lines().on('line', line => socket.send(line + '\n')).on('close', () => socket.close(1000)));
    socket.on('message', data => process.stdout.write(data));
    socket.on('close', code => fail(`closed with ${code}`));
  },
})[mode]();
