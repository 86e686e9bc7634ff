# OpenStack with Kolla: one service of each kind. Further APIs are like Keystone.
listeners:
  redirect: { bind: "192.0.2.10:80" }
  horizon: { bind: "192.0.2.10:443", protocol: https, tls: &tls { certificates: [cert: /etc/lbd/site.pem] } }
  keystone: { bind: "192.0.2.10:5000", protocol: https, tls: *tls }
  keystone-internal: { bind: "10.0.0.10:5000" }
  logs: { bind: "10.0.0.10:5601", filters: [basic_auth: { file: /etc/lbd/users.htpasswd }] }
  mariadb: { bind: "10.0.0.10:3306", protocol: tcp, pool: mariadb }
  rabbitmq: { bind: "10.0.0.10:15672" }
routes:
  - { match: { listener: redirect }, redirect: { scheme: https, status: 301 } }
  - { match: { listener: horizon }, pool: horizon }
  - { match: { listener: [keystone, keystone-internal] }, pool: keystone }
  - { match: { listener: logs }, pool: logs }
  - { match: { listener: rabbitmq }, pool: rabbitmq }
pools:
  horizon: { balance: maglev, check: { tcp: true }, backends: ["10.0.1.1:8080", "10.0.1.2:8080"] }
  keystone: { tls: { ca: /etc/lbd/ca.pem }, check: { tcp: true }, backends: ["10.0.1.1:5000", "10.0.1.2:5000"] }
  logs: { check: { tcp: true }, backends: ["10.0.1.1:5601", "10.0.1.2:5601"] }
  rabbitmq:
    check: { http: /api/overview, headers: { authorization: "Basic bW9uaXRvcjpleGFtcGxl" } }
    backends: ["10.0.1.1:15672", "10.0.1.2:15672"]
  mariadb: # Galera with one writer
    balance: first
    check: { mysql: lbd_check }
    backends: ["control1:3306", "control2:3306", "control3:3306"]
