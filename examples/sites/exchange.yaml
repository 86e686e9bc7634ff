# Microsoft Exchange: each web service has its own health check, and a client stays on one server. NTLM needs no setting.
listeners:
  plain: { bind: ":80" }
  web:
    bind: ":443"
    protocol: https
    tls: { certificates: [cert: /etc/lbd/site.pem] }
    timeout: { request: 5m, idle: 5m } # clients wait for new mail
    filters:
      - headers:
          response:
            set:
              strict-transport-security: max-age=31536000; includeSubDomains; preload
              x-content-type-options: nosniff
              x-frame-options: SAMEORIGIN
              x-xss-protection: 1; mode=block
  smtp: { bind: ":25", protocol: tcp, pool: smtp }
routes:
  - { match: { path: ['~(?i)\.(asp|cgi|pl|exe)$', "~(?i)^/(aspnet_client|powershell)/"] }, respond: { status: 403 } }
  - { match: { listener: plain }, redirect: { scheme: https, status: 301 } }
  - { match: { path: /.well-known/acme-challenge/ }, pool: certbot }
  - { match: { path: "~(?i)^/autodiscover" }, pool: autodiscover }
  - { match: { path: "~(?i)^/mapi" }, pool: mapi }
  - { match: { path: "~(?i)^/owa" }, pool: owa }
  - { match: { path: "~(?i)^/microsoft-server-activesync" }, pool: activesync }
  - { match: { path: "~(?i)^/ews" }, pool: ews }
pools:
  owa:
    balance: maglev
    tls: &tls { ca: /etc/lbd/ca.pem, server_name: mail.example }
    check: { http: /owa/healthcheck.htm }
    backends: &servers ["10.0.1.1:443", "10.0.1.2:443"]
  autodiscover: { balance: maglev, tls: *tls, check: { http: /autodiscover/healthcheck.htm }, backends: *servers }
  mapi: { balance: maglev, tls: *tls, check: { http: /mapi/healthcheck.htm }, backends: *servers }
  activesync: { balance: maglev, tls: *tls, check: { http: /microsoft-server-activesync/healthcheck.htm }, backends: *servers }
  ews: { balance: maglev, tls: *tls, check: { http: /ews/healthcheck.htm }, backends: *servers }
  certbot: { backends: ["127.0.0.1:8888"] }
  smtp: { balance: maglev, check: { tcp: true }, backends: [{ address: "10.0.1.1:25", weight: 3 }, "10.0.1.2:25"] }
