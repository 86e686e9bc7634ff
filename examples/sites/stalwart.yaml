# Stalwart mail server: it terminates TLS itself, and gets the client's address by the PROXY protocol.
listeners:
  smtp: { bind: ":25", protocol: tcp, pool: smtp }
  submissions: { bind: ":465", protocol: tcp, pool: submissions }
  imaps: { bind: ":993", protocol: tcp, pool: imaps }
  pop3s: { bind: ":995", protocol: tcp, pool: pop3s }
  sieve: { bind: ":4190", protocol: tcp, pool: sieve }
  https: { bind: ":443", protocol: tcp, pool: https }
pools:
  smtp: { proxy_protocol: v2, backends: ["127.0.0.1:10025"] }
  submissions: { proxy_protocol: v2, backends: ["127.0.0.1:10465"] }
  imaps: { proxy_protocol: v2, backends: ["127.0.0.1:10993"] }
  pop3s: { proxy_protocol: v2, backends: ["127.0.0.1:10995"] }
  sieve: { proxy_protocol: v2, backends: ["127.0.0.1:14190"] }
  https: { proxy_protocol: v2, backends: ["127.0.0.1:10443"] }
