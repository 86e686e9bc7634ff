// Instance N of the application: a shop with sessions in memory and a chat on port 8000+N, and
// a gRPC service on port 9000+N. It has no code for a graceful shutdown.
import grpc from '@grpc/grpc-js'
import { loadSync } from '@grpc/proto-loader'
import express from 'express'
import session from 'express-session'
import pg from 'pg'
import { Server } from 'socket.io'

const instance = Number(process.argv[2])
const db = new pg.Pool({ host: '10.88.0.101', user: 'postgres' })

const app = express().set('trust proxy', true)
app.get(['/healthz', '/favicon.ico'], (_, res) => res.end())
app.get('/style.css', (_, res) => res.type('css').set('cache-control', 'public, max-age=5').send('h1 { color: teal }'))
app.post('/api/echo', express.raw({ type: '*/*', limit: '8mb' }), (req, res) => res.set('x-user', req.get('x-user')).send(req.body))
app.use(session({ secret: 'shop', resave: false, saveUninitialized: true, cookie: { secure: true } }))
app.get('/cart', (req, res) => {
  req.session.items ??= 0
  res.send(`<!doctype html><link rel=stylesheet href=/style.css><h1>${req.get('x-auth-request-email')}</h1>
    <output>${req.session.items}</output><form method=post><button>Add</button></form>`)
})
app.post('/cart', (req, res) => {
  req.session.items++ // NaN without a session
  res.redirect(303, '/cart')
})
app.get('/chat', (_, res) => res.sendFile('chat.html', { root: '.' }))

// The chat follows the tutorial of Socket.IO: clients repeat messages until they are stored, and get
// the missed ones after they reconnect. Its handshake needs sticky sessions.
const chat = new Server(app.listen(8000 + instance))
chat.on('connection', async socket => {
  socket.on('message', async (text, acknowledge) => {
    await db.query(`with m as (insert into messages (author, text) values ($1, $2) on conflict do nothing returning *)
      select pg_notify('chat', row_to_json(m)::text) from m`, [socket.handshake.headers['x-auth-request-email'], text])
    acknowledge()
  })
  const missed = await db.query('select * from messages where id > $1 order by id', [socket.handshake.auth.last])
  missed.rows.forEach(message => socket.emit('message', message))
})
const listener = await db.connect()
listener.on('notification', n => chat.emit('message', JSON.parse(n.payload)))
await listener.query('listen chat')

const rpc = new grpc.Server()
rpc.addService(loadSync('stock.proto')['shop.Stock'], {
  get: (call, reply) => reply(null, { number: call.request.number, user: call.metadata.get('x-user')[0] }),
  watch(call) {
    let number = 0
    const timer = setInterval(() => number < call.request.number ? call.write({ number: number++ }) : call.end(), 100)
    call.on('close', () => clearInterval(timer))
  },
})
rpc.bindAsync(`10.88.0.101:${9000 + instance}`, grpc.ServerCredentials.createInsecure(), error => {
  if (error) throw error
})
