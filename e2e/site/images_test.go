package site

import (
	"context"
	"encoding/json"
	"fmt"
	"io"
	"math/rand/v2"
	"net/http"
	"os"
	"os/exec"
	"path"
	"path/filepath"
	"strings"
	"sync"
	"sync/atomic"
	"testing"

	"github.com/stretchr/testify/require"
	"golang.org/x/time/rate"

	"github.com/muster-edge/muster/api/condition"
	"github.com/muster-edge/muster/lab"
	"github.com/muster-edge/muster/roles/rollout"
	osimage "github.com/muster-edge/muster/upgrade/image"
)

// packImage packs an image from [buildImage] as an OCI archive, in a directory that no node can see.
func packImage(t testing.TB, ref string) (dir, archive string) {
	t.Helper()
	dir = t.TempDir()
	archive = filepath.Join(t.TempDir(), "image.tar")
	_, err := osimage.Pack(t.Context(), osimage.PackOptions{
		Root: strings.TrimPrefix(ref, "dir:"), Out: dir, Tar: archive,
	})
	require.NoError(t, err)
	return dir, archive
}

// A USB drive is plugged into a worker of an air-gapped five-node site. Nothing happens until an admin starts the
// rollout.
func TestLongRollout_UsesImageFromUSBDrive(t *testing.T) {
	t.Parallel()
	config := newConfig(t)
	config.NoK3s, config.MinimumNodes = true, 5
	config.MaxUnavailable = 4
	s := startSite(t, 5, config, withImage(buildImage(t, "v1", nil)))
	_, archive := packImage(t, buildImage(t, "v2", nil))
	s.waitReady(readyTimeout)
	master, worker := s.masters()[0], s.byRole()["worker"][0]
	source := s.plugUSBDrive(worker, archive, "v2")

	s.waitCondition(shortTimeout, master, condition.USBImageUnverified, "v2")
	require.NotContains(t, s.waitWhy(shortTimeout, master, "v2"), "site:sha256:")
	s.startRollout(master, source)
	_, versions := s.waitRollout(master, rollout.PhaseDone)
	for _, name := range s.names() {
		require.Equal(t, "v2", versions[name], name)
	}
}

// plugUSBDrive plugs a drive with an archive into a node, and returns the source that the node then offers.
func (s *testSite) plugUSBDrive(name, archive, version string) (source string) {
	s.t.Helper()
	file, err := os.Open(archive)
	require.NoError(s.t, err)
	defer file.Close()
	var device strings.Builder
	require.NoError(s.t, s.Run(s.t.Context(), name, lab.Command{
		Args: []string{"sh", "-ec", plugUSBDriveScript}, Stdin: file, Stdout: &device, Stderr: io.Discard,
	}))
	s.t.Cleanup(func() {
		require.NoError(s.t, exec.Command("losetup", "--detach", strings.TrimSpace(device.String())).Run())
	})
	return s.waitCondition(shortTimeout, name, condition.USBImageAvailable, version).Args["source"]
}

// plugUSBDriveScript simulates a USB drive that holds the file from standard input, including its sysfs entries.
const plugUSBDriveScript = `
mkdir -p /run/stick /run/block
cat >/run/stick/box.tar
mkfs.ext4 -q -d /run/stick /usr/local/stick 64m >/dev/null
device=$(losetup --find --show /usr/local/stick)
disk=/run/block/${device#/dev/}
mkdir $disk
echo 1 >$disk/removable
echo 131072 >$disk/size
mount --bind /run/block /sys/block
echo $device
`

// imageRegistry serves one image on the lab's LAN, and simulates the site's uplink.
type imageRegistry struct {
	dir      string // the OCI layout
	manifest string // digest
	sent     atomic.Int64
	uplink   *rate.Limiter // shared by all machines; nil means unlimited
	offline  atomic.Bool
}

func (r *imageRegistry) ServeHTTP(w http.ResponseWriter, req *http.Request) {
	id := path.Base(req.URL.Path)
	if r.offline.Load() {
		panic(http.ErrAbortHandler)
	}
	switch {
	case strings.Contains(req.URL.Path, "/manifests/"):
		if !strings.HasPrefix(id, "sha256") {
			id = r.manifest
		}
		w.Header().Set("Content-Type", "application/vnd.oci.image.manifest.v1+json")
	case strings.Contains(req.URL.Path, "/blobs/"):
		w = uplinkWriter{w, r, req.Context()}
	default:
		return // the registry API's version check
	}
	http.ServeFile(w, req, filepath.Join(r.dir, "blobs", "sha256", strings.TrimPrefix(id, "sha256:")))
}

type uplinkWriter struct {
	http.ResponseWriter
	r   *imageRegistry
	ctx context.Context
}

func (u uplinkWriter) Write(p []byte) (n int, err error) {
	for n < len(p) && err == nil {
		if u.r.offline.Load() {
			panic(http.ErrAbortHandler)
		}
		part := p[n:min(len(p), n+16<<10)]
		if u.r.uplink != nil {
			err = u.r.uplink.WaitN(u.ctx, len(part))
		}
		if err == nil {
			_, err = u.ResponseWriter.Write(part)
			n += len(part)
			u.r.sent.Add(int64(len(part)))
		}
	}
	return n, err
}

// startRegistry serves an image, and returns its reference.
func (s *testSite) startRegistry(ref string, uplink *rate.Limiter) (r *imageRegistry, source string) {
	s.t.Helper()
	dir, _ := packImage(s.t, ref)
	raw, err := os.ReadFile(filepath.Join(dir, "index.json"))
	require.NoError(s.t, err)
	var index struct{ Manifests []struct{ Digest string } }
	require.NoError(s.t, json.Unmarshal(raw, &index))
	r = &imageRegistry{dir: dir, manifest: index.Manifests[0].Digest, uplink: uplink}
	listener, err := s.ListenSwitch(s.t.Context(), ":0")
	require.NoError(s.t, err)
	server := &http.Server{Handler: r}
	var serving sync.WaitGroup
	serving.Go(func() { _ = server.Serve(listener) }) // returns when the server is closed
	s.t.Cleanup(func() {
		_ = server.Close() // a graceful shutdown would hang on a powered-off node
		serving.Wait()
	})
	return r, fmt.Sprintf("oci:%s/os:%s", listener.Addr(), filepath.Base(ref))
}

// insecureRegistries allows registries without TLS, such as imageRegistry.
var insecureRegistries = map[string]any{"upgrade": map[string]any{"allow-insecure-registries": true}}

// The registry goes offline after one machine has pulled the changed data. The others get that from their peer, and the
// rest from their own slots.
func TestLongRollout_SurvivesRegistryLossAfterFirstPull(t *testing.T) {
	t.Parallel()
	const files = 40
	config := newConfig(t)
	config.NoK3s, config.MinimumNodes, config.Extra = true, 3, insecureRegistries
	before := benchTree(files)
	config.MaxUnavailable = 2
	s := startSite(t, 3, config, withImage(buildImage(t, "v1", before)))
	s.waitReady(readyTimeout)
	master := s.masters()[0]
	reg, source := s.startRegistry(buildImage(t, "v2", mutateTree(before, "v2", 10)), nil)
	s.eventually(shortTimeout, "the master to have the image", func() error {
		_, err := s.Exec(t.Context(), master, "muster", "os", "upgrade", "--stage", source)
		return err
	})
	once := reg.sent.Load()
	require.Less(t, once, int64(files*benchFileSize/5), "the master has fetched no more than what is new")
	s.startRollout(master, source)
	reg.offline.Store(true)
	_, versions := s.waitRollout(master, rollout.PhaseDone)
	for _, name := range s.names() {
		require.Equal(t, "v2", versions[name], name)
	}
	require.Equal(t, once, reg.sent.Load(), "the image came over the uplink once")
}

// The machine that serves the image loses power mid-transfer. One of the other two then pulls from the registry for
// both.
func TestLongRollout_SurvivesLossOfSourcePeer(t *testing.T) {
	t.Parallel()
	config := newConfig(t)
	config.NoK3s, config.MinimumNodes, config.Extra = true, 3, insecureRegistries
	config.MaxUnavailable = 2
	s := startSite(t, 3, config, withImage(buildImage(t, "v1", nil)))
	s.waitReady(readyTimeout)
	master := s.masters()[0]
	const size = 24 << 20
	reg, source := s.startRegistry(buildImage(t, "v2", map[string]string{"usr/share/large": randomData(size)}), rate.NewLimiter(4<<20, 16<<10))
	s.startRollout(master, source)
	require.NoError(t, s.Kill(t.Context(), master))
	once := reg.sent.Load()
	for _, name := range s.others(master) {
		s.waitCondition(readyTimeout, name, condition.UpgradePending, "v2")
	}
	t.Logf("%d bytes for the master, %d for the two others", once, reg.sent.Load()-once)
	require.Less(t, reg.sent.Load()-once, int64(size*3/2), "one of them fetched it for both")
	require.NoError(t, s.Start(t.Context(), master))
	_, versions := s.waitRollout(master, rollout.PhaseDone)
	for _, name := range s.names() {
		require.Equal(t, "v2", versions[name], name)
	}
}

// The only machine with the image serves corrupt data, and another has a full disk. The corrupt data only delays the
// rollout, and the machine with the full disk reports how to fix it.
func TestLongRollout_SurvivesCorruptPeerAndFullDisk(t *testing.T) {
	t.Parallel()
	config := newConfig(t)
	config.NoK3s, config.MinimumNodes, config.Extra = true, 3, insecureRegistries
	s := startSite(t, 3, config, withImage(buildImage(t, "v1", nil)))
	s.waitReady(readyTimeout)
	master, cache := s.masters()[0], "/usr/local/.muster/images"
	_, source := s.startRegistry(buildImage(t, "v2", map[string]string{"usr/share/large": randomData(8 << 20)}), nil)
	full := s.byRole()["worker"][0]
	s.run(full, "sh", "-c", "mkdir -p "+cache+" && mount -t tmpfs -o size=4m tmpfs "+cache)
	s.eventually(shortTimeout, "the master to have the image", func() error {
		_, err := s.Exec(t.Context(), master, "muster", "os", "upgrade", "--stage", source)
		return err
	})
	s.run(master, "sh", "-c", "for f in $(find "+cache+"/blobs -size +4096); do "+
		"printf wrong | dd of=$f bs=1 seek=5000000 conv=notrunc; done")
	s.startRollout(master, source)
	t.Log(s.waitCondition(readyTimeout, full, condition.ImageCacheFull, "v2"))
	s.run(full, "umount", cache)
	_, versions := s.waitRollout(master, rollout.PhaseDone)
	for _, name := range s.names() {
		require.Equal(t, "v2", versions[name], name)
	}
}

// randomData returns incompressible data.
func randomData(size int) string {
	b := make([]byte, size)
	_, _ = rand.NewChaCha8([32]byte{1}).Read(b) // it never fails
	return string(b)
}
