package daemon

import (
	"encoding/json"
	"fmt"
	"io"
	"net/http"
	"net/http/httptest"
	"os"
	"path/filepath"
	"strings"
	"syscall"
	"testing"
)

func TestAWorkerWritesItsLastSpansAndLogLinesBeforeItExits(t *testing.T) {
	t.Parallel()
	var spans safeBuffer
	collector := httptest.NewServer(http.HandlerFunc(func(_ http.ResponseWriter, r *http.Request) { io.Copy(&spans, r.Body) }))
	defer collector.Close()
	s := newSite(t)
	log := filepath.Join(s.dir, "access.log")
	s.replaceInFile(`log: { access: "off" }`, fmt.Sprintf("log: { access: %q }\ntrace: { to: %q, share: 100%% }", log, collector.URL))
	lbd := s.start()
	text(&http.Client{Transport: &http.Transport{DisableKeepAlives: true}}, s.url()+"last")
	lbd.Process.Signal(syscall.SIGTERM)
	s.until("lbd has exited", func() bool { return syscall.Kill(lbd.Process.Pid, 0) == syscall.ESRCH })

	lines, _ := os.ReadFile(log)
	var last struct {
		Path  string
		Trace string `json:"trace_id"`
	}
	for line := range strings.Lines(string(lines)) {
		if json.Unmarshal([]byte(line), &last) == nil && last.Path == "/last" {
			break
		}
	}
	if last.Path != "/last" || strings.Count(spans.String(), `"traceId":"`+last.Trace+`"`) != 2 {
		t.Errorf("want a log line and two spans of one trace, got:\n%s\n%s", lines, spans.String())
	}
}
