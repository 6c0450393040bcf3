package os

import (
	"archive/tar"
	"bytes"
	"context"
	"crypto/sha256"
	"encoding/hex"
	"encoding/json"
	"fmt"
	"io"
	"log"
	"net/http"
	"net/http/httptest"
	"os"
	"path/filepath"
	"strings"
	"testing"
	"time"

	fake "github.com/google/go-containerregistry/pkg/registry"
	"github.com/stretchr/testify/require"
	"golang.org/x/sys/unix"

	"github.com/muster-edge/muster/cli/clitest"
	"github.com/muster-edge/muster/cli/machine"
	"github.com/muster-edge/muster/internal/systemtest"
	"github.com/muster-edge/muster/upgrade"
	"github.com/muster-edge/muster/upgrade/image"
)

// fixture is a machine with file-backed slots, for testing `muster os upgrade` and related commands. v1 runs from active
// and is marked good; v0 is in passive.
type fixture struct {
	*upgrade.Machine
	restarts int
}

// fakeImage is a minimal image for populating slots.
type fakeImage struct{ version string }

func idOf(version string) string {
	sum := sha256.Sum256([]byte(version))
	return hex.EncodeToString(sum[:])
}

func (s fakeImage) Identity() image.Identity {
	return image.Identity{ID: idOf(s.version), Version: s.version, Platform: image.DefaultPlatform()}
}
func (fakeImage) Pull(context.Context) error { return nil }
func (fakeImage) Reuse(...image.Tree)        {}
func (fakeImage) IsMeasured() bool           { return true }
func (fakeImage) Sums() image.Sums           { return nil }
func (fakeImage) Bytes() int64               { return 1 << 10 }
func (s fakeImage) Unpack(_ context.Context, dir string, _ func(image.Progress)) error {
	for _, name := range []string{"boot/vmlinuz", "boot/initrd", "etc/os-release"} {
		if err := os.MkdirAll(filepath.Join(dir, filepath.Dir(name)), 0o755); err != nil {
			return err
		}
		if err := os.WriteFile(filepath.Join(dir, name), []byte(s.version+name), 0o644); err != nil {
			return err
		}
	}
	return nil
}

// newFixture creates the machine and points this test's commands at it. COS_STATE has freeMiB of space for a new slot.
func newFixture(t *testing.T, freeMiB int) *fixture {
	t.Helper()
	systemtest.Needs(t, "root")
	dir := t.TempDir()
	fx := &fixture{Machine: machine.Local()}
	fx.Root, fx.OEM, fx.Run, fx.Model = filepath.Join(dir, "root"), filepath.Join(dir, "oem"),
		filepath.Join(dir, "run"), "ACME box"
	for _, made := range []string{fx.Root, fx.OEM, fx.Run} {
		require.NoError(t, os.Mkdir(made, 0o755))
	}
	fx.StateDevice = fx.makeDisk(t, filepath.Join(dir, "state"), 24+freeMiB, "v1", "v0")
	fx.RecoveryDevice = fx.makeDisk(t, filepath.Join(dir, "recovery"), 24, "recovery")
	fx.bootSlot(t, "active", "v1")
	require.NoError(t, fx.MarkGood(upgrade.Options{}))

	oldArgs, wasCache, wasRestart := machine.Local, machine.ImageCache, machine.Reboot
	machine.Local, machine.ImageCache = func() *upgrade.Machine { return fx.Machine }, filepath.Join(dir, "images")
	machine.Reboot = func(context.Context) error { fx.restarts++; return nil }
	t.Cleanup(func() { machine.Local, machine.ImageCache, machine.Reboot = oldArgs, wasCache, wasRestart })
	return fx
}

// makeDisk makes a file system with slots, and returns its loop device.
func (fx *fixture) makeDisk(t *testing.T, file string, size int, versions ...string) string {
	t.Helper()
	clitest.RunTool(t, "mkfs.ext4", "-q", file, fmt.Sprintf("%dm", size))
	device := clitest.RunTool(t, "losetup", "--find", "--show", file)
	t.Cleanup(func() { clitest.RunTool(t, "losetup", "--detach", device) })
	at := t.TempDir()
	clitest.RunTool(t, "mount", device, at)
	names := []string{upgrade.Active, upgrade.Passive}
	if len(versions) == 1 {
		names = []string{upgrade.Recovery}
	}
	require.NoError(t, os.Mkdir(filepath.Join(at, upgrade.SlotDir), 0o755))
	for i, version := range versions {
		require.NoError(t, upgrade.WriteSlot(t.Context(), fakeImage{version}, filepath.Join(at, upgrade.SlotFile(names[i])),
			upgrade.SlotOptions{Size: 2 << 20}))
	}
	unmount(t, at)
	return device
}

// unmount retries, because the kernel releases a loop device's file only shortly after the device is unmounted.
func unmount(t *testing.T, at string) {
	t.Helper()
	require.Eventually(t, func() bool { return unix.Unmount(at, 0) == nil }, 10*time.Second, 10*time.Millisecond)
}

// bootSlot simulates a boot from a slot.
func (fx *fixture) bootSlot(t *testing.T, slot, version string) {
	t.Helper()
	fx.bootImage(t, slot, idOf(version))
}

func (fx *fixture) bootImage(t *testing.T, slot, id string) {
	t.Helper()
	describe := filepath.Join(fx.Root, upgrade.ImageDir, "image.json")
	require.NoError(t, os.MkdirAll(filepath.Dir(describe), 0o755))
	require.NoError(t, os.WriteFile(describe, fmt.Appendf(nil, `{"id":%q}`, id), 0o644))
	require.NoError(t, os.WriteFile(filepath.Join(fx.Run, "boot.json"),
		fmt.Appendf(nil, `{"slot":%q,"image":%q}`, slot, id), 0o644))
}

// slotVersions verifies the slots and returns their versions.
func (fx *fixture) slotVersions(t *testing.T) map[string]string {
	t.Helper()
	s, err := fx.State(context.WithoutCancel(t.Context()), true)
	require.NoError(t, err)
	all := map[string]string{}
	for name, slot := range s.Slots {
		require.Empty(t, slot.Problem, name)
		all[name] = slot.Version
	}
	return all
}

var initialSlots = map[string]string{"active": "v1", "passive": "v0", "recovery": "recovery"}

// newRegistry starts a fake registry. wrap, if not nil, can inject faults.
func newRegistry(t *testing.T, wrap func(http.Handler) http.Handler) string {
	t.Helper()
	h := fake.New(fake.Logger(log.New(io.Discard, "", 0)))
	if wrap != nil {
		h = wrap(h)
	}
	s := httptest.NewServer(h)
	t.Cleanup(s.Close)
	return strings.TrimPrefix(s.URL, "http://")
}

// push uploads the image of a layout as os:v.
func push(t *testing.T, layout, host string) string {
	t.Helper()
	raw, err := os.ReadFile(filepath.Join(layout, "index.json"))
	require.NoError(t, err)
	var index struct {
		Manifests []struct{ Digest, MediaType string }
	}
	require.NoError(t, json.Unmarshal(raw, &index))
	blobs, err := filepath.Glob(filepath.Join(layout, "blobs/sha256/*"))
	require.NoError(t, err)
	send := func(method, url, kind string, data []byte) {
		req, err := http.NewRequestWithContext(t.Context(), method, url, bytes.NewReader(data))
		require.NoError(t, err)
		req.Header.Set("Content-Type", kind)
		resp, err := http.DefaultClient.Do(req)
		require.NoError(t, err)
		require.NoError(t, resp.Body.Close())
		require.Less(t, resp.StatusCode, 300, url)
	}
	for _, name := range blobs {
		data, err := os.ReadFile(name)
		require.NoError(t, err)
		send(http.MethodPost, "http://"+host+"/v2/os/blobs/uploads/?digest=sha256:"+filepath.Base(name),
			"application/octet-stream", data)
	}
	manifest, err := os.ReadFile(filepath.Join(layout, "blobs/sha256",
		strings.TrimPrefix(index.Manifests[0].Digest, "sha256:")))
	require.NoError(t, err)
	send(http.MethodPut, "http://"+host+"/v2/os/manifests/v", index.Manifests[0].MediaType, manifest)
	return "oci:" + host + "/os:v"
}

// largestLayer returns the largest blob of a layout, which is its layer.
func largestLayer(t *testing.T, layout string) (file string, size int64) {
	t.Helper()
	blobs, err := filepath.Glob(filepath.Join(layout, "blobs/sha256/*"))
	require.NoError(t, err)
	for _, name := range blobs {
		info, err := os.Stat(name)
		require.NoError(t, err)
		if info.Size() > size {
			file, size = name, info.Size()
		}
	}
	return file, size
}

// pathTraversalTar creates a tar with an entry that escapes the root.
func pathTraversalTar(t *testing.T) string {
	t.Helper()
	path := filepath.Join(t.TempDir(), "root.tar")
	f, err := os.Create(path)
	require.NoError(t, err)
	w := tar.NewWriter(f)
	require.NoError(t, w.WriteHeader(&tar.Header{
		Name: "etc/../../evil", Typeflag: tar.TypeReg, Mode: 0o644, Size: 1, Format: tar.FormatPAX,
	}))
	_, err = w.Write([]byte("x"))
	require.NoError(t, err)
	require.NoError(t, w.Close())
	require.NoError(t, f.Close())
	return path
}
