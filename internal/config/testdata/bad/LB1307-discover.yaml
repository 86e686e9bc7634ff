admin: { socket: /run/lbd/lbd.sock, read_only_socket: lbd-ro.sock }
pools:
  none: { discover: {} }
  both: { discover: { dns: "app.internal:80", file: /etc/lbd/app.yaml } }
  address: { discover: { dns: "10.0.0.1:80" } }
  portless: { discover: { dns: app.internal } }
  zero: { discover: { dns: "app.internal:0" } }
  spaces: { discover: { srv: "_http._tcp app" } }
  relative: { discover: { file: app.yaml } }
  local: { discover: { http: "ftp://inventory.internal/shop.json" } }
  asked: { discover: { file: /etc/lbd/app.yaml, servers: ["10.0.0.53:53"] } }
  server: { discover: { srv: app.internal, servers: ["0.0.0.0:53", "10.0.0.53"] } }
  token: { discover: { dns: "app.internal:80", token_file: /etc/lbd/token } }
  pair: { discover: { consul: web, token_file: token, cert: /etc/lbd/consul.pem } }
  place: { discover: { http: "http://inventory.internal/shop.json", url: "http://inventory.internal" } }
  api: { discover: { consul: web, url: ["10.0.0.1:8500", "http://10.0.0.1:8500?dc=a"] } }
  sockets: { discover: { consul: web, url: ["unix:/run/consul.sock", "http://10.0.0.1:8500"] } }
  nameless: { tls: {}, discover: { srv: app.internal } }
  mixed: { tls: {}, discover: { dns: "app.internal:443" }, backends: ["10.0.0.1:443"] }
