trace: { to: "otel:4318", headers: { "a b": c } }
