acme: { dns: { rfc2136: { server: "10.0.0.53:53", algorithm: hmac-sha512 } } }
