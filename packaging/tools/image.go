package main

import (
	"archive/tar"
	"bytes"
	"crypto/sha256"
	"encoding/json"
	"encoding/pem"
	"fmt"
	"io"
	"maps"
	"path"
	"path/filepath"
	"slices"
	"strings"
	"time"

	v1 "github.com/google/go-containerregistry/pkg/v1"
	"github.com/google/go-containerregistry/pkg/v1/tarball"
	"golang.org/x/crypto/x509roots/fallback/bundle"
)

// imageConfig tells a container engine how to run the image.
var imageConfig = v1.Config{
	Entrypoint: []string{"/usr/sbin/lbd"},
	Cmd:        []string{"run", "-c", "/etc/lbd/lbd.yaml"},
	Env: []string{
		"PATH=/usr/sbin:/usr/bin",
		"LBD_DATA_DIR=/var/lib/lbd/data", // lbd creates it, so it is private to whichever user the container has
		"LBD_STOP_TIMEOUT=8s",            // container engines kill after 10 s
	},
	Healthcheck: &v1.HealthConfig{
		Test:     []string{"CMD", "/usr/bin/lbctl", "node", "ready"},
		Interval: 10 * time.Second, Timeout: 5 * time.Second, StartPeriod: 30 * time.Second, Retries: 3,
	},
}

// image writes an archive in the format of `docker save`, which docker, podman, skopeo and containerd read. The OCI format has
// no health check.
func (r release) image(arch string) (string, error) {
	files, err := r.imageFiles()
	if err != nil {
		return "", err
	}
	created := v1.Time{Time: r.time}
	settings, err := json.Marshal(v1.ConfigFile{
		OS: "linux", Architecture: arch, Config: imageConfig, Created: created,
		RootFS:  v1.RootFS{Type: "layers", DiffIDs: []v1.Hash{{Algorithm: "sha256", Hex: fmt.Sprintf("%x", sha256.Sum256(files))}}},
		History: []v1.History{{Created: created, CreatedBy: "packaging/build"}},
	})
	if err != nil {
		return "", err
	}
	file := filepath.Join(dist, fmt.Sprintf("lbd-%s-%s.image.tar", r.version, arch))
	return file, create(file, func(w io.Writer) error { return r.packImage(w, settings, files) })
}

// packImage writes the archive. tarball.MultiWrite would list the tags in a random order, which is not reproducible.
func (r release) packImage(w io.Writer, settings, layer []byte) error {
	d := tarball.Descriptor{
		Config:   fmt.Sprintf("%x.json", sha256.Sum256(settings)),
		Layers:   []string{fmt.Sprintf("%x.tar", sha256.Sum256(layer))},
		RepoTags: []string{"lbd:" + strings.NewReplacer("~", "-", "+", "-").Replace(r.version), "lbd:latest"},
	}
	manifest, err := json.Marshal(tarball.Manifest{d})
	if err != nil {
		return err
	}
	files := map[string][]byte{d.Config: settings, d.Layers[0]: layer, "manifest.json": manifest}
	t := tar.NewWriter(w)
	for _, name := range slices.Sorted(maps.Keys(files)) {
		if err := t.WriteHeader(&tar.Header{Name: name, Size: int64(len(files[name])), Mode: 0o644, ModTime: r.time}); err != nil {
			return err
		}
		if _, err := t.Write(files[name]); err != nil {
			return err
		}
	}
	return t.Close()
}

// imageFiles returns the only layer of the image.
func (r release) imageFiles() ([]byte, error) {
	authorities := filepath.Join(stage, "ca-certificates.crt")
	if err := write(authorities, publicCAs()); err != nil {
		return nil, err
	}
	var layer bytes.Buffer
	t := tar.NewWriter(&layer)
	for _, dir := range strings.Fields("etc etc/lbd etc/ssl etc/ssl/certs run tmp usr usr/bin usr/sbin var var/lib var/lib/lbd") {
		header := &tar.Header{Typeflag: tar.TypeDir, Name: dir + "/", Mode: 0o755, ModTime: r.time}
		if dir == "tmp" || dir == "var/lib/lbd" {
			header.Mode = 0o1777 // any user can create its run_dir and data_dir
		}
		if err := t.WriteHeader(header); err != nil {
			return nil, err
		}
	}
	for _, f := range []struct {
		dir, source string
		mode        int64
	}{
		{"usr/sbin", stage + "/lbd", 0o755},
		{"usr/sbin", stage + "/lbd-store", 0o755},
		{"usr/bin", stage + "/lbctl", 0o755},
		{"etc/ssl/certs", authorities, 0o644},
		{"", "LICENSE", 0o644},
		{"", stage + "/docs/third-party-licenses.txt", 0o644},
	} {
		if err := addFile(t, path.Join(f.dir, path.Base(f.source)), f.source, f.mode, r.time); err != nil {
			return nil, err
		}
	}
	err := t.Close()
	return layer.Bytes(), err
}

// publicCAs returns Mozilla's root certificates. They come from a module, because the list of the building host would make
// the image irreproducible, and may include private CAs.
func publicCAs() []byte {
	text := []byte("# The root certificates of Mozilla's NSS, under the Mozilla Public License 2.0.\n")
	for root := range bundle.Roots() {
		if root.Constraint == nil { // PEM cannot say that a CA is distrusted from some date on
			text = append(text, pem.EncodeToMemory(&pem.Block{Type: "CERTIFICATE", Bytes: root.Certificate})...)
		}
	}
	return text
}
