package fails

import "testing"

func TestPasses(t *testing.T) { t.Log("noise") }

func TestFails(t *testing.T) { t.Error("got 1, want 2") }

func TestCrashes(t *testing.T) {
	go panic("in a goroutine")
	select {}
}
