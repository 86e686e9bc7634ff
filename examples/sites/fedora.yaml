# Fedora's infrastructure: a port for each application, behind web servers. One application of each kind.
listeners:
  wiki: { bind: ":10001", timeout: &slow { request: 500s }, filters: &sorry [error_page: { file: /etc/lbd/sorry.html, status: 503 }] }
  identity: { bind: ":10053", timeout: *slow, filters: *sorry }
  packages: { bind: ":10062", timeout: *slow, filters: *sorry }
  kerberos: { bind: ":1088", protocol: tcp, idle_timeout: 24h, pool: kerberos }
  amqp: { bind: [":5671", ":15671"], protocol: tcp, pool: rabbitmq }
  kubernetes: { bind: ":6443", protocol: tcp, pool: kubernetes }
trusted: [127.0.0.1/32] # the web server in front
routes:
  - { match: { listener: wiki }, pool: wiki }
  - { match: { listener: identity }, pool: identity }
  - { match: { listener: packages }, pool: packages }
pools:
  wiki:
    balance: maglev
    hash: { header: appserver }
    check: { http: /wiki/Main_Page, expect: 200-399 }
    backends: ["wiki1:80", "wiki2:80"]
  identity: # the servers share no sessions
    balance: first
    tls: { ca: /etc/lbd/ca.pem }
    check: { http: /ipa/ui/, expect: 200-399 }
    backends: ["ipa1:443", "ipa2:443", "ipa3:443"]
  packages: # each file is in the cache of one server
    balance: maglev
    hash: { key: "{path}" }
    check: { http: /, expect: 200-399 }
    backends: ["packages1:80", "packages2:80"]
  kerberos: { backends: ["ipa1:88", "ipa2:88", "ipa3:88"] }
  rabbitmq: { backends: ["rabbit1:5671", "rabbit2:5671", "rabbit3:5671"] }
  kubernetes: { check: { tcp: true }, backends: ["control1:6443", "control2:6443", "control3:6443"] }
