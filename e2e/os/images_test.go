package os_test

import (
	"archive/tar"
	"bytes"
	"fmt"
	"io"
	"io/fs"
	"log"
	"net/http"
	"net/http/httptest"
	"net/netip"
	"os"
	"os/exec"
	"path"
	"path/filepath"
	"strconv"
	"strings"
	"sync"
	"testing"

	"github.com/google/go-containerregistry/pkg/name"
	"github.com/google/go-containerregistry/pkg/registry"
	v1 "github.com/google/go-containerregistry/pkg/v1"
	"github.com/google/go-containerregistry/pkg/v1/empty"
	"github.com/google/go-containerregistry/pkg/v1/layout"
	"github.com/google/go-containerregistry/pkg/v1/mutate"
	"github.com/google/go-containerregistry/pkg/v1/remote"
	"github.com/google/go-containerregistry/pkg/v1/tarball"
	"github.com/google/go-containerregistry/pkg/v1/types"
	"github.com/stretchr/testify/require"
	"golang.org/x/sys/unix"

	"github.com/muster-edge/muster/e2e/internal/vm"
)

// registryPort is the test registry's port on vm.Host.
const registryPort = 5000

// versionLabel holds an image's version.
const versionLabel = "org.opencontainers.image.version"

// bytesAnnotation holds a layer's unpacked size.
const bytesAnnotation = "io.github.muster-edge.bytes"

// testRegistry is shared by all tests, so each image is pushed once.
var testRegistry = struct {
	sync.Mutex
	handler   http.Handler
	pushed    map[string]pushedImage
	overrides sync.Map // by blobKey: a func(http.ResponseWriter, []byte) that replaces the response
}{handler: registry.New(registry.Logger(log.New(io.Discard, "", 0))), pushed: map[string]pushedImage{}}

// blobKey identifies a blob as served to one network.
type blobKey struct {
	network *vm.Network
	digest  string
}

// pushedImage is an image in the registry.
type pushedImage struct {
	content    v1.Image // set by [system.push]
	repository string   // with the tag
	version    string
	id         string // digest in hex, as in muster's own files
}

// refAt returns the image's reference for a registry at addr.
func (p pushedImage) refAt(addr string) string { return "oci:" + addr + "/" + p.repository }

// ref returns the image's reference for guests.
func (p pushedImage) ref() string { return p.refAt(netip.AddrPortFrom(vm.Host, registryPort).String()) }

// digest returns the digest as the CLI prints it.
func (p pushedImage) digest() string { return "sha256:" + p.id }

// serveRegistry serves the test registry on a network.
func serveRegistry(t testing.TB, n *vm.Network) {
	t.Helper()
	l, err := n.Listen(t.Context(), registryPort)
	require.NoError(t, err)
	s := &http.Server{Handler: http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
		override, ok := testRegistry.overrides.Load(blobKey{n, path.Base(r.URL.Path)})
		if !ok || r.Method != http.MethodGet {
			testRegistry.handler.ServeHTTP(w, r)
			return
		}
		recorder := httptest.NewRecorder()
		testRegistry.handler.ServeHTTP(recorder, r)
		override.(func(http.ResponseWriter, []byte))(w, recorder.Body.Bytes())
	})}
	var serving sync.WaitGroup
	serving.Go(func() { _ = s.Serve(l) }) // returns when the server is closed
	t.Cleanup(func() {
		_ = s.Close() // the machines are off
		serving.Wait()
	})
}

// push pushes v1 with an extra layer that sets the version and applies variants from testdata or deploy/os.
func (s system) push(t testing.TB, version string, variants ...string) pushedImage {
	t.Helper()
	testRegistry.Lock()
	defer testRegistry.Unlock()
	tag := s.name + ":" + strings.Join(append([]string{version}, variants...), "-")
	if p, ok := testRegistry.pushed[tag]; ok {
		return p
	}
	b := s.image(t)
	img := loadImage(t, b.layout)
	// Build the layer once: it is read for the digest and again for the push, and contains file timestamps.
	content := variantLayer(t, b.root, version, variants)
	layer, err := tarball.LayerFromOpener(func() (io.ReadCloser, error) {
		return io.NopCloser(bytes.NewReader(content)), nil
	})
	require.NoError(t, err)
	// Declare the size as `muster image pack` does. The tar is larger than its contents; the extra MiB covers block
	// overhead.
	size := strconv.Itoa(len(content) + 1<<20)
	img, err = mutate.Append(img, mutate.Addendum{Layer: layer, Annotations: map[string]string{bytesAnnotation: size}})
	require.NoError(t, err)
	config, err := img.ConfigFile()
	require.NoError(t, err)
	config = config.DeepCopy()
	config.Config.Labels[versionLabel] = version
	img, err = mutate.ConfigFile(img, config)
	require.NoError(t, err)
	p := pushImage(t, img, tag, version)
	p.content = img
	testRegistry.pushed[tag] = p
	return p
}

// pushImage pushes an image to the test registry.
func pushImage(t testing.TB, img v1.Image, tag, version string) pushedImage {
	t.Helper()
	digest, err := img.Digest()
	require.NoError(t, err)
	server := httptest.NewServer(testRegistry.handler)
	defer server.Close()
	ref, err := name.NewTag(server.Listener.Addr().String()+"/"+tag, name.Insecure)
	require.NoError(t, err)
	require.NoError(t, remote.Write(ref, img, remote.WithContext(t.Context())))
	return pushedImage{repository: tag, version: version, id: digest.Hex}
}

// pushIndex pushes a multi-architecture index. The result has the first image's version and id.
func pushIndex(t testing.TB, tag string, all ...pushedImage) pushedImage {
	t.Helper()
	server := httptest.NewServer(testRegistry.handler)
	defer server.Close()
	at := func(repository string) name.Reference {
		ref, err := name.NewTag(server.Listener.Addr().String()+"/"+repository, name.Insecure)
		require.NoError(t, err)
		return ref
	}
	index := mutate.IndexMediaType(empty.Index, types.OCIImageIndex)
	for _, p := range all {
		img, err := remote.Image(at(p.repository), remote.WithContext(t.Context()))
		require.NoError(t, err)
		config, err := img.ConfigFile()
		require.NoError(t, err)
		index = mutate.AppendManifests(index, mutate.IndexAddendum{
			Add: img, Descriptor: v1.Descriptor{Platform: config.Platform()},
		})
	}
	require.NoError(t, remote.WriteIndex(at(tag), index, remote.WithContext(t.Context())))
	return pushedImage{repository: tag, version: all[0].version, id: all[0].id}
}

func loadImage(t testing.TB, path string) v1.Image {
	t.Helper()
	index, err := layout.ImageIndexFromPath(path)
	require.NoError(t, err)
	manifest, err := index.IndexManifest()
	require.NoError(t, err)
	require.Len(t, manifest.Manifests, 1)
	img, err := index.Image(manifest.Manifests[0].Digest)
	require.NoError(t, err)
	return img
}

// variantLayer runs the variants on an overlay of root and returns the changes as a layer.
func variantLayer(t testing.TB, root, version string, variants []string) []byte {
	t.Helper()
	dir, err := os.MkdirTemp(workDir, "layer-")
	require.NoError(t, err)
	defer os.RemoveAll(dir)
	pathTo := func(name string) string { return filepath.Join(dir, name) }
	for _, d := range []string{"upper", "work", "root"} {
		require.NoError(t, os.Mkdir(pathTo(d), 0o755))
	}
	options := fmt.Sprintf("lowerdir=%s,upperdir=%s,workdir=%s", root, pathTo("upper"), pathTo("work"))
	require.NoError(t, unix.Mount("overlay", pathTo("root"), "overlay", 0, options))
	defer func() { _ = unix.Unmount(pathTo("root"), unix.MNT_DETACH) }() // already unmounted on success
	release := pathTo("root/usr/lib/os-release")
	text, err := os.ReadFile(release)
	require.NoError(t, err)
	require.NoError(t, os.WriteFile(release,
		[]byte(strings.Replace(string(text), "IMAGE_VERSION=v1\n", "IMAGE_VERSION="+version+"\n", 1)), 0o644))
	for _, v := range variants {
		script := "testdata/" + v
		if _, err := os.Stat(script); err != nil {
			script = repoRoot + "/deploy/os/variants/" + v
		}
		out, err := exec.Command(script, pathTo("root")).CombinedOutput()
		require.NoError(t, err, "variant %s: %s", v, out)
	}
	require.NoError(t, unix.Unmount(pathTo("root"), 0))
	return packLayer(t, pathTo("upper"))
}

// packLayer archives an overlay's upper directory, in which whiteouts are character devices 0:0.
func packLayer(t testing.TB, upper string) []byte {
	t.Helper()
	var out bytes.Buffer
	w := tar.NewWriter(&out)
	require.NoError(t, filepath.WalkDir(upper, func(path string, e fs.DirEntry, err error) error {
		if err != nil || path == upper {
			return err
		}
		info, err := e.Info()
		if err != nil {
			return err
		}
		rel, err := filepath.Rel(upper, path)
		if err != nil {
			return err
		}
		var st unix.Stat_t
		if err := unix.Lstat(path, &st); err != nil {
			return err
		}
		if info.Mode()&fs.ModeCharDevice != 0 && st.Rdev == 0 {
			return w.WriteHeader(&tar.Header{
				Typeflag: tar.TypeReg, Name: filepath.Join(filepath.Dir(rel), ".wh."+filepath.Base(rel)),
			})
		}
		target := ""
		if info.Mode()&fs.ModeSymlink != 0 {
			if target, err = os.Readlink(path); err != nil {
				return err
			}
		}
		h, err := tar.FileInfoHeader(info, target)
		if err != nil {
			return err
		}
		h.Name, h.Uname, h.Gname = rel, "", ""
		if err := w.WriteHeader(h); err != nil || !info.Mode().IsRegular() {
			return err
		}
		content, err := os.ReadFile(path)
		if err == nil {
			_, err = w.Write(content)
		}
		return err
	}))
	require.NoError(t, w.Close())
	return out.Bytes()
}
