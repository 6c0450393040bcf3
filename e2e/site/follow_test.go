package site

import (
	"bytes"
	"crypto/ed25519"
	"crypto/rand"
	"crypto/x509"
	"encoding/base64"
	"encoding/json"
	"encoding/pem"
	"fmt"
	"io"
	"log"
	"net/http"
	"net/http/httptest"
	"os/exec"
	"path/filepath"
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
	"github.com/google/go-containerregistry/pkg/v1/static"
	"github.com/stretchr/testify/require"

	"github.com/muster-edge/muster/api"
	"github.com/muster-edge/muster/api/condition"
	"github.com/muster-edge/muster/lab"
	"github.com/muster-edge/muster/roles/rollout"
)

// publisher is a registry on the lab's LAN and the key that signs its images.
type publisher struct {
	*testSite
	repository string
	handler    http.Handler
	key        ed25519.PrivateKey
	public     string // PEM
}

func (s *testSite) newPublisher() *publisher {
	s.t.Helper()
	public, private, err := ed25519.GenerateKey(rand.Reader)
	require.NoError(s.t, err)
	der, err := x509.MarshalPKIXPublicKey(public)
	require.NoError(s.t, err)
	listener, err := s.ListenSwitch(s.t.Context(), ":0")
	require.NoError(s.t, err)
	p := &publisher{
		testSite: s, repository: listener.Addr().String() + "/box", key: private,
		public:  string(pem.EncodeToMemory(&pem.Block{Type: "PUBLIC KEY", Bytes: der})),
		handler: registry.New(registry.Logger(log.New(io.Discard, "", 0))),
	}
	server := &http.Server{Handler: p.handler}
	var serving sync.WaitGroup
	serving.Go(func() { _ = server.Serve(listener) }) // returns when the server is closed
	s.t.Cleanup(func() {
		_ = server.Close() // a graceful shutdown would hang on a powered-off node
		serving.Wait()
	})
	return p
}

// RoundTrip reaches the registry from this process, which is not on the lab's LAN.
func (p *publisher) RoundTrip(r *http.Request) (*http.Response, error) {
	req := r.Clone(r.Context())
	if req.Body == nil {
		req.Body = http.NoBody
	}
	recorder := httptest.NewRecorder()
	p.handler.ServeHTTP(recorder, req)
	out := recorder.Result()
	out.Request = r
	return out, nil
}

// publish pushes an image as the tag "stable", signs it with the annotations, and returns its digest.
func (p *publisher) publish(ref, version string, annotations map[string]string) string {
	p.t.Helper()
	out := filepath.Join(p.t.TempDir(), version)
	packed, err := exec.CommandContext(p.t.Context(), binaries.muster, "image", "pack",
		"--root", strings.TrimPrefix(ref, "dir:"), "--version", version, "--out", out).CombinedOutput()
	require.NoError(p.t, err, string(packed))
	index, err := layout.ImageIndexFromPath(out)
	require.NoError(p.t, err)
	manifest, err := index.IndexManifest()
	require.NoError(p.t, err)
	image, err := index.Image(manifest.Manifests[0].Digest)
	require.NoError(p.t, err)
	p.push("stable", image)
	digest := manifest.Manifests[0].Digest.String()
	p.sign(digest, annotations)
	return digest
}

// sign replaces the signature of an image.
func (p *publisher) sign(digest string, annotations map[string]string) {
	p.t.Helper()
	annotations["channel"] = "stable"
	claim, err := json.Marshal(map[string]any{
		"critical": map[string]any{
			"image": map[string]string{"docker-manifest-digest": digest},
			"type":  "cosign container image signature",
		},
		"optional": annotations,
	})
	require.NoError(p.t, err)
	signature, err := mutate.Append(empty.Image, mutate.Addendum{
		Layer: static.NewLayer(claim, "application/vnd.dev.cosign.simplesigning.v1+json"),
		Annotations: map[string]string{
			"dev.cosignproject.cosign/signature": base64.StdEncoding.EncodeToString(ed25519.Sign(p.key, claim)),
		},
	})
	require.NoError(p.t, err)
	p.push(strings.Replace(digest, ":", "-", 1)+".sig", signature)
}

func (p *publisher) push(tag string, image v1.Image) {
	p.t.Helper()
	ref, err := name.ParseReference(p.repository+":"+tag, name.Insecure)
	require.NoError(p.t, err)
	require.NoError(p.t, remote.Write(ref, image, remote.WithTransport(p)))
}

// The site follows a tag without any command. It rolls out a signed release, but not one that the publisher has put on
// hold. A command makes it check the tag before the hour is over.
func TestLongRollout_FollowsSignedTag(t *testing.T) {
	t.Parallel()
	config := newConfig(t)
	config.NoK3s, config.MinimumNodes = true, 2
	config.Extra = map[string]any{"upgrade": map[string]any{"allow-insecure-registries": true}}
	s := startSite(t, 2, config, withImage(buildImage(t, "v1", nil)))
	s.waitReady(readyTimeout)
	master := s.masters()[0]

	p := s.newPublisher()
	p.publish(buildImage(t, "v2", nil), "v2", map[string]string{"seq": "1"})
	s.setConfig(master, "cosign-key", p.public)
	s.setConfig(master, "upgrade.follow", "oci:"+p.repository+":stable")
	s.waitTarget(master, "v2")
	_, versions := s.waitRollout(master, rollout.PhaseDone)
	for _, name := range s.names() {
		require.Equal(t, "v2", versions[name], name)
	}

	p.publish(buildImage(t, "v3", nil), "v3", map[string]string{"seq": "2", "hold": "it is for later"})
	require.NoError(t, s.Restart(t.Context()))
	s.eventually(readyTimeout, "the site knows why it does not take v3", func() error {
		now, err := s.rollout(master)
		if err == nil && (now.Followed == nil || !now.Followed.Reason.Equal(condition.ReleaseHeld.New("reason", "it is for later"))) {
			err = fmt.Errorf("it is %+v", now.Followed)
		}
		return err
	})
	now, err := s.rollout(master)
	require.NoError(t, err)
	require.Equal(t, "v2", now.Target.Version)
	require.Contains(t, s.requireExit(api.ExitRefused, master, "muster", "rollout", "start"), "it is for later")

	p.publish(buildImage(t, "v4", nil), "v4", map[string]string{"seq": "3"})
	t.Log(s.run(master, "muster", "rollout", "start"))
	now, err = s.rollout(master)
	require.NoError(t, err)
	require.Equal(t, "v4", now.Target.Version)
}

// Changing the Site resource rolls out its image, and an admin cannot undo that on a master. Restoring a snapshot
// in which the resource names an older image does not downgrade the site.
func TestLongRollout_FollowsSiteResource(t *testing.T) {
	t.Parallel()
	config := newConfig(t)
	config.MinimumNodes, config.Extra = 2, map[string]any{"upgrade": map[string]any{"follow": "site-resource"}}
	s := startSite(t, 2, config, withImage(buildImage(t, "v1", nil)))
	s.waitReady(readyTimeout)
	master := s.masters()[0]

	p := s.newPublisher()
	digest := p.publish(buildImage(t, "v2", nil), "v2", map[string]string{"seq": "1"})
	config.Extra = map[string]any{
		"cosign-key": p.public, "upgrade": map[string]any{"allow-insecure-registries": true},
	}
	for _, name := range s.names() {
		require.NoError(t, s.Configure(t.Context(), name, config.yaml(t)))
	}
	require.NoError(t, s.Restart(t.Context()))
	s.waitReady(readyTimeout)

	setImage := func(digest string) {
		t.Helper()
		manifest, err := json.Marshal(map[string]any{
			"apiVersion": "muster-edge.github.io/v1alpha1", "kind": "Site", "metadata": map[string]any{"name": "site"},
			"spec": map[string]any{"image": p.repository + "@" + digest},
		})
		require.NoError(t, err)
		s.eventually(readyTimeout, "Kubernetes knows what a Site is", func() error {
			apply := lab.Command{Args: []string{"apply", "--filename", "-"}, Stdin: bytes.NewReader(manifest)}
			return s.Kubectl(t.Context(), apply)
		})
	}
	setImage(digest)
	ready := func(want string) {
		s.eventually(readyTimeout, "the resource says "+want, func() error {
			out, err := s.kubectl("get", "site", "site", "-o", `jsonpath={.status.conditions[?(@.type=="Ready")].reason}`)
			if err == nil && out != want {
				err = fmt.Errorf("it says %q", out)
			}
			return err
		})
	}
	ready("Done")
	_, versions := s.waitRollout(master, rollout.PhaseDone)
	for _, name := range s.names() {
		require.Equal(t, "v2", versions[name], name)
	}

	require.Contains(t, s.requireExit(api.ExitRefused, master, "muster", "rollout", "undo"), "Site resource")

	t.Log(s.run(master, "muster", "snapshot", "create"))
	snapshot := s.snapshots(master)[0]
	setImage(p.publish(buildImage(t, "v3", nil), "v3", map[string]string{"seq": "2"}))
	s.waitTarget(master, "v3")
	s.waitRollout(master, rollout.PhaseDone)
	t.Log(s.run(master, "muster", "snapshot", "restore", snapshot.Name, "--yes"))
	ready("Unconfirmed")
	now, err := s.rollout(master)
	require.NoError(t, err)
	require.Equal(t, "v3", now.Target.Version, "the resource names v2 again")
}
