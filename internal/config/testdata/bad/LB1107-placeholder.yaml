routes:
  - { match: { path: "~^/old/(.*)" }, redirect: { path: /new/$1 } }
  - { match: { path: [/a, "~^/old/(.*)"] }, redirect: { path: "/new/{1}" } }
  - redirect: { host: "{query.site}.example", path: "/{pth}" }
  - respond: { headers: { x-client: "{client}" } }
