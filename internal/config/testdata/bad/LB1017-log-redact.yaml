log: { redact: ["~token$", "off"] }
