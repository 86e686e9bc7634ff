# vLLM: each request goes to the server with the fewest open requests. A server that fails three times is ejected.
listeners:
  web: { bind: ":80" }
routes:
  - { filters: [headers: { request: { set: { x-real-ip: "{client}" } } }], pool: vllm }
pools:
  vllm: { balance: least_request, check: { http: /health }, outlier: { consecutive_5xx: 3, max_ejected: 100% }, backends: ["vllm1:8000", "vllm2:8000"] }
