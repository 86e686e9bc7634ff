package folder

import (
	"slices"
	"strings"
	"testing"

	"github.com/cirque-lb/lb/internal/config"
	"github.com/cirque-lb/lb/l7"
)

func TestAPathNamesAFileOnlyIfTheFileSystemReadsItAsRoutesDo(t *testing.T) {
	deepest := strings.Repeat("a/", maxDepth) + "a"
	for path, want := range map[string]string{
		"": ".", "a%20b/": "a b", "a%2Fb": "", "a%00": "", "%": "", deepest: deepest, deepest + "/a": "",
	} {
		expect(t, path, candidateAt("/"+path), candidate{name: want})
	}
}

func TestABackendNamesOnlyFilesBelowThePrefix(t *testing.T) {
	deepest := "/p/q/a" + strings.Repeat("/a", maxDepth)
	for value, want := range map[string]bool{
		deepest: true, deepest + "/a": false, "/p": false, "/p/q": false, "/p/x/a": false, "p/q/a": false, "/p/q/.a": false,
	} {
		_, ok := redirectedName(value, "/p/q")
		expect(t, value, ok, want)
	}
}

func TestThePathBelowAPrefixKeepsItsSlash(t *testing.T) {
	for path, want := range map[string]string{"/a/": "/", "/a/x": "/x", "/b": "", "/b/x": "/x", "/c": "/c"} {
		expect(t, path, below(path, []string{"/a/", "/b"}), want)
	}
}

func TestCandidatesFollowTheRulesAndAreHiddenOnlyBeforeAPool(t *testing.T) {
	for _, c := range []struct {
		try, target string
		hasPool     bool
		want        string
	}{
		{"{path}.html page", "/a", false, "a a.html page"},
		{"{path}.html {path}", "/a", false, "a.html a"},
		{"", "/a/", false, "a/index"},
		{"", "/.a", false, ""},
		{"", "/a%2Fb", true, ""},
		{"", "/.a%2Fb", true, ".a/b"},
		{"{path}/b", "/.a/", true, ".a .a/index .a/b"},
	} {
		f := &config.Folder{Try: strings.Fields(c.try), Index: "index"}
		st := &stage{Folder: f, tries: triesOf(f), hasPool: c.hasPool}
		var names []string
		for _, found := range st.appendCandidates(nil, &l7.Request{Target: c.target}) {
			names = append(names, found.name)
		}
		if !slices.Equal(names, strings.Fields(c.want)) {
			t.Errorf("%+v: got %q", c, names)
		}
	}
}

func TestTheOtherPathsOfAFileAreItsOwnAndItsOriginals(t *testing.T) {
	for _, c := range []struct {
		path, suffix  string
		precompressed bool
		want          string
	}{{"/a.gz", "", false, ""}, {"/a.gz", "", true, "/a"}, {"/a", ".js.gz", false, "/a.js.gz"}, {"/a", ".js.gz", true, "/a.js.gz /a.js"}} {
		st := &stage{Folder: &config.Folder{Precompressed: c.precompressed}}
		paths := st.otherPaths(c.path, candidate{try: &try{hasPath: true, after: c.suffix}})
		expect(t, c.path+c.suffix, strings.Join(slices.Collect(paths), " "), c.want)
		for range paths {
			break // the runtime panics if the iterator goes on
		}
	}
}
