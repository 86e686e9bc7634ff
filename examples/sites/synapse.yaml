# Synapse (Matrix): clients, federation, and the delegation from the main domain.
# As in the original, the port for federation serves all paths; `not: { path: /_synapse/admin }` in its route closes the admin API.
listeners:
  clients: { bind: ":443", protocol: https, tls: { certificates: [directory: /etc/lbd/certs], strict_sni: true } }
  federation: { bind: ":8448", protocol: https, tls: { certificates: [cert: /etc/lbd/site.pem] } }
routes:
  - { match: { listener: federation }, pool: synapse }
  - { match: { host: matrix.example, path: [/_matrix, /_synapse/client] }, pool: synapse }
  - match: { path: =/.well-known/matrix/client }
    respond:
      body: '{"m.homeserver":{"base_url":"https://matrix.example"}}'
      headers: &json
        content-type: application/json
        access-control-allow-origin: "*"
        access-control-allow-methods: GET, POST, PUT, DELETE, OPTIONS
        access-control-allow-headers: Origin, X-Requested-With, Content-Type, Accept, Authorization
  - match: { path: =/.well-known/matrix/server }
    respond: { body: '{"m.server":"matrix.example:443"}', headers: *json }
pools:
  synapse: { backends: ["127.0.0.1:8008"] }
