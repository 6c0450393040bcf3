package site

import (
	"context"
	"fmt"
	"io"
	"log"
	"net"
	"net/http"
	"net/http/httptest"
	"os"
	"os/exec"
	"path/filepath"
	"strings"
	"sync/atomic"
	"testing"
	"time"

	"github.com/google/go-containerregistry/pkg/registry"
	"github.com/stretchr/testify/require"

	"github.com/muster-edge/muster/api/condition"
	"github.com/muster-edge/muster/bundle/bundletest"
	"github.com/muster-edge/muster/k3s/upstream"
	"github.com/muster-edge/muster/lab"
	"github.com/muster-edge/muster/roles/rollout"
)

const bundleStoreDir = "/usr/local/.muster/bundles"

// bundleUplink is a registry on the lab's LAN that counts the bytes that it sends to nodes, including HTTP headers.
type bundleUplink struct {
	net.Listener
	local   string // the address to push to
	sent    atomic.Int64
	offline atomic.Bool
}

func (s *testSite) startBundleUplink() *bundleUplink {
	s.t.Helper()
	handler := registry.New(registry.Logger(log.New(io.Discard, "", 0)))
	local := httptest.NewServer(handler)
	s.t.Cleanup(local.Close)
	listener, err := s.ListenSwitch(s.t.Context(), ":0")
	require.NoError(s.t, err)
	u := &bundleUplink{Listener: listener, local: local.Listener.Addr().String()}
	server := &httptest.Server{Listener: u, Config: &http.Server{Handler: handler}}
	server.Start()
	s.t.Cleanup(func() {
		server.CloseClientConnections() // Close would wait for a powered-off node
		server.Close()
	})
	return u
}

func (u *bundleUplink) Accept() (net.Conn, error) {
	conn, err := u.Listener.Accept()
	return bundleUplinkConn{conn, u}, err
}

type bundleUplinkConn struct {
	net.Conn
	uplink *bundleUplink
}

func (c bundleUplinkConn) Write(p []byte) (int, error) {
	if c.uplink.offline.Load() {
		_ = c.Close()
	}
	n, err := c.Conn.Write(p)
	c.uplink.sent.Add(int64(n))
	return n, err
}

// publish pushes a bundle, and returns its reference for the nodes.
func (u *bundleUplink) publish(t testing.TB, b bundletest.Bundle) string {
	t.Helper()
	b.Push(t, u.local+"/shop:"+b.Application.Version)
	return fmt.Sprintf("oci:%s/shop:%s", u.Addr(), b.Application.Version)
}

// layeredBundle returns a bundle with one image, whose layers are the given strings.
func layeredBundle(t testing.TB, key *bundletest.Key, version string, layers ...string) bundletest.Bundle {
	t.Helper()
	images := []bundletest.Image{{Name: "registry.example/web:" + version, Layers: layers}}
	return bundletest.Build(t, bundletest.Spec{Version: version, Key: key, Images: images})
}

// startSigningSite starts a site without Kubernetes that accepts only bundles signed with key.
func startSigningSite(t testing.TB, nodes int, key *bundletest.Key) *testSite {
	t.Helper()
	config := newConfig(t)
	config.NoK3s, config.MinimumNodes = true, nodes
	config.Extra = map[string]any{"upgrade": insecureRegistries["upgrade"], "cosign-key": string(key.Public)}
	s := startSite(t, nodes, config)
	s.waitReady(readyTimeout)
	return s
}

// waitBundleStored waits until the nodes have staged a bundle.
func (s *testSite) waitBundleStored(b bundletest.Bundle, names ...string) {
	s.t.Helper()
	for _, name := range names {
		s.waitOutput(2*shortTimeout, b.Application.Digest.Hex, name, "cat", bundleStoreDir+"/"+b.Digest.Hex+"/application")
	}
}

func TestLongBundle_CrossesUplinkOnceAndSurvivesBadPeers(t *testing.T) {
	t.Parallel()
	const size = 6 << 20
	key, base := bundletest.NewKey(t), randomData(size)
	s := startSigningSite(t, 4, key)
	master, workers := s.masters()[0], s.byRole()["worker"]
	uplink := s.startBundleUplink()
	v1 := layeredBundle(t, key, "v1", base)
	s.startRollout(master, uplink.publish(t, v1))
	s.waitBundleStored(v1, s.names()...)
	require.Less(t, uplink.sent.Load(), int64(size*11/10))

	t.Log("a wrong key and a reused tag are refused")
	forged := uplink.publish(t, layeredBundle(t, bundletest.NewKey(t), "v2", "forged"))
	_, err := s.Exec(t.Context(), master, "muster", "rollout", "start", forged)
	require.ErrorContains(t, err, "no valid signature")
	reused := bundletest.Build(t, bundletest.Spec{
		Version: "v2", Key: key, Images: []bundletest.Image{{Name: "registry.example/web:v1", Layers: []string{"other"}}},
	})
	_, err = s.Exec(t.Context(), master, "muster", "rollout", "start", uplink.publish(t, reused))
	require.ErrorContains(t, err, "new tag")
	t.Log(err)

	t.Log("the only node with the new layer serves corrupt data, and another has no space for it")
	full, others := workers[0], workers[1:]
	v3 := layeredBundle(t, key, "v3", base, "v3"+base)
	fullDir := bundleStoreDir + "/" + v3.Digest.Hex
	s.run(full, "sh", "-c", "mkdir "+fullDir+" && mount -t tmpfs -o size=4m tmpfs "+fullDir)
	require.NoError(t, s.Kill(t.Context(), others...))
	s.startRollout(master, uplink.publish(t, v3))
	t.Log(s.waitCondition(readyTimeout, full, condition.ApplicationStagingFailed, "v3", "MiB free"))
	s.run(master, "sh", "-c", "for f in $(find "+fullDir+"/blobs -size +4096 -links 1); do "+
		"printf wrong | dd of=$f bs=1 seek=5000000 conv=notrunc; done")
	before := uplink.sent.Load()
	require.NoError(t, s.Start(t.Context(), others...))
	s.waitBundleStored(v3, others...)
	require.Greater(t, uplink.sent.Load()-before, int64(size), "the corrupt layer was accepted")
	t.Logf("%d bytes replaced the corrupt layer of %d bytes", uplink.sent.Load()-before, size)

	t.Log("without the uplink, the last node gets the bundle and its signature from its peers")
	uplink.offline.Store(true)
	s.run(full, "umount", fullDir)
	s.waitBundleStored(v3, full)

	t.Log("the only node with the bundle dies, and one of the others pulls it for all")
	uplink.offline.Store(false)
	require.NoError(t, s.Kill(t.Context(), s.names()...))
	for _, name := range workers {
		require.NoError(t, os.RemoveAll(filepath.Join(s.NodeDir(name), "usr-local", ".muster", "bundles")))
	}
	before = uplink.sent.Load()
	require.NoError(t, s.Start(t.Context(), workers...))
	s.waitBundleStored(v3, workers...)
	require.InEpsilon(t, 2*size, uplink.sent.Load()-before, 0.1)
}

// bundledPods runs an image that only the bundle has on every node.
const bundledPods = `
apiVersion: apps/v1
kind: DaemonSet
metadata: {name: bundled}
spec:
  selector: {matchLabels: {app: bundled}}
  template:
    metadata: {labels: {app: bundled}}
    spec:
      terminationGracePeriodSeconds: 1
      containers: [{name: web, image: "registry.example/shop/web:1", args: [serve]}]
`

// The user's registries.yaml names the image's registry and rewrites its repositories, which both affect the mirror.
const userRegistries = `mirrors:
  registry.example: {endpoint: ["https://mirror.invalid"], rewrite: {"^shop/(.*)": "cache/$1"}}
`

func TestLongBundle_PodsStartWithoutRegistry(t *testing.T) {
	t.Parallel()
	archive := filepath.Join(t.TempDir(), "pod.tar")
	build := exec.CommandContext(t.Context(), "../fixtures/pod-image", archive)
	build.Env = append(os.Environ(), "GOFLAGS="+os.Getenv("GOFLAGS")+" -ldflags=-buildid=bundle") // a layer that no node has
	out, err := build.CombinedOutput()
	require.NoError(t, err, "%s", out)
	const name = "registry.example/shop/web:1"
	key := bundletest.NewKey(t)
	b := bundletest.Build(t, bundletest.Spec{Key: key, Images: []bundletest.Image{{Name: name, From: "ocifile:" + archive}}})

	config := newConfig(t)
	config.Extra = map[string]any{
		"cosign-key":  string(key.Public),
		"write_files": []map[string]any{{"path": upstream.RegistriesFile, "content": userRegistries}},
	}
	s := startSite(t, 2, config, withRealPods, withImage(buildImage(t, "os1", nil))) // write_files needs an OS image
	s.waitReady(readyTimeout)
	master := s.masters()[0]
	s.startRollout(master, s.copyBundle(master, b))
	s.waitRollout(master, rollout.PhaseDone)

	t.Log("a bundle that does not fit is refused, and the installed one stays whole")
	large := layeredBundle(t, key, "v2", randomData(6<<20))
	s.run(master, "sh", "-c", `mkdir "$0" && mount -t tmpfs -o size=4m tmpfs "$0"`, bundleStoreDir+"/"+large.Digest.Hex)
	require.Contains(t, s.requireExit(1, master, "muster", "rollout", "start", s.copyBundle(master, large)), "MiB free")
	s.run(master, "rm", "/run/shop.tar")
	require.NoError(t, s.apply(bundledPods))
	s.waitBundledPods(2)
	for _, node := range s.names() {
		require.Contains(t, s.run(node, "cat", "/run/muster/k3s-registries.yaml"), "mirror.invalid", node)
	}

	t.Log("after image garbage collection")
	_, err = s.kubectl("delete", "daemonset", "bundled", "--cascade=foreground")
	require.NoError(t, err)
	for _, node := range s.names() {
		s.removeImage(node, name)
	}
	start := time.Now()
	require.NoError(t, s.apply(bundledPods))
	s.waitBundledPods(2)
	t.Logf("the pods were ready after %s (target: 15 s)", time.Since(start).Round(100*time.Millisecond))
	pulled, err := s.kubectl("get", "events", "--field-selector=reason=Pulled", "--output=jsonpath={.items[*].message}")
	require.NoError(t, err)
	require.Equal(t, 4, strings.Count(pulled, "Successfully pulled"), pulled)

	t.Log("after a cold start without containerd's images, and on a node that joins")
	_, err = s.kubectl("delete", "daemonset", "bundled", "--cascade=foreground")
	require.NoError(t, err)
	for _, node := range s.names() {
		s.removeImage(node, name)
		s.run(node, "sync")
	}
	require.NoError(t, s.Kill(t.Context(), s.names()...))
	require.NoError(t, s.Start(t.Context(), s.names()...))
	_, err = s.Add(t.Context(), 1)
	require.NoError(t, err)
	s.waitReady(readyTimeout)
	require.NoError(t, s.apply(bundledPods))
	s.waitBundledPods(3)
}

// copyBundle copies a bundle to a node as /run/shop.tar, and returns its reference.
func (s *testSite) copyBundle(node string, b bundletest.Bundle) string {
	s.t.Helper()
	archive := filepath.Join(s.t.TempDir(), "shop.tar")
	b.WriteArchive(s.t, archive)
	file, err := os.Open(archive)
	require.NoError(s.t, err)
	defer file.Close()
	require.NoError(s.t, s.Run(s.t.Context(), node, lab.Command{Args: []string{"sh", "-c", "cat >/run/shop.tar"}, Stdin: file}))
	return "ocifile:/run/shop.tar"
}

func (s *testSite) waitBundledPods(want int) {
	s.t.Helper()
	s.eventually(readyTimeout, fmt.Sprintf("%d pods are ready", want), func() error {
		ready, err := s.kubectl("get", "daemonset", "bundled", "--output=jsonpath={.status.numberReady}")
		if err == nil && ready != fmt.Sprint(want) {
			events, _ := s.kubectl("get", "events", "--field-selector=type=Warning")
			err = fmt.Errorf("%q are ready: %s", ready, events)
		}
		return err
	})
}

// removeImage makes the CRI call with which the kubelet collects an image. It encodes the gRPC message itself, because
// the fake K3s has no crictl.
func (s *testSite) removeImage(node, name string) {
	s.t.Helper()
	socket := fmt.Sprintf("/proc/%d/root/run/k3s/containerd/containerd.sock", s.rows()[node].AgentPID)
	transport := &http.Transport{
		Protocols: new(http.Protocols),
		DialContext: func(ctx context.Context, _, _ string) (net.Conn, error) {
			return new(net.Dialer).DialContext(ctx, "unix", socket)
		},
	}
	transport.Protocols.SetUnencryptedHTTP2(true)
	defer transport.CloseIdleConnections()
	firstField := func(value string) string { return string([]byte{0x0a, byte(len(value))}) + value }
	message := firstField(firstField(name)) // RemoveImageRequest.image.image
	frame := string([]byte{0, 0, 0, 0, byte(len(message))}) + message
	resp, err := (&http.Client{Transport: transport}).Post(
		"http://containerd/runtime.v1.ImageService/RemoveImage", "application/grpc", strings.NewReader(frame))
	require.NoError(s.t, err)
	defer resp.Body.Close()
	_, err = io.Copy(io.Discard, resp.Body)
	require.NoError(s.t, err)
	require.Equal(s.t, "0", resp.Trailer.Get("Grpc-Status"), "%v %v", resp.Header, resp.Trailer)
}
