package engine

import (
	"slices"

	"github.com/cirque-lb/lb/config"
)

// RetryOn is a route's retry.on and retry.methods.
type RetryOn struct {
	Connect, Reset, Refused, Timeout bool
	Methods                          []string // repeated even if a backend may have processed the request
}

// NewRetryOn returns the failures and methods that the settings permit to retry.
func NewRetryOn(c *config.Retry) RetryOn {
	on := func(name string) bool { return slices.Contains(c.On, name) }
	return RetryOn{on("connect"), on("reset"), on("refused"), on("timeout"), c.Methods}
}
