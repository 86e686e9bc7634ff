# Keycloak: TLS on both sides, optional client certificates, and the administration for private networks only.
# The cookie of a sign-in ends with the name of the server that has its state.
listeners:
  web:
    bind: ":8443"
    protocol: https
    tls: { certificates: [cert: /etc/lbd/site.pem], client_ca: /etc/lbd/ca.pem, client_auth: optional }
    filters:
      - headers:
          request:
            remove: ["x-original-*", traceparent, tracestate, baggage, b3, "x-b3-*", uber-trace-id, x-ot-span-context]
            set: { client-cert: "{tls.cert}", client-cert-chain: "{tls.chain}" }
proxy_headers: { forwarded: true, forwarded_by: true }
routes:
  - { match: { path: &public [/realms/, /resources/, /.well-known/], cookie: &first { AUTH_SESSION_ID: "~keycloak1$" } }, pool: first }
  - { match: { path: *public, cookie: &second { AUTH_SESSION_ID: "~keycloak2$" } }, pool: second }
  - { match: { path: *public }, pool: any }
  - { match: { not: { client: [10.0.0.0/8, 172.16.0.0/12, 192.168.0.0/16, 127.0.0.0/8] } }, respond: { status: 403 } }
  - { match: { cookie: *first }, pool: first }
  - { match: { cookie: *second }, pool: second }
  - pool: any
pools:
  any:
    tls: &tls { ca: /etc/lbd/ca.pem, cert: /etc/lbd/client.pem, key: /etc/lbd/client.key }
    check: &check { http: /health/ready, port: 9000, tls: true }
    backends: ["keycloak1:8443", "keycloak2:8443"]
  first: { tls: *tls, check: *check, fallback: any, backends: ["keycloak1:8443"] }
  second: { tls: *tls, check: *check, fallback: any, backends: ["keycloak2:8443"] }
