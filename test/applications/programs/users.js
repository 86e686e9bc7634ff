// The users of the site: users.js DIR PSQL. Each action writes a line of JSON to descriptor 3. Users
// repeat no action, so they notice every failure that their programs do not hide.
import { execFile, spawn } from 'node:child_process'
import { createHash, randomBytes, X509Certificate } from 'node:crypto'
import { readFileSync, writeFileSync, writeSync } from 'node:fs'
import { createInterface } from 'node:readline'
import { setTimeout as sleep } from 'node:timers/promises'
import { promisify } from 'node:util'
import grpc from '@grpc/grpc-js'
import { loadSync } from '@grpc/proto-loader'
import puppeteer from 'puppeteer-core'

const [dir, psql] = process.argv.slice(2)
const vip = '10.88.0.50'
const timeout = 60_000 // milliseconds; Socket.IO needs 45 s to detect a silent connection
const visitTime = 8_000 // less than the 15 s for which a drained backend keeps its sessions

const report = line => writeSync(3, JSON.stringify({ began: Date.now(), ended: Date.now(), ...line }) + '\n')
const run = (program, ...args) => promisify(execFile)(program, args, { timeout })
  .then(result => result.stdout, error => Promise.reject(new Error(error.stderr || 'no response')))

const inProgress = [] // start times, oldest first

// act executes and reports an action, and returns whether it succeeded.
async function act(user, action, pause = 500) {
  const began = Date.now()
  inProgress.push(began)
  const error = await action().then(() => null, error => error)
  report({ user, began, oldest: inProgress[0], kind: error ? error.kind ?? 'error' : '', detail: error?.message })
  inProgress.splice(inProgress.indexOf(began), 1)
  await sleep(pause)
  return !error
}

function expect(got, want, kind) {
  if (got !== want) throw Object.assign(new Error(`got ${got}, want ${want}`), { kind })
}

function checkStatus(response) {
  if (!response) throw new Error('the browser shows an error page')
  if (response.status() >= 400) throw new Error(`status ${response.status()} for ${response.url()}`)
}

async function submit(page) {
  const [response] = await Promise.all([page.waitForNavigation(), page.$eval('button', button => button.click())])
  if (page.url().startsWith('chrome-error:')) throw new Error(await page.$eval('.error-code', e => e.textContent))
  checkStatus(response)
}

// signIn takes three actions: the page, the sign-in form and the consent.
async function signIn(page, name, path) {
  return await act('sign-on', async () => checkStatus(await page.goto(`https://shop.example${path}`)), 0) &&
    await act('sign-on', async () => {
      await page.$$eval('input[required]', (inputs, name) => inputs.forEach(input => input.value = name), name)
      await submit(page)
    }, 0) &&
    await act('sign-on', () => submit(page), 0)
}

async function newPage() {
  const page = await (await browser.createBrowserContext()).newPage()
  page.setDefaultTimeout(timeout)
  return page
}

// One customer after the other uses a browser, which keeps its connections.
async function shop(name) {
  const page = await newPage()
  const devtools = await page.createCDPSession()
  for (let visit = 0; ; visit++) {
    await devtools.send('Network.clearBrowserCookies')
    let ok = await signIn(page, name + visit, '/cart')
    for (let items = 1, end = Date.now() + visitTime; ok && Date.now() < end; items++) {
      ok = await act('shop', async () => {
        await submit(page)
        const [user, cart] = await page.$$eval('h1, output', all => all.map(e => e.textContent))
        expect(user, `${name}${visit}@shop.example`, 'wrong identity')
        expect(cart, `${items}`, 'lost session')
      }, 1000)
    }
    await sleep(500)
  }
}

// Two users keep the chat open, and write in turn. A message counts when the other one sees it.
async function chat() {
  const members = []
  for (const name of ['carol', 'dave']) {
    const page = await newPage()
    if (!await signIn(page, name, '/chat')) throw new Error(`${name} cannot open the chat`)
    await page.waitForFunction('socket.io.engine.transport.name === "websocket"', { polling: 100 })
    page.on('console', line => line.type() === 'info' && report({ user: 'chat', kind: 'reconnect', detail: line.text() }))
    members.push({ name, page })
  }
  for (let n = 0; ; n++) {
    const [from, to] = members.reverse()
    await act('chat', async () => {
      await from.page.evaluate(`void socket.emit('message', 'm${n}')`)
      const author = await to.page.waitForFunction(`document.getElementById('m${n}')?.title`, { polling: 'mutation' })
      expect(await author.jsonValue(), `${from.name}@shop.example`, 'wrong identity')
    })
  }
}

const curl = (...args) => run('curl', '-sS', '--fail', '--cacert', `${dir}/ca.pem`, '--connect-to', `::${vip}:`, ...args)

async function upload(version) {
  const body = randomBytes(1 << 18).toString('hex'), file = `${dir}/upload${version}`
  writeFileSync(file, body)
  for (;;) {
    await act('curl', async () => {
      const out = await curl(version, '--oauth2-bearer', token, '-H', 'x-user: other', '--data-binary', `@${file}`,
        '-w', '%header{x-user}', 'https://api.example/api/echo')
      expect(out.startsWith(body), true, 'wrong result')
      expect(out.slice(body.length), 'robot', 'wrong identity')
    }, 1000)
  }
}

// One channel has calls, and overlapping streams of a second.
function callStock() {
  const { Stock } = grpc.loadPackageDefinition(loadSync('stock.proto')).shop
  const client = new Stock(`${vip}:443`, grpc.credentials.createSsl(readFileSync(`${dir}/ca.pem`)),
    { 'grpc.ssl_target_name_override': 'api.example', 'grpc.default_authority': 'api.example' })
  const options = () => [grpc.Metadata.fromHttp2Headers({ authorization: `Bearer ${token}` }), { deadline: Date.now() + timeout }]
  const get = async () => expect((await promisify(client.get).call(client, { number: 1 }, ...options())).user, 'robot', 'wrong identity')
  const watch = async () => {
    const items = await client.watch({ number: 10 }, ...options()).toArray()
    expect(items.map(item => item.number).join(''), '0123456789', 'wrong result')
  }
  return [[get, 100], [watch, 100], [watch, 170]].map(async ([call, pause]) => {
    for (;;) await act('gRPC', call, pause)
  })
}

const database = ['-XqAt', `host=db.example hostaddr=${vip} user=postgres sslnegotiation=direct sslmode=verify-full sslrootcert=${dir}/ca.pem`]

async function query() {
  for (let n = 0; ; n++) {
    await act('psql', async () => expect(await run(psql, ...database, '-c', `insert into orders values (${n}) returning id`), `${n}\n`, 'wrong result'))
  }
}

// This user never closes psql, and starts it again after an error.
async function keepSession() {
  for (;;) {
    const child = spawn(psql, database, { stdio: ['pipe', 'pipe', 'inherit'] })
    const lines = createInterface(child.stdout)[Symbol.asyncIterator]()
    child.stdin.on('error', () => {}) // the missing response reports it
    const ask = async () => {
      child.stdin.write('select 1;\n')
      const line = await Promise.race([lines.next(), sleep(timeout, { done: true })])
      if (line.done) throw new Error('psql lost its connection')
    }
    while (await act('open psql', ask));
    child.kill()
  }
}

const key = new X509Certificate(readFileSync(`${dir}/site.pem`)).publicKey.export({ type: 'spki', format: 'der' })
const browser = await puppeteer.launch({
  executablePath: (await run('which', 'chromium')).trim(),
  userDataDir: `${dir}/chromium`,
  timeout: 2 * timeout,
  defaultViewport: { width: 320, height: 200 },
  args: ['--no-sandbox', '--disable-gpu', '--disable-site-isolation-trials', '--disable-features=BackForwardCache,RenderDocument', // saves CPU time
    `--host-resolver-rules=MAP *.example ${vip}, MAP * ~NOTFOUND`,
    `--ignore-certificate-errors-spki-list=${createHash('sha256').update(key).digest('base64')}`],
})
const { access_token: token } = JSON.parse(await curl('-u', 'robot:robot', '-d', 'grant_type=client_credentials&resource=https://api.example', 'https://id.example/token'))
await Promise.all([shop('alice'), shop('bob'), chat(), upload('--http1.1'), upload('--http2'), ...callStock(), query(), keepSession()])
