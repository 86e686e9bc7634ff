# Odoo: TLS, a separate process for WebSockets, and a secure session cookie.
listeners:
  plain: { bind: ":80" }
  web:
    bind: ":443"
    protocol: https
    tls: { certificates: [cert: /etc/lbd/site.pem] }
    timeout: { request: 12m }
    filters:
      - compress
      - headers:
          request: { set: { x-real-ip: "{client}" } }
          response:
            replace: { set-cookie: { regex: "^session_id=.*", to: "$0; Secure; SameSite=Lax" } }
            set: { strict-transport-security: max-age=31536000; includeSubDomains }
routes:
  - { match: { listener: plain }, redirect: { scheme: https, status: 301 } }
  - { match: { path: /websocket }, pool: chat }
  - pool: odoo
pools:
  odoo: { backends: ["127.0.0.1:8069"], buffer: true } # a slow client occupies no worker process
  chat: { backends: ["127.0.0.1:8072"] }
