// Package browsertest is for behaviour that only a real browser shows, such as the scripts of a page. Start returns a headless
// Chromium for a test.
package browsertest

import (
	"bytes"
	"encoding/base64"
	"encoding/json"
	"fmt"
	"io"
	"net/http"
	"os"
	"os/exec"
	"path/filepath"
	"strings"
	"testing"
	"time"

	"github.com/cirque-lb/lb/internal/testing/poll"
	"github.com/cirque-lb/lb/internal/testing/porttest"
)

// Browser controls Chromium by WebDriver.
type Browser struct {
	t       *testing.T
	session string
}

// Start starts Chromium until the test ends. It skips the test if Chromium is missing.
func Start(t *testing.T) *Browser {
	t.Helper()
	driver, err := exec.LookPath("chromedriver")
	chromium, missing := exec.LookPath("chromium")
	if err != nil || missing != nil {
		t.Skip("no chromedriver and chromium here (Debian: chromium-driver)")
	}
	port := porttest.Free(t)
	c := exec.Command(driver, fmt.Sprintf("--port=%d", port))
	if err := c.Start(); err != nil {
		t.Fatal(err)
	}
	t.Cleanup(func() { _, _ = c.Process.Kill(), c.Wait() })
	b := &Browser{t: t, session: fmt.Sprintf("http://127.0.0.1:%d/session", port)}
	args := []string{"--headless=new", "--no-sandbox", "--disable-gpu", "--disable-quic", "--no-first-run",
		"--disable-background-networking",
		"--disable-component-update", "--disable-sync", "--disable-dev-shm-usage", "--hide-scrollbars", "--user-data-dir=" + t.TempDir()}
	wanted := map[string]any{"browserName": "chrome", "goog:chromeOptions": map[string]any{"binary": chromium, "args": args}}
	var made struct{ SessionID string }
	for end := time.Now().Add(60 * time.Second); made.SessionID == ""; time.Sleep(200 * time.Millisecond) {
		if time.Now().After(end) {
			t.Skip("chromium does not start here")
		}
		if res, err := http.Get(strings.TrimSuffix(b.session, "session") + "status"); err != nil {
			continue
		} else {
			res.Body.Close()
		}
		_ = b.call("", map[string]any{"capabilities": map[string]any{"alwaysMatch": wanted}}, &made)
	}
	b.session += "/" + made.SessionID
	t.Cleanup(func() {
		r, _ := http.NewRequest("DELETE", b.session, nil)
		if res, err := http.DefaultClient.Do(r); err == nil {
			res.Body.Close()
		}
	})
	return b
}

// call posts a command and reads its value.
func (b *Browser) call(path string, in, out any) error {
	body, _ := json.Marshal(in)
	res, err := http.Post(b.session+path, "application/json", bytes.NewReader(body))
	if err != nil {
		return err
	}
	defer res.Body.Close()
	text, _ := io.ReadAll(res.Body)
	if res.StatusCode != http.StatusOK {
		return fmt.Errorf("%s: %s: %.300s", path, res.Status, text)
	}
	var answer struct{ Value json.RawMessage }
	if err := json.Unmarshal(text, &answer); err != nil || out == nil {
		return err
	}
	return json.Unmarshal(answer.Value, out)
}

// Must posts a command of WebDriver, and ends the test after an error.
func (b *Browser) Must(path string, in, out any) {
	b.t.Helper()
	if err := b.call(path, in, out); err != nil {
		b.t.Fatal(err)
	}
}

// Run evaluates a script in the page.
func (b *Browser) Run(script string, out any) {
	b.t.Helper()
	b.Must("/execute/sync", map[string]any{"script": script, "args": []any{}}, out)
}

// Until waits until an expression is true in the page.
func (b *Browser) Until(what, script string) {
	b.t.Helper()
	if poll.Until(time.Minute, 200*time.Millisecond, func() (ok bool) { b.Run("return !!("+script+")", &ok); return ok }) {
		return
	}
	var text string
	b.Run("return document.body.innerText", &text)
	b.t.Fatalf("not within a minute: %s\n%s", what, text)
}

// DevTools sends a command of the DevTools protocol.
func (b *Browser) DevTools(command string, params map[string]any, out any) {
	b.t.Helper()
	b.Must("/goog/cdp/execute", map[string]any{"cmd": command, "params": params}, out)
}

// Look sets the size and the color scheme. If ARTEFACTS is set, it saves a screenshot of
// the whole page there.
func (b *Browser) Look(name string, width, height int, scheme string) {
	b.t.Helper()
	screen := map[string]any{"width": width, "height": height, "deviceScaleFactor": 1, "mobile": width < 500}
	b.DevTools("Emulation.setDeviceMetricsOverride", screen, nil)
	features := []map[string]string{{"name": "prefers-color-scheme", "value": scheme}}
	b.DevTools("Emulation.setEmulatedMedia", map[string]any{"features": features}, nil)
	b.Run("scrollTo({ top: 0, behavior: 'instant' })", nil)
	var wide float64
	for range 50 { // graphs follow a change of size
		b.Run("return document.documentElement.scrollWidth - innerWidth", &wide)
		if wide <= 1 {
			break
		}
		time.Sleep(100 * time.Millisecond)
	}
	if wide > 1 {
		b.t.Errorf("%s: the page is %v pixels wider than the screen", name, wide)
	}
	dir := os.Getenv("ARTEFACTS")
	if dir == "" {
		return
	}
	time.Sleep(2500 * time.Millisecond) // graphs follow a change of size
	var shot struct{ Data string }
	b.DevTools("Page.captureScreenshot", map[string]any{"format": "png", "captureBeyondViewport": true}, &shot)
	png, err := base64.StdEncoding.DecodeString(shot.Data)
	if err == nil {
		err = os.MkdirAll(dir, 0o755)
	}
	if err == nil {
		err = os.WriteFile(filepath.Join(dir, name+".png"), png, 0o644)
	}
	if err != nil {
		b.t.Error(err)
	}
}
