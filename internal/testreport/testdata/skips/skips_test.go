package skips

import "testing"

func TestPasses(t *testing.T) { t.Log("noise") }

func TestLacksAProgram(t *testing.T) {
	t.Log("noise")
	t.Skip("needs pebble: not found")
}

func TestLacksRoot(t *testing.T) {
	for _, name := range []string{"a", "b"} {
		t.Run(name, func(t *testing.T) {
			t.Parallel()
			t.Skip("needs root")
		})
	}
}
