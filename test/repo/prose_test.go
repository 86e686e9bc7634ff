package repo

import (
	"bufio"
	"os"
	"os/exec"
	"path/filepath"
	"regexp"
	"strings"
	"testing"
)

// proseLimit is how many lines of the tree may break a pattern of docs/STYLE.md.
// It only falls: a change that lowers the count lowers the limit.
const proseLimit = 0

// prosePatterns find sentences without a standard subject, and idioms that readers of
// technical English have to decode.
var prosePatterns = map[string]*regexp.Regexp{
	"who as a subject": regexp.MustCompile(`(?:^|[.;:,]\s+|\b(?:and|but|for|of|to|by|from|asks?|tells?|lets?|names?|takes?|than|beside|with|while|until|when|so)\s+)[Ww]ho(?:ever)?\s+` +
		`(?:is|are|was|has|had|comes?|asks?|wants?|takes?|gets?|drains?|serves?|waits?|goes|gives?|does|did|sends?|looks?|called|died|dies|ends?|leaves?|misses?|holds?|reads?|writes?|` +
		`sets?|began|begins|made|makes|changes|knows|would|may|might|can|cannot|will|never|listens|said|says|starts|needs?|pays|accepts|connects|runs|tells?|breaks|keeps)\b`),
	"what as a subject": regexp.MustCompile(`(?:^|[.;:]\s+|\b(?:and|but|so|that)\s+)[Ww]hat\s+` +
		`(?:is|are|was|were|has|had|comes?|stands|follows|began|does|fits|belongs|goes|changed|cannot|could|must|may|left|outlives|came|drains)\b`),
	"nobody, somebody":  regexp.MustCompile(`\b(?:[Nn]obody|[Ss]omebody|[Ee]verybody|[Aa]nybody)\b`),
	"a trailing too":    regexp.MustCompile(`,\s*too\b`),
	"shall":             regexp.MustCompile(`\bshall\b`),
	"an archaic idiom":  regexp.MustCompile(`\b(?:lately|in vain|for ever|anew|all the same|but for|good-bye|at the latest)\b`),
	"a double genitive": regexp.MustCompile(`\bof (?:ours|theirs|its)(?:[.,;:)]|$)`),
	"mend":              regexp.MustCompile(`\b[Mm]end(?:s|ed|ing)?\b`),
}

func TestProseIsPlainEnglish(t *testing.T) {
	found := 0
	for _, file := range trackedText(t) {
		for n, text := range proseOf(t, file) {
			for name, pattern := range prosePatterns {
				if pattern.MatchString(text) {
					found++
					if testing.Verbose() {
						t.Logf("%s:%d: %s: %s", file, n, name, text)
					}
				}
			}
		}
	}
	if found > proseLimit {
		t.Errorf("%d lines break the rules of docs/STYLE.md, at most %d may: go test ./test/repo -run Prose -v lists them", found, proseLimit)
	}
	t.Logf("%d lines break the rules of docs/STYLE.md, at most %d may", found, proseLimit)
}

// trackedText lists the files whose sentences count. Generated code and the
// recorded inputs and outputs of tests do not.
func trackedText(t *testing.T) []string {
	t.Helper()
	out, err := exec.Command("git", "ls-files", "*.go", "*.c", "*.h", "*.md", "*.yaml").Output()
	if err != nil {
		t.Skipf("the files are not in a git checkout: %v", err)
	}
	var files []string
	for file := range strings.Lines(string(out)) {
		file = strings.TrimSpace(file)
		switch {
		case strings.Contains(file, "testdata"), strings.Contains(file, "_bpfel"):
		case file == "docs/STYLE.md", file == "test/repo/prose_test.go": // they quote the bad examples
		default:
			files = append(files, file)
		}
	}
	return files
}

var (
	lineComment  = regexp.MustCompile(`//\s(.*)$`)
	blockComment = regexp.MustCompile(`^\s?/?\*\s(.*)$`)
	literal      = regexp.MustCompile("\"([^\"]{12,})\"|`([^`]{12,})`")
)

// proseOf returns the sentences of a file by line: all of a document, the comments and
// longer strings of code.
func proseOf(t *testing.T, file string) map[int]string {
	t.Helper()
	f, err := os.Open(file)
	if os.IsNotExist(err) { // removed, and not committed yet
		return nil
	}
	if err != nil {
		t.Fatal(err)
	}
	defer f.Close()
	document := filepath.Ext(file) == ".md" || filepath.Ext(file) == ".yaml"
	lines := map[int]string{}
	scanner := bufio.NewScanner(f)
	scanner.Buffer(nil, 1<<20)
	for n := 1; scanner.Scan(); n++ {
		text := scanner.Text()
		if !document {
			text = proseOfCode(text)
		}
		if text = strings.TrimSpace(text); text != "" {
			lines[n] = text
		}
	}
	return lines
}

func proseOfCode(line string) string {
	var parts []string
	for _, pattern := range []*regexp.Regexp{lineComment, blockComment, literal} {
		for _, match := range pattern.FindAllStringSubmatch(line, -1) {
			parts = append(parts, strings.Join(match[1:], ""))
		}
	}
	return strings.Join(parts, " ")
}
