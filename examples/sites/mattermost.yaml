# Mattermost: TLS, limits for uploads, policies for browsers, and a cache.
proxy_headers: { real_ip: true }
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
  - { filters: [cache], pool: mattermost }
pools:
  mattermost: { backends: ["mattermost:8065"] }
