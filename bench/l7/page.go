package main

import (
	"context"
	"crypto/rand"
	"fmt"
	"slices"
	"strings"
	"time"

	"github.com/cirque-lb/lb/bench/internal/driver"
)

// pageBytes is the size of the body of a browser's page.
const pageBytes = 14_000

// pageLocation makes the origin respond with the header fields of a web application.
const pageLocation = `location /shop/ {
      try_files /page =404; tcp_nopush on; default_type "text/html; charset=utf-8";
      add_header Vary Accept-Encoding; add_header Cache-Control "private, max-age=0"; add_header X-Request-Id $request_id;
      add_header X-Content-Type-Options nosniff; add_header X-Frame-Options SAMEORIGIN;
      add_header Strict-Transport-Security "max-age=31536000";
    }`

// pages is h2load with Chrome's header fields, 15 cookies with 1.5 kB, and 200 different paths.
func pages(ctx context.Context, b *bench, url string, length time.Duration) (int, error) {
	fields := slices.Concat(strings.Split(strings.TrimSpace(driver.BrowserFields), "\r\n"), []string{
		":authority: bench.example", "user-agent: " + driver.BrowserName, "accept-encoding: gzip, deflate, br, zstd",
		"referer: https://bench.example/shop/search?q=winter+boots&page=2", "priority: u=0, i"})
	for range 15 { // Chrome sends each cookie in its own field
		fields = append(fields, "cookie: "+randomText(7)+"="+randomText(90))
	}
	var urls strings.Builder
	for range 200 {
		fmt.Fprintf(&urls, "%s/shop/products/%s?ref=%s\n", url, randomText(12), randomText(16))
	}
	args := []string{h2loadCipher, h2loadGroup, "-i", b.file("urls", urls.String())}
	for _, field := range fields {
		args = append(args, "-H", field)
	}
	return generator.H2load(ctx, url, length, args...)
}

func randomText(length int) (text string) {
	for len(text) < length {
		text += rand.Text()
	}
	return strings.ToLower(text[:length])
}
