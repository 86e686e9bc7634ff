proxy_headers: { forwarded_by: true }
