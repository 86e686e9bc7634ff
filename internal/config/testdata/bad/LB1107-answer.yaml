routes:
  - redirect: { status: 301 }
  - redirect: { path: new, host: "a b" }
  - respond: { status: 204, body: hello, headers: { content-length: "5", "a b": x, x-y: "a\nb" } }
