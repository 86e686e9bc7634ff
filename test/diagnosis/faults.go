package main

import (
	"context"
	"errors"
	"os"
	"path/filepath"
	"syscall"
	"time"

	"github.com/cirque-lb/lb/internal/testing/certtest"
)

// A fault involves only the second node.
type fault struct {
	name    string
	plant   func(context.Context) error // its traffic ends with the context
	command string                      // of lbctl
	cause   string                      // a regular expression for a line of its output
}

func (s *site) faults() []fault {
	return []fault{
		{"a backend that fails half of its requests", func(ctx context.Context) error { s.visit(ctx, 1, "/failing", 1); return nil },
			"status", `on edge-2: backend failing/` + backendAt(0) + ` .*upstream_status`},
		{"a slow backend", func(ctx context.Context) error { s.visit(ctx, 1, "/slow", 2); return nil },
			"status", `on edge-2: backend slow/` + backendAt(0) + ` is slow`},
		{"a full queue", func(ctx context.Context) error { s.visit(ctx, 1, "/narrow", 20); return nil },
			"status", `on edge-2: pool narrow has a full queue`},
		{"an expired certificate", s.expireCertificate, "status", `on edge-2: certificate .*expired`},
		{"a full disk", s.fillDisk, "status", `on edge-2: data_dir .*(full disk|no space)`},
	}
}

// expireCertificate returns when a certificate that was valid at its installation has expired.
func (s *site) expireCertificate(ctx context.Context) error {
	const validity = 10 * time.Second
	err := certtest.SelfSigned(validity, "shop.example").Write(s.involved().Dir, "shop")
	pause(ctx, validity)
	return err
}

func (s *site) fillDisk(ctx context.Context) error {
	file := filepath.Join(s.involved().Dir, "data", "ballast")
	context.AfterFunc(ctx, func() { os.Remove(file) })
	if err := os.WriteFile(file, make([]byte, diskSize), 0o600); !errors.Is(err, syscall.ENOSPC) {
		return errors.Join(errors.New("the disk is not full"), err)
	}
	return nil
}
