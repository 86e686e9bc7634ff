package main

import (
	"archive/tar"
	"compress/gzip"
	"errors"
	"fmt"
	"io"
	"os"
	"path/filepath"
	"strings"
	"time"

	"github.com/goreleaser/nfpm/v2"
	_ "github.com/goreleaser/nfpm/v2/deb"
	"github.com/goreleaser/nfpm/v2/files"
	_ "github.com/goreleaser/nfpm/v2/rpm"
)

// definition reads packaging/nfpm.yaml for a format.
func (r release) definition(format, arch string) (*nfpm.Info, error) {
	values := map[string]string{"VERSION": r.version, "ARCH": arch}
	config, err := nfpm.ParseFileWithEnvMapping("packaging/nfpm.yaml", func(name string) string { return values[name] })
	if err != nil {
		return nil, err
	}
	info, err := config.Get(format)
	if err != nil {
		return nil, err
	}
	info.MTime = r.time
	return nfpm.WithDefaults(info), nil
}

func (r release) nativePackage(format, arch string) (string, error) {
	info, err := r.definition(format, arch)
	if err != nil {
		return "", err
	}
	packager, err := nfpm.Get(format)
	if err != nil {
		return "", err
	}
	name := filepath.Join(dist, packager.ConventionalFileName(info))
	return name, create(name, func(w io.Writer) error { return packager.Package(info, w) })
}

// archive writes the files of the packages below one folder, for other distributions.
func (r release) archive(arch string) (string, error) {
	info, err := r.definition("tar", arch)
	if err != nil {
		return "", err
	}
	if err := nfpm.PrepareForPackager(info, "tar"); err != nil {
		return "", err
	}
	folder := fmt.Sprintf("lbd-%s-linux-%s", r.version, arch)
	name := filepath.Join(dist, folder+".tar.gz")
	return name, create(name, func(w io.Writer) error {
		packed := gzip.NewWriter(w)
		t := tar.NewWriter(packed)
		for _, c := range info.Contents {
			if err := addContent(t, folder, c); err != nil {
				return err
			}
		}
		return errors.Join(t.Close(), packed.Close())
	})
}

func addContent(t *tar.Writer, folder string, c *files.Content) error {
	name := folder + c.Destination
	switch c.Type {
	case files.TypeDir, files.TypeImplicitDir:
		return t.WriteHeader(&tar.Header{
			Typeflag: tar.TypeDir, Name: strings.TrimSuffix(name, "/") + "/", Mode: 0o755, ModTime: c.ModTime(),
		})
	case files.TypeSymlink:
		return t.WriteHeader(&tar.Header{Typeflag: tar.TypeSymlink, Name: name, Linkname: c.Source, ModTime: c.ModTime()})
	}
	return addFile(t, name, c.Source, int64(c.Mode().Perm()), c.ModTime())
}

func addFile(t *tar.Writer, name, source string, mode int64, modified time.Time) error {
	text, err := os.ReadFile(source)
	if err != nil {
		return err
	}
	if err := t.WriteHeader(&tar.Header{
		Typeflag: tar.TypeReg, Name: name, Size: int64(len(text)), Mode: mode, ModTime: modified,
	}); err != nil {
		return err
	}
	_, err = t.Write(text)
	return err
}

func create(name string, fill func(io.Writer) error) error {
	f, err := os.Create(name)
	if err != nil {
		return err
	}
	return errors.Join(fill(f), f.Close())
}
