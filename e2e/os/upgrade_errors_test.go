package os_test

import (
	"archive/tar"
	"bytes"
	"cmp"
	"context"
	"fmt"
	"io"
	"math/rand/v2"
	"net/http"
	"net/http/httptest"
	"os"
	"strings"
	"sync"
	"testing"
	"time"

	"github.com/google/go-containerregistry/pkg/name"
	v1 "github.com/google/go-containerregistry/pkg/v1"
	"github.com/google/go-containerregistry/pkg/v1/empty"
	"github.com/google/go-containerregistry/pkg/v1/layout"
	"github.com/google/go-containerregistry/pkg/v1/mutate"
	"github.com/google/go-containerregistry/pkg/v1/remote"
	"github.com/google/go-containerregistry/pkg/v1/tarball"
	"github.com/stretchr/testify/require"

	"github.com/muster-edge/muster/e2e/internal/vm"
)

// cosignTestdata holds images signed by the real cosign, and the keys.
const cosignTestdata = repoRoot + "/upgrade/image/testdata/cosign/"

// smallImage is an image with a single file. It is not bootable, but its defect is detected before that matters.
type smallImage struct {
	architecture string // amd64 if empty
	file         string // x if empty
	content      []byte
	declaredSize string // the layer's declared unpacked size, if any
}

// push pushes the image and also returns the layer's digest.
func (s smallImage) push(t *testing.T, tag string) (pushedImage, v1.Hash) {
	t.Helper()
	var content bytes.Buffer
	w := tar.NewWriter(&content)
	require.NoError(t, w.WriteHeader(&tar.Header{
		Typeflag: tar.TypeReg, Name: cmp.Or(s.file, "x"), Mode: 0o644, Size: int64(len(s.content)),
	}))
	_, err := w.Write(s.content)
	require.NoError(t, err)
	require.NoError(t, w.Close())
	layer, err := tarball.LayerFromOpener(func() (io.ReadCloser, error) {
		return io.NopCloser(bytes.NewReader(content.Bytes())), nil
	})
	require.NoError(t, err)
	addition := mutate.Addendum{Layer: layer}
	if s.declaredSize != "" {
		addition.Annotations = map[string]string{bytesAnnotation: s.declaredSize}
	}
	img, err := mutate.Append(empty.Image, addition)
	require.NoError(t, err)
	config, err := img.ConfigFile()
	require.NoError(t, err)
	config = config.DeepCopy()
	config.OS, config.Architecture, config.Config.Labels = "linux", cmp.Or(s.architecture, "amd64"),
		map[string]string{versionLabel: tag}
	img, err = mutate.ConfigFile(img, config)
	require.NoError(t, err)
	blob, err := layer.Digest()
	require.NoError(t, err)
	return pushTo(t, tag, func(ref name.Tag) error { return remote.Write(ref, img) }), blob
}

// pushTo pushes to a repository of its own.
func pushTo(t *testing.T, repository string, push func(name.Tag) error) pushedImage {
	t.Helper()
	server := httptest.NewServer(testRegistry.handler)
	defer server.Close()
	ref, err := name.NewTag(server.Listener.Addr().String()+"/"+repository+":v2", name.Insecure)
	require.NoError(t, err)
	require.NoError(t, push(ref))
	return pushedImage{repository: repository + ":v2"}
}

// signedImage pushes an image and its signature.
func signedImage(t *testing.T) pushedImage {
	t.Helper()
	index, err := layout.ImageIndexFromPath(cosignTestdata + "image")
	require.NoError(t, err)
	manifest, err := index.IndexManifest()
	require.NoError(t, err)
	return pushTo(t, "signed", func(ref name.Tag) error {
		signed := manifest.Manifests[0].Digest
		for _, d := range manifest.Manifests {
			img, err := index.Image(d.Digest)
			if err != nil {
				return err
			}
			to := ref
			if d.Digest != signed {
				to = ref.Tag(strings.Replace(signed.String(), ":", "-", 1) + ".sig")
			}
			if err := remote.Write(to, img); err != nil {
				return err
			}
		}
		return nil
	})
}

// randomBytes returns incompressible data.
func randomBytes(n int) []byte {
	b, random := make([]byte, n), rand.New(rand.NewPCG(1, 1))
	for i := range b {
		b[i] = byte(random.Uint32())
	}
	return b
}

// overrideBlob makes handler serve this machine's GET requests for a blob, until restore is called.
func (m *machine) overrideBlob(blob v1.Hash, handler func(w http.ResponseWriter, content []byte)) (restore func()) {
	key := blobKey{m.net, blob.String()}
	testRegistry.overrides.Store(key, handler)
	restore = func() { testRegistry.overrides.Delete(key) }
	m.t.Cleanup(restore)
	return restore
}

// A failed upgrade reports the cause by exit code and message, and leaves the slots unchanged.
func TestUpgrade_FailureReportsCauseAndKeepsSlots(t *testing.T) {
	parallel(t)
	v2 := bareSystem.push(t, "v2")
	m := startFormed(t, vm.Options{})
	const slots = "ls -i --full-time /run/initramfs/cos-state/cOS; cat /oem/grubenv"
	before, listing, boots := m.state(), m.sh(slots), m.Boots()
	requireRefused := func(name, command string, code int, pattern string) {
		t.Run(name, func(t *testing.T) {
			ctx, cancel := context.WithTimeout(t.Context(), upgradeTimeout) // a pull gives up after several one-minute stalls
			defer cancel()
			out, err := m.Run(ctx, command)
			var exit *vm.ExitError
			require.ErrorAs(t, err, &exit, "%s", out)
			t.Logf("exit code %d: %s", exit.Code, exit.Output)
			require.Equal(t, code, exit.Code, exit.Output)
			require.Regexp(t, pattern, exit.Output)
			require.Equal(t, before, m.state())
			require.Equal(t, listing, m.sh(slots))
		})
	}

	arm, _ := smallImage{architecture: "arm64"}.push(t, "arm")
	requireRefused("wrong architecture", upgradeCommand(arm), 1, "wrong platform.*linux/amd64.*linux/arm64")
	truncated, blob := smallImage{content: randomBytes(100 << 10)}.push(t, "truncated")
	m.overrideBlob(blob, func(w http.ResponseWriter, content []byte) { _, _ = w.Write(content[:len(content)/2]) })
	requireRefused("truncated blob", upgradeCommand(truncated), 1, "truncated")
	changed, blob := smallImage{content: randomBytes(110 << 10)}.push(t, "changed")
	m.overrideBlob(blob, func(w http.ResponseWriter, content []byte) {
		content[len(content)/2] ^= 1
		_, _ = w.Write(content)
	})
	requireRefused("wrong digest", upgradeCommand(changed), 1, "does not match its digest")
	escape, _ := smallImage{file: "../../../../etc/escaped", content: []byte("x")}.push(t, "escape")
	requireRefused("path traversal", upgradeCommand(escape), 1, "unsafe path")

	key, err := os.ReadFile(cosignTestdata + "other.pub")
	require.NoError(t, err)
	m.sh("cat >/run/key.pub <<'E'\n" + string(key) + "E")
	requireRefused("no signature", upgradeCommand(escape)+" --key /run/key.pub", 4, "not signed")
	requireRefused("another's signature", upgradeCommand(signedImage(t))+" --key /run/key.pub", 4, "no valid signature")

	// At least 1% is random, because a higher compression ratio is rejected as a bomb.
	large, _ := smallImage{
		content: append(randomBytes(32<<20), make([]byte, 2<<30)...), declaredSize: "2200000000",
	}.push(t, "large")
	requireRefused("larger than a slot can be", upgradeCommand(large), 1, `not enough space.*MiB are free`)
	bomb, _ := smallImage{content: make([]byte, 1<<30)}.push(t, "bomb")
	requireRefused("a bomb", upgradeCommand(bomb), 1, `too large.*limited to \d+ MiB`)
	understated, _ := smallImage{content: make([]byte, 128<<20), declaredSize: "1000000"}.push(t, "lies")
	requireRefused("larger than it says", upgradeCommand(understated), 1, "too large")

	blobs, _ := smallImage{content: randomBytes(4 << 20)}.push(t, "blobs")
	// Fill all space available to root. fallocate fails on the file system's own reserve, which is expected.
	full := func(dir string, image pushedImage) string {
		return "d=" + dir + "; remount() { [ $d = /usr/local ] || mount -o remount,$1 $d; }; remount rw; " +
			"fallocate -l $(($(stat -fc %f $d) * $(stat -fc %S $d))) $d/full 2>/dev/null; " + upgradeCommand(image) +
			"; code=$?; " + "remount rw; rm $d/full; remount ro; exit $code"
	}
	// A small download may use the space that the agent frees on a full disk.
	beyondReserve, _ := smallImage{content: randomBytes(192 << 20)}.push(t, "beyond-reserve")
	requireRefused("a full data partition", full("/usr/local", beyondReserve), 1, "no space left")
	requireRefused("a full state partition", full("/run/initramfs/cos-state", blobs), 1, `not enough space.*MiB are free`)

	// Unplug the cable halfway through the largest layer.
	var once sync.Once
	restore := m.overrideBlob(largestLayer(t), func(w http.ResponseWriter, content []byte) {
		w.Header().Set("Content-Length", fmt.Sprint(len(content)))
		_, _ = w.Write(content[:len(content)/2])
		w.(http.Flusher).Flush()
		once.Do(func() {
			time.Sleep(time.Second) // let packets in flight arrive
			if err := m.net.Unplug(m.Machine, true); err != nil {
				t.Error(err)
			}
		})
		_, _ = w.Write(content[len(content)/2:])
	})
	requireRefused("the registry is unplugged", upgradeCommand(v2), 1, "unavailable.*kept")
	require.NoError(t, m.net.Unplug(m.Machine, false))
	restore()

	require.Equal(t, boots, m.Boots())
	m.verify()
	m.upgrade(v2) // resumes the download
	require.Equal(t, v2.digest(), m.state().Slots["active"].Digest)
}

// largestLayer returns the largest layer of bareSystem's v1, which the derived images share.
func largestLayer(t *testing.T) (blob v1.Hash) {
	t.Helper()
	layers, err := loadImage(t, bareSystem.image(t).layout).Layers()
	require.NoError(t, err)
	largest := int64(0)
	for _, l := range layers {
		size, err := l.Size()
		require.NoError(t, err)
		if size > largest {
			largest = size
			blob, err = l.Digest()
			require.NoError(t, err)
		}
	}
	return blob
}
