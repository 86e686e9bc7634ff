# Authelia: its portal, and two applications that need a sign-on.
listeners:
  web: { bind: ":443", protocol: https, tls: { certificates: [cert: /etc/lbd/site.pem] } }
routes:
  - { match: { host: auth.example }, pool: authelia }
  - match: { host: cloud.example }
    filters: &sign-on
      - forward_auth:
          pool: authelia
          path: /api/authz/forward-auth
          copy: [remote-user, remote-groups, remote-name, remote-email]
    pool: cloud
  - { match: { host: start.example }, filters: *sign-on, pool: start }
pools:
  authelia: { backends: ["authelia:9091"] }
  cloud: { tls: { insecure: true }, backends: ["cloud:443"] } # a self-signed certificate
  start: { tls: { insecure: true }, backends: ["start:443"] }
