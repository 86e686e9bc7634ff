acme: { email: "ops at shop.example", directory: "http://ca.example/dir" }
listeners:
  tls:
    bind: ":443"
    protocol: https
    tls:
      certificates:
        - { acme: [shop.example, "*.shop.example", Shop.example.], cert: a.pem }
        - { acme: ["*.shop.example", bücher.example, 0.0.0.0, "::1", "0::1", Blog.example., blog.example] }
