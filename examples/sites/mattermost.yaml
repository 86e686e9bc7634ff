# Mattermost: TLS, limits for uploads, policies for browsers, and a cache.
# Differs: only /static is cached, and its requests have the client's address only in X-Forwarded-For, not in X-Real-IP.
listeners:
  plain: { bind: ":80" }
  web:
    bind: ":443"
    protocol: https
    tls: { certificates: [acme: chat.example] }
    timeout: { request: 10m }
    filters:
      - compress
      - body: { max: 100MiB }
      - headers:
          response:
            set:
              strict-transport-security: max-age=63072000
              permissions-policy: interest-cohort=()
              referrer-policy: no-referrer
              x-content-type-options: nosniff
              x-frame-options: SAMEORIGIN
              x-robots-tag: noindex
              x-xss-protection: 1; mode=block
routes:
  - { match: { listener: plain }, redirect: { scheme: https, status: 301 } }
  - { match: { path: /static }, filters: [cache], pool: mattermost }
  - { filters: [headers: { request: { set: { x-real-ip: "{client}" } } }], pool: mattermost }
pools:
  mattermost: { backends: ["mattermost:8065"] }
