# python.org: sites from Consul, which clients reach directly or through a CDN with a secret token. One site of each kind.
listeners:
  plain: { bind: ":20000" }
  web: { bind: ":20001", protocol: https, tls: &tls { certificates: [directory: /etc/lbd/certs] } }
  cdn:
    bind: ":20004"
    protocol: https
    tls: *tls
    filters: # the CDN sends Fastly-SSL if its client used TLS
      - headers: { request: { set: { x-forwarded-proto: "http{header.fastly-ssl}" } } }
      - headers: { request: { remove: ["fastly-*"], replace: { x-forwarded-proto: { regex: "^http.+", to: https } } } }
  ssh: { bind: ":20100", protocol: tcp, pool: ssh }
  smtp: { bind: ":20101", protocol: tcp, pool: smtp }
trusted: { from: [file: /etc/lbd/cdn.lst], header: fastly-client-ip }
routes:
  - { match: { path: =/_status }, respond: { status: 200 } }
  - { match: { listener: cdn, not: { header: { fastly-token: "${CDN_TOKEN}" } } }, respond: { status: 403 } }
  - { match: { listener: plain }, redirect: { scheme: https, status: 301 } }
  - match: { host: old.example }
    filters: [&hsts { headers: { response: { set: { strict-transport-security: max-age=315360000; includeSubDomains; preload } } } }]
    redirect: { host: www.example, status: 301 }
  - { match: { host: www.example, path: "~(?i)^/ftp/" }, filters: [*hsts], pool: downloads }
  - { match: { host: bugs.example }, filters: [*hsts, headers: { request: { set: { x-client-ip: "{client}" } } }], pool: bugs }
pools:
  downloads:
    discover: { consul: downloads }
    tls: { ca: /etc/lbd/ca.pem, server_name: downloads.internal }
    check: { http: /_check, method: HEAD }
  bugs:
    discover: { consul: bugs }
    tls: { ca: /etc/lbd/ca.pem, server_name: bugs.internal }
    check: { http: /, method: OPTIONS, expect: 200-399 }
  ssh: { discover: { consul: ssh }, check: { tcp: true } }
  smtp: { discover: { consul: smtp }, check: { tcp: true }, proxy_protocol: v1 }
