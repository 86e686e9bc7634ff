package config

import "testing"

func TestFiltersParseAFileOncePerContent(t *testing.T) {
	n, err := ParseNode("", []byte("users"))
	if err != nil {
		t.Fatal(err)
	}
	var parsed ParsedFiles
	calls := 0
	for _, step := range []struct {
		content, text string
		calls         int
	}{{"\ufeffa", "a", 1}, {"\ufeffa", "a", 1}, {"b", "b", 2}} {
		contents := map[string][]byte{"users": []byte(step.content)}
		parsed = parsed.Unchanged(contents)
		for range 3 {
			got, _ := ParseGranting(n.WithFiles(contents, parsed), File{Name: "users"}, func(text []byte) (string, error) {
				calls++
				return string(text), nil
			})
			if got != step.text || calls != step.calls {
				t.Fatalf("got %q after %d calls, want %+v", got, calls, step)
			}
		}
	}
}

var countedChecks int

func countCheck([][]byte) (at int, code, message string) {
	countedChecks++
	return 0, "", ""
}

func TestAFileThatManyPoolsNameIsCheckedOnce(t *testing.T) {
	countedChecks = 0
	var c Config
	for _, name := range []string{"a.pem", "b.pem", "a.pem", "a.pem"} {
		c.files = append(c.files, fileGroup{files: []fileName{{name: name}}, check: countCheck})
	}
	if _, err := c.ReadFiles(FileOptions{Read: func(string) ([]byte, error) { return []byte("x"), nil }}); err != nil || countedChecks != 2 {
		t.Errorf("got %d checks and %v, want 2 checks", countedChecks, err)
	}
}
