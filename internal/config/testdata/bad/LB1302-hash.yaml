pools:
  a: { backends: [], balance: random, hash: { header: x-user, client: true } }
  b: { backends: [], balance: maglev, hash: { client: false } }
  c: { backends: [], balance: ring_hash, hash: { cookie: "a b" } }
  fine: { backends: [], balance: maglev }
  z: { backends: [], balance: maglev, hash: { key: path } }
