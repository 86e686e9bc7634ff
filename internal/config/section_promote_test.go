package config

import "testing"

// Another digest would restart the canaries of a node at its upgrade.
func TestOnlyANewReleaseChangesTheDigestOfACanary(t *testing.T) {
	for _, c := range []struct{ route, pool, want string }{
		{"split: { a: 9, b: 1 }, promote: {}", `backends: ["10.0.0.2:80", "10.0.0.3:80"]`, "e3208fdc53195bfa"},
		{"split: { b: 2, a: 8 }, promote: { errors: +2%, latency: 2x }", `backends: ["10.0.0.3:80", "10.0.0.2:80"]`, "e3208fdc53195bfa"},
		{"split: { a: 9, b: 1 }, promote: {}", `backends: ["10.0.0.2:80"]`, "04bcf14572287084"},
		{"split: { a: 9, b: 1 }, promote: {}", `discover: { dns: "b.example:80" }`, "109aea9ffedacb0f"},
		{"split: { a: 9, b: 1 }, promote: {}", `discover: { dns: "b.example:80", servers: "10.0.0.53:53" }`, "109aea9ffedacb0f"},
		{"split: { a: 9, b: 1 }, promote: {}",
			`discover: { consul: { service: b }, url: "https://10.0.0.11:8501", token_file: /token, ca: /ca.pem }`, "ae1553e028e5813d"},
		{"split: { a: 9, b: 1 }, promote: { release: v2 }", `backends: ["10.0.0.2:80"]`, "b223d895b524c180"},
		{"split: { a: 1, b: 9 }, promote: { release: v2, canary: b }", `backends: ["10.0.0.3:80"]`, "b223d895b524c180"},
	} {
		parsed, err := Parse([]byte("routes: [{ "+c.route+" }]\npools: { a: { backends: [\"10.0.0.1:80\"] }, b: { "+c.pool+
			" } }"), Options{})
		if err != nil {
			t.Fatal(err)
		}
		if p := parsed.Canaries()[0]; p.ID != c.want || p.Canary != "b" || p.Stable != "a" {
			t.Errorf("%v: %+v", c, p)
		}
	}
}
