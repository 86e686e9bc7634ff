package health

import (
	"errors"

	"github.com/cirque-lb/lb/health/internal/database"
	"github.com/cirque-lb/lb/internal/api"
)

// declinedError is a response with which a standby may fail a check by design.
type declinedError struct{ error }

// refusalOf classifies the error of a probe.
func refusalOf(err error) api.Refusal {
	switch {
	case errors.Is(err, database.ErrRole):
		return api.WrongRole
	case errors.As(err, new(declinedError)):
		return api.Declined
	}
	return 0
}
