package peers

import (
	"testing"

	"github.com/cirque-lb/lb/internal/testing/golden"
)

func TestReleasedFormatsKeepTheirMeaning(t *testing.T) {
	n := golden.Must(NewNodeTLS([][]byte{[]byte("secret")}))
	golden.Check(t,
		golden.Stable("nodes.json", map[string]any{"field": Field, "key": n.Client.Certificates[0].PrivateKey, "limits": n.limits}),
	)
}
