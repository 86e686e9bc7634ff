package main

import (
	"bytes"
	"crypto/sha256"
	"fmt"
	"io"
	"os"
	"os/exec"
	"path/filepath"
	"slices"
	"strings"

	cyclonedx "github.com/CycloneDX/cyclonedx-go"
)

// materials lists the modules in the programs with their licences, in the format CycloneDX.
func (r release) materials(arch string) (string, error) {
	list, err := r.modules("lbd")
	if err != nil {
		return "", err
	}
	for _, program := range []string{"lbctl", "lbd-signer", "lbd-store"} {
		more, err := r.modules(program)
		if err != nil {
			return "", err
		}
		addModules(list, more)
	}
	list.Metadata.Tools = nil // it has the hash of cyclonedx-gomod, which depends on the host
	name := filepath.Join(dist, fmt.Sprintf("lbd-%s-%s.cdx.json", r.version, arch))
	return name, create(name, func(w io.Writer) error {
		return cyclonedx.NewBOMEncoder(w, cyclonedx.BOMFileFormatJSON).SetPretty(true).Encode(list)
	})
}

// addModules adds the modules of another program that a list lacks, as dependencies of its subject.
func addModules(list, more *cyclonedx.BOM) {
	for _, c := range *more.Components {
		if slices.ContainsFunc(*list.Components, func(known cyclonedx.Component) bool { return known.BOMRef == c.BOMRef }) {
			continue
		}
		*list.Components = append(*list.Components, c)
		for _, d := range *list.Dependencies {
			if d.Ref == list.Metadata.Component.BOMRef {
				*d.Dependencies = append(*d.Dependencies, c.BOMRef)
			}
		}
		*list.Dependencies = append(*list.Dependencies, cyclonedx.Dependency{Ref: c.BOMRef})
	}
}

// modules lists the modules in a staged program.
func (r release) modules(program string) (*cyclonedx.BOM, error) {
	c := exec.Command("go", "-C", "packaging/tools", "tool", "cyclonedx-gomod",
		"bin", "-json", "-std", "-licenses", "-noserial", "-notimestamp",
		"-version", r.version, "../../"+stage+"/"+program)
	var problems bytes.Buffer
	c.Stderr = &problems
	text, err := c.Output()
	if err != nil {
		return nil, fmt.Errorf("%w: %s", err, &problems)
	}
	list := new(cyclonedx.BOM)
	return list, cyclonedx.NewBOMDecoder(bytes.NewReader(text), cyclonedx.BOMFileFormatJSON).Decode(list)
}

// checksums writes SHA256SUMS and, with a key, its signature.
func checksums(files []string, key string) error {
	var lines []string
	for _, file := range files {
		text, err := os.ReadFile(file)
		if err != nil {
			return err
		}
		lines = append(lines, fmt.Sprintf("%x  %s\n", sha256.Sum256(text), filepath.Base(file)))
	}
	slices.SortFunc(lines, func(a, b string) int { return strings.Compare(a[sha256.Size*2:], b[sha256.Size*2:]) })
	list := filepath.Join(dist, "SHA256SUMS")
	if err := os.Remove(list + ".sig"); err != nil && !os.IsNotExist(err) {
		return err
	}
	if err := write(list, []byte(strings.Join(lines, ""))); err != nil || key == "" {
		return err
	}
	c := exec.Command("ssh-keygen", "-Y", "sign", "-q", "-n", "file", "-f", key, list)
	c.Stdin, c.Stderr = os.Stdin, os.Stderr // for the passphrase
	return c.Run()
}
