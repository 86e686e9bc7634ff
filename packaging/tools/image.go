package main

import (
	"archive/tar"
	"bytes"
	"encoding/json"
	"fmt"
	"io"
	"io/fs"
	"os"
	"path"
	"path/filepath"
	"strings"

	v1 "github.com/google/go-containerregistry/pkg/v1"
	"github.com/google/go-containerregistry/pkg/v1/empty"
	"github.com/google/go-containerregistry/pkg/v1/layout"
	"github.com/google/go-containerregistry/pkg/v1/mutate"
	"github.com/google/go-containerregistry/pkg/v1/tarball"
	"github.com/google/go-containerregistry/pkg/v1/types"
)

// recipe is the part of a Containerfile that an image without a base needs.
type recipe struct {
	programs []string // paths in the image
	config   v1.Config
}

func readRecipe(file string) (r recipe, err error) {
	text, err := os.ReadFile(file)
	for line := range strings.Lines(string(text)) {
		word, rest, _ := strings.Cut(strings.TrimSpace(line), " ")
		switch word {
		case "", "#":
		case "FROM":
			if rest != "scratch" {
				return r, fmt.Errorf("%s: the base is %s, not scratch", file, rest)
			}
		case "COPY":
			_, program, _ := strings.Cut(rest, " ")
			r.programs = append(r.programs, program)
		case "ENTRYPOINT":
			err = json.Unmarshal([]byte(rest), &r.config.Entrypoint)
		case "CMD":
			err = json.Unmarshal([]byte(rest), &r.config.Cmd)
		default:
			return r, fmt.Errorf("%s: unsupported instruction %s", file, word)
		}
		if err != nil {
			return r, fmt.Errorf("%s: %s: %w", file, word, err)
		}
	}
	return r, err
}

// image writes an OCI archive, which podman, skopeo and containerd read. It also has the
// manifest of `docker save`, because docker reads OCI archives only with the containerd store.
func (r release) image(arch string) (string, error) {
	recipe, err := readRecipe("packaging/Containerfile")
	if err != nil {
		return "", err
	}
	img, err := r.container(recipe, arch)
	if err != nil {
		return "", err
	}
	folder := filepath.Join(stage, "image-"+arch)
	index, err := layout.Write(folder, empty.Index)
	if err != nil {
		return "", err
	}
	tag := strings.ReplaceAll(r.version, "~", "-")
	if err := index.AppendImage(img, layout.WithAnnotations(map[string]string{"org.opencontainers.image.ref.name": tag})); err != nil {
		return "", err
	}
	if err := dockerManifest(img, "lbd:"+tag, filepath.Join(folder, "manifest.json")); err != nil {
		return "", err
	}
	name := filepath.Join(dist, fmt.Sprintf("lbd-%s-%s.oci.tar", r.version, arch))
	return name, create(name, func(w io.Writer) error { return r.pack(w, folder) })
}

// container returns an image with one layer, which has the programs and their licences.
func (r release) container(recipe recipe, arch string) (v1.Image, error) {
	var files bytes.Buffer
	t := tar.NewWriter(&files)
	for _, program := range recipe.programs {
		if err := addFile(t, strings.TrimPrefix(program, "/"), filepath.Join(stage, path.Base(program)), 0o755, r.time); err != nil {
			return nil, err
		}
	}
	for _, file := range []string{"LICENSE", filepath.Join(stage, "docs", "third-party-licenses.txt")} {
		if err := addFile(t, filepath.Base(file), file, 0o644, r.time); err != nil {
			return nil, err
		}
	}
	if err := t.Close(); err != nil {
		return nil, err
	}
	layer, err := tarball.LayerFromOpener(func() (io.ReadCloser, error) { return io.NopCloser(bytes.NewReader(files.Bytes())), nil },
		tarball.WithMediaType(types.OCILayer))
	if err != nil {
		return nil, err
	}
	img := mutate.ConfigMediaType(mutate.MediaType(empty.Image, types.OCIManifestSchema1), types.OCIConfigJSON)
	img, err = mutate.ConfigFile(img, &v1.ConfigFile{OS: "linux", Architecture: arch, Config: recipe.config, Created: v1.Time{Time: r.time}})
	if err != nil {
		return nil, err
	}
	return mutate.Append(img, mutate.Addendum{Layer: layer, History: v1.History{Created: v1.Time{Time: r.time}, CreatedBy: "packaging/build"}})
}

func dockerManifest(img v1.Image, tag, file string) error {
	m, err := img.Manifest()
	if err != nil {
		return err
	}
	blob := func(d v1.Descriptor) string { return "blobs/sha256/" + d.Digest.Hex }
	text, err := json.Marshal([]tarball.Descriptor{{Config: blob(m.Config), RepoTags: []string{tag}, Layers: []string{blob(m.Layers[0])}}})
	if err != nil {
		return err
	}
	return write(file, text)
}

// pack writes the files of a folder as an archive.
func (r release) pack(w io.Writer, folder string) error {
	t := tar.NewWriter(w)
	err := filepath.WalkDir(folder, func(file string, entry fs.DirEntry, err error) error {
		if err != nil || entry.IsDir() {
			return err
		}
		name, _ := filepath.Rel(folder, file)
		return addFile(t, name, file, 0o644, r.time)
	})
	if err != nil {
		return err
	}
	return t.Close()
}
