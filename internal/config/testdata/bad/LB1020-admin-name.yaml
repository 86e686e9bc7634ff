admin: { http: "10.0.0.5:9900", names: ["lb.example:9900"] }
