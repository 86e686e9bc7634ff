cluster: { bind: "127.0.0.1:0" }
cache: { share: true }
