package main

import (
	"bytes"
	"compress/gzip"
	"fmt"
	"os"
	"path"
	"path/filepath"
	"regexp"
	"strings"
	"time"

	"github.com/goreleaser/chglog"
)

const repository = "https://github.com/cirque-lb/lb"

// changelog converts CHANGELOG.md for nfpm, which adds it to the packages in their formats.
func (r release) changelog() error {
	text, err := os.ReadFile("CHANGELOG.md")
	if err != nil {
		return err
	}
	entries, err := r.changes(string(text))
	if err != nil {
		return err
	}
	if err := os.MkdirAll(stage, 0o755); err != nil {
		return err
	}
	return entries.Save(stage + "/changelog.yaml")
}

// changes reads the headings "## VERSION - DATE" and the list below each. The entry
// "Unreleased" gets the version and the date of this build.
func (r release) changes(text string) (all chglog.ChangeLogEntries, err error) {
	for _, section := range strings.Split(text, "\n## ")[1:] {
		heading, list, _ := strings.Cut(section, "\n")
		version, day, _ := strings.Cut(heading, " - ")
		date := r.time
		if day == "Unreleased" {
			version = r.version
		} else if date, err = time.Parse(time.DateOnly, day); err != nil {
			return nil, fmt.Errorf("CHANGELOG.md: heading %q is not VERSION - YYYY-MM-DD: %w", heading, err)
		}
		entry := &chglog.ChangeLog{Semver: version, Date: date, Packager: "The Cirque authors <cirque@localhost>"}
		entry.Deb = &chglog.ChangelogDeb{Urgency: "medium", Distributions: []string{"stable"}}
		for _, item := range strings.Split("\n"+list, "\n- ")[1:] {
			item, _, _ = strings.Cut(item, "\n\n")
			entry.Changes = append(entry.Changes, &chglog.ChangeLogChange{Note: strings.Join(strings.Fields(item), " ")})
		}
		all = append(all, entry)
	}
	return all, nil
}

var link = regexp.MustCompile(`\]\(([^)#:]+)([)#])`) // without URLs and anchors in the same page

// guides stages the documents for operators in the folder structure of docs/.
func (r release) guides() error {
	var files []string
	for _, pattern := range []string{"docs/*.md", "docs/tutorials/*.md", "docs/concepts/*.md", "docs/guides/*.md",
		"docs/reference/*.md", "docs/images/*.png"} {
		found, _ := filepath.Glob(pattern)
		files = append(files, found...)
	}
	installed := map[string]bool{}
	for _, file := range files {
		installed[file] = file != "docs/STYLE.md"
	}
	for file, wanted := range installed {
		if !wanted {
			continue
		}
		text, err := os.ReadFile(file)
		if err != nil {
			return err
		}
		if path.Ext(file) == ".md" {
			text = link.ReplaceAllFunc(text, func(found []byte) []byte {
				parts := link.FindSubmatch(found)
				return fmt.Appendf(nil, "](%s%s", r.target(file, string(parts[1]), installed), parts[2])
			})
		}
		if err := write(filepath.Join(stage, file), text); err != nil {
			return err
		}
	}
	// nfpm copies the times of the folders in a tree.
	for _, folder := range []string{"docs/tutorials", "docs/concepts", "docs/guides", "docs/reference", "docs/images", "docs"} {
		if err := os.Chtimes(filepath.Join(stage, folder), r.time, r.time); err != nil {
			return err
		}
	}
	return nil
}

// target returns where a link leads on a host with the package. Files that the package does
// not have are in the repository.
func (r release) target(file, to string, installed map[string]bool) string {
	name := path.Join(path.Dir(file), to)
	example, _ := path.Match("examples/*.yaml", name)
	switch {
	case installed[name]:
		return to
	case example:
		return "/usr/share/lbd/" + name
	}
	return repository + "/blob/" + r.commit + "/" + name
}

func (r release) manual() error {
	pages, err := filepath.Glob("packaging/man/*")
	for _, page := range pages {
		text, err := os.ReadFile(page)
		if err != nil {
			return err
		}
		var packed bytes.Buffer
		w, _ := gzip.NewWriterLevel(&packed, gzip.BestCompression)
		w.Write(text) // a buffer returns no errors
		w.Close()
		if err := write(filepath.Join(stage, "man", filepath.Base(page)+".gz"), packed.Bytes()); err != nil {
			return err
		}
	}
	return err
}
