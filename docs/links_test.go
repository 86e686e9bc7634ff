package docs_test

import (
	"fmt"
	"io/fs"
	"os"
	"path/filepath"
	"regexp"
	"slices"
	"strings"
	"testing"
)

var (
	fenced      = regexp.MustCompile("(?ms)^```.*?^```")
	inlineCode  = regexp.MustCompile("`[^`\n]*`")
	link        = regexp.MustCompile(`(?:\]\(|src=")([^)":\s]+)[)"]`) // without URLs
	heading     = regexp.MustCompile(`(?m)^#+ (.*)`)
	punctuation = regexp.MustCompile(`[^\pL\pN _-]`)
	// mention is the path of a page in a comment, a message or a script.
	mention = regexp.MustCompile(`(?:\bdocs|share/doc/lbd)/([\w/-]+\.md(?:#[\w-]+)?)`)
)

func TestEveryLinkLeadsToAFileAndAHeading(t *testing.T) {
	t.Parallel()
	checked := 0
	check := func(from, dir, target string) {
		checked++
		file, anchor, _ := strings.Cut(target, "#")
		if file == "" {
			file = filepath.Base(from)
		}
		if err := resolve(filepath.Join(dir, file), anchor); err != nil {
			t.Errorf("%s: link to %s: %v", from, target, err)
		}
	}
	err := filepath.WalkDir("..", func(path string, d fs.DirEntry, err error) error {
		if err == nil && d.IsDir() && slices.Contains([]string{".git", "bin", "dist", "node_modules"}, d.Name()) {
			return fs.SkipDir
		}
		if err != nil || !d.Type().IsRegular() {
			return err
		}
		content, err := os.ReadFile(path)
		text := string(content)
		if filepath.Ext(path) == ".md" {
			for _, m := range link.FindAllStringSubmatch(inlineCode.ReplaceAllString(fenced.ReplaceAllString(text, ""), ""), -1) {
				check(path, filepath.Dir(path), m[1])
			}
			return err
		}
		if strings.Contains(text, "\x00") || strings.HasPrefix(path, "../examples/sites/") { // these cite other projects
			return nil
		}
		for line := range strings.Lines(text) {
			if strings.Contains(line, ".md") {
				for _, m := range mention.FindAllStringSubmatch(line, -1) {
					check(path, ".", m[1])
				}
			}
		}
		return err
	})
	if err != nil || checked == 0 {
		t.Fatalf("checked %d links: %v", checked, err)
	}
}

// resolve checks that a file exists, and has a heading to which GitHub gives this anchor, if there is one.
func resolve(file, anchor string) error {
	if anchor == "" {
		_, err := os.Stat(file)
		return err
	}
	text, err := os.ReadFile(file)
	if err != nil {
		return err
	}
	for _, m := range heading.FindAllStringSubmatch(fenced.ReplaceAllString(string(text), ""), -1) {
		if strings.ReplaceAll(punctuation.ReplaceAllString(strings.ToLower(m[1]), ""), " ", "-") == anchor {
			return nil
		}
	}
	return fmt.Errorf("%s has no such heading", file)
}
