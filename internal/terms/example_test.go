package terms_test

import (
	"encoding/json"
	"fmt"

	"github.com/cirque-lb/lb/internal/terms"
)

// The text form of a backend is also its key in JSON.
func ExampleBackendID() {
	health := map[terms.BackendID]terms.Health{{Pool: "app", Address: "10.0.0.1:80"}: terms.Up}
	text, err := json.Marshal(health)
	fmt.Println(string(text), err)
	// Output: {"app/10.0.0.1:80":"up"} <nil>
}
