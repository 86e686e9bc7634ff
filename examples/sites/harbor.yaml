# Harbor: the portal, the API and the registry behind one name. Cookies become secure, and internal paths are hidden.
listeners:
  plain: { bind: ":8080" }
  web:
    bind: ":8443"
    protocol: https
    tls: { certificates: [cert: /etc/lbd/site.pem] }
    filters:
      - headers:
          request: { set: { x-real-ip: "{client}" } }
          response:
            set:
              strict-transport-security: max-age=31536000; includeSubdomains; preload
              x-frame-options: DENY
              content-security-policy: frame-ancestors 'none'
routes:
  - { match: { listener: plain }, redirect: { scheme: https, host: registry.example } }
  - { match: { path: [/v1/, "~^/service/notifications"] }, respond: { status: 404 } }
  - { match: { path: /v2/ }, timeout: { request: 15m, idle: 15m }, pool: core }
  - match: { path: [/api/, /c/, /service/] }
    filters: [headers: { response: { replace: { set-cookie: { regex: $, to: "; Secure" } } } }]
    pool: core
  - filters: [headers: { response: { replace: { set-cookie: { regex: $, to: "; HttpOnly; Secure" } } } }]
    pool: portal
pools:
  core: { backends: ["core:8080"] }
  portal: { backends: ["portal:8080"] }
