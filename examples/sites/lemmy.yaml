# Lemmy: one URL is a page for browsers and an object of ActivityPub for other servers.
listeners:
  web:
    bind: [":1236", ":8536"]
    filters: [body: { max: 20MiB }, headers: { request: { set: { x-forwarded-for: "{client}" } } }]
trusted: { from: [172.16.0.0/12], header: x-real-ip } # the proxy that terminates TLS
routes:
  - { match: { path: =/.well-known/security.txt }, pool: ui }
  - { match: { path: '~^/(api|pictrs|feeds|nodeinfo|\.well-known|version|sitemap\.xml)' }, pool: lemmy }
  - { match: { path: "~^(/.+)/$" }, redirect: { path: "{1}", query: keep, status: 301 } }
  - { match: { method: [GET, HEAD], not: { header: { accept: '~application/(activity|ld)\+json' } } }, pool: ui }
  - pool: lemmy
pools:
  lemmy: { backends: ["lemmy-api:8536"] }
  ui: { backends: ["lemmy-ui:1234"] }
