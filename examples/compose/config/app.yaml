listeners:
  web: { bind: ":8000" }
routes:
  - respond: { status: 200, body: "hello from app\n" }
