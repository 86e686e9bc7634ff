# Gitea below /gitea/, with that path in its ROOT_URL. Its container registry must be at /v2/.
listeners:
  web:
    bind: ":80"
    filters: [body: { max: 512MiB }, headers: { request: { set: { x-real-ip: "{client}" } } }]
routes:
  - { match: { path: /gitea }, filters: [rewrite: { prefix: /gitea, to: /, keep_urls: true }], pool: gitea }
  - { match: { path: /v2 }, pool: gitea }
pools:
  gitea: { backends: ["127.0.0.1:3000"] }
