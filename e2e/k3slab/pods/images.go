package pods

import (
	"archive/tar"
	"bytes"
	"compress/bzip2"
	"context"
	"errors"
	"fmt"
	"io"
	"io/fs"
	"log/slog"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"time"

	"github.com/containerd/containerd/v2/client"
	"github.com/containerd/containerd/v2/pkg/archive/compression"
	"k8s.io/component-base/version"

	"github.com/muster-edge/muster/e2e/k3slab/host"
)

const (
	// builtCoreDNS is the name that `build` gives the image. It is replaced with CoreDNSImage, so that all versions
	// share one embedded archive.
	builtCoreDNS = "muster.test/coredns:1"
	// imageScan approximates K3s, which handles a file 2 s after inotify reports it.
	imageScan = 2 * time.Second

	k3sPinned = "io.cattle.k3s.pinned"
	criPinned = "io.cri-containerd.pinned"
)

// archiveExtensions are K3s's, except .tar.lz4 and the .txt lists of images to pull.
var archiveExtensions = []string{".tar", ".tar.gz", ".tgz", ".tar.zst", ".tzst", ".tar.bz2", ".tbz"}

// CoreDNSImage returns the image in this version's CoreDNS manifest. As in K3s, a new version brings a new tag. A node
// has it only if it has run that version or imported that version's air-gap archive.
func CoreDNSImage() string {
	return "muster.test/coredns:" + strings.ReplaceAll(version.Get().GitVersion, "+", "-")
}

// WriteAirGapArchive writes this version's counterpart of k3s-airgap-images-ARCH.tar.
func WriteAirGapArchive(w io.Writer) error {
	dir, err := os.MkdirTemp("", "k3slab")
	if err != nil {
		return err
	}
	defer os.RemoveAll(dir)
	bin, err := Node{DataDir: dir}.unpack()
	if err != nil {
		return err
	}
	return retagCoreDNS(w, bin)
}

// retagCoreDNS copies the unpacked CoreDNS archive to w under the name CoreDNSImage.
func retagCoreDNS(w io.Writer, bin string) error {
	f, err := os.Open(filepath.Join(bin, "coredns.tar"))
	if err != nil {
		return err
	}
	defer f.Close()
	in, out := tar.NewReader(f), tar.NewWriter(w)
	for {
		header, err := in.Next()
		if errors.Is(err, io.EOF) {
			return out.Close()
		}
		if err != nil {
			return err
		}
		var content io.Reader = in
		if header.Name == "index.json" {
			index, err := io.ReadAll(in)
			if err != nil {
				return err
			}
			index = bytes.ReplaceAll(index, []byte(builtCoreDNS), []byte(CoreDNSImage()))
			content, header.Size = bytes.NewReader(index), int64(len(index))
		}
		if err := out.WriteHeader(header); err != nil {
			return err
		}
		if _, err := io.Copy(out, content); err != nil {
			return err
		}
	}
}

// importer follows K3s's pkg/agent/containerd/watcher.go. It imports the archives below agent/images, follows symbolic
// links, and logs a failure without retrying. The images of a removed archive stay, pinned until the next start.
type importer struct {
	client *client.Client
	dir    string
	seen   map[string]fileState
}

type fileState struct{ size, modified int64 }

// importImages imports the embedded images, those of the add-ons, and agent/images. The caller closes the
// importer's client.
func (n Node) importImages(ctx context.Context, bin string) (*importer, error) {
	c, err := connect(ctx)
	if err != nil {
		return nil, err
	}
	i := &importer{client: c, dir: n.path("images")}
	if err := errors.Join(i.unpinAll(ctx), i.importEmbedded(ctx, bin)); err != nil {
		return nil, errors.Join(fmt.Errorf("import the embedded images: %w", err), c.Close())
	}
	if n.AddonImages != "" {
		i.scan(ctx, n.AddonImages, map[string]fileState{})
	}
	i.importChanged(ctx)
	return i, nil
}

// unpinAll lets the kubelet collect the images that no archive holds any more (containerd.go, clearLabels).
func (i *importer) unpinAll(ctx context.Context) error {
	store := i.client.ImageService()
	pinned, err := store.List(ctx, fmt.Sprintf("labels.%q==pinned", k3sPinned))
	if err != nil {
		return err
	}
	for _, image := range pinned {
		delete(image.Labels, k3sPinned)
		delete(image.Labels, criPinned)
		if _, err := store.Update(ctx, image, "labels"); err != nil {
			return err
		}
	}
	return nil
}

// importEmbedded replaces the registry, which a lab cannot reach.
func (i *importer) importEmbedded(ctx context.Context, bin string) error {
	if err := i.importFile(ctx, filepath.Join(bin, "pod.tar")); err != nil {
		return err
	}
	r, w := io.Pipe()
	defer r.Close()
	go func() { w.CloseWithError(retagCoreDNS(w, bin)) }()
	_, err := i.importStream(ctx, r)
	return err
}

func (i *importer) watch(ctx context.Context) {
	for host.Pause(ctx, imageScan) == nil {
		i.importChanged(ctx)
	}
}

func (i *importer) importChanged(ctx context.Context) {
	present := map[string]fileState{}
	i.scan(ctx, i.dir, present)
	i.seen = present
}

func (i *importer) scan(ctx context.Context, path string, present map[string]fileState) {
	info, err := os.Stat(path)
	var entries []fs.DirEntry
	switch {
	case errors.Is(err, fs.ErrNotExist):
		return
	case err != nil:
	case info.IsDir():
		entries, err = os.ReadDir(path)
	case slices.ContainsFunc(archiveExtensions, func(extension string) bool { return strings.HasSuffix(path, extension) }):
		present[path] = fileState{info.Size(), info.ModTime().UnixNano()}
		if present[path] != i.seen[path] {
			err = i.importFile(ctx, path)
		}
	}
	if err != nil {
		slog.Error(fmt.Sprintf("Failed to process image event: failed to import %s: %v", path, err))
	}
	for _, entry := range entries {
		i.scan(ctx, filepath.Join(path, entry.Name()), present)
	}
}

func (i *importer) importFile(ctx context.Context, path string) error {
	begun := time.Now()
	f, err := os.Open(path)
	if err != nil {
		return err
	}
	defer f.Close()
	var archive io.Reader = f
	if strings.HasSuffix(path, ".tar.bz2") || strings.HasSuffix(path, ".tbz") {
		archive = bzip2.NewReader(f)
	}
	count, err := i.importStream(ctx, archive)
	if err == nil {
		slog.Info(fmt.Sprintf("Imported %d images from %s in %s", count, path, time.Since(begun)))
	}
	return err
}

// importStream imports and pins the images of an archive. Layers are unpacked when a pod first needs them.
func (i *importer) importStream(ctx context.Context, archive io.Reader) (count int, err error) {
	uncompressed, err := compression.DecompressStream(archive)
	if err != nil {
		return 0, err
	}
	defer uncompressed.Close()
	images, err := i.client.Import(ctx, uncompressed, client.WithAllPlatforms(true), client.WithSkipMissing(),
		client.WithImageLabels(map[string]string{k3sPinned: "pinned", criPinned: "pinned"}))
	return len(images), err
}
