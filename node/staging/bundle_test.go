package staging

import (
	"io"
	"log"
	"net/http/httptest"
	"os"
	"path/filepath"
	"testing"

	"github.com/google/go-containerregistry/pkg/registry"
	"github.com/stretchr/testify/require"

	"github.com/muster-edge/muster/bundle/bundletest"
	"github.com/muster-edge/muster/bundle/store"
	"github.com/muster-edge/muster/roles/rollout"
	"github.com/muster-edge/muster/upgrade/image"
	"github.com/muster-edge/muster/upgrade/image/imagetest"
)

// useSigningMachine is like useMachine for a machine that trusts key, and returns its store.
func useSigningMachine(t *testing.T, key *bundletest.Key) store.Store {
	path := filepath.Join(t.TempDir(), "cosign.pub")
	require.NoError(t, os.WriteFile(path, key.Public, 0o600))
	useMachine(t, "cosign-key: "+path+"\nupgrade: {allow-insecure-registries: true}\n")
	return store.Store{Dir: filepath.Join(os.Getenv(machineEnv), store.DirName)}
}

func webImage(content string) []bundletest.Image {
	return []bundletest.Image{{Name: "web:1", Layers: []string{content}}}
}

func TestWorker_StagesBundleOnlyWithTheNodesOwnKey(t *testing.T) {
	server := httptest.NewServer(registry.New(registry.Logger(log.New(io.Discard, "", 0))))
	defer server.Close()
	key, repository := bundletest.NewKey(t), server.Listener.Addr().String()+"/shop"
	b := bundletest.Build(t, bundletest.Spec{Version: "v9", NoRollback: true, Key: key, Images: webImage("a")})
	b.Push(t, repository+":v9")
	source := "oci:" + repository + "@" + b.Digest.String()
	want := rollout.Image{Digest: b.Digest.String(), Version: "v9", Source: source, Application: rollout.Application{
		Digest: b.Application.Digest.String(), Version: "v9", Bundle: b.Digest.String(), Source: source,
		Platforms: []string{image.DefaultPlatform()}, NoRollback: true,
	}}

	stored := useSigningMachine(t, key)
	require.NoError(t, os.Remove(filepath.Join(os.Getenv(machineEnv), "boot.json")), "a package installation")
	published, err := client.ResolveTag(t.Context(), "oci:"+repository+":v9")
	require.NoError(t, err)
	require.Equal(t, want, published.Image)
	found, err := client.StageTarget(t.Context(), "oci:"+repository+":v9", 0)
	require.NoError(t, err)
	require.Equal(t, want, found)
	require.True(t, stored.Has(want.Application.Digest))

	stored = useSigningMachine(t, bundletest.NewKey(t))
	require.ErrorIs(t, client.StageApplication(t.Context(), want.Application, false, 0, nil), image.ErrSignature)
	require.False(t, stored.Has(want.Application.Digest))

	stored = useSigningMachine(t, key)
	require.NoError(t, client.StageApplication(t.Context(), want.Application, false, 0, nil))
	require.True(t, stored.Has(want.Application.Digest))
}

func TestWorker_RefusesBadBundleBeforeStaging(t *testing.T) {
	key := bundletest.NewKey(t)
	stored := useSigningMachine(t, key)
	good, err := client.StageTarget(t.Context(), bundletest.Build(t, bundletest.Spec{Key: key, Images: webImage("a")}).Ref(), 0)
	require.NoError(t, err)
	require.NoError(t, stored.Pin([]string{good.Application.Digest}))
	other := []bundletest.Image{{Name: "web:2"}}
	for name, c := range map[string]struct {
		spec bundletest.Spec
		err  error
	}{
		"unsigned":       {bundletest.Spec{Images: other}, image.ErrUnsigned},
		"wrong key":      {bundletest.Spec{Images: other, Key: bundletest.NewKey(t)}, image.ErrSignature},
		"wrong platform": {bundletest.Spec{Images: other, Key: key, Platforms: []string{imagetest.OtherPlatform()}}, image.ErrPlatform},
		"reused tag":     {bundletest.Spec{Images: webImage("b"), Key: key}, ErrInvalid},
	} {
		t.Run(name, func(t *testing.T) {
			b := bundletest.Build(t, c.spec)
			_, err := client.StageTarget(t.Context(), b.Ref(), 0)
			t.Log(err)
			require.ErrorIs(t, err, c.err)
			require.False(t, stored.HasBundle(b.Digest.String()))
		})
	}
}

type silent struct{}

func (silent) ShowProgress(image.Progress) {}
func (silent) Warn(string)                 {}

func TestImportNewest_KeepsAllOfABundleForPeers(t *testing.T) {
	key, drive := bundletest.NewKey(t), t.TempDir()
	system, systemDigest := imagetest.Packed(t, "v8")
	s := Stager{Cache: t.TempDir(), Bundles: store.Store{Dir: t.TempDir()}}
	o := image.Options{Cache: s.Cache, Key: key.Public}
	platforms := []string{image.DefaultPlatform(), imagetest.OtherPlatform()}
	for _, spec := range []bundletest.Spec{
		{Version: "v1", Key: key, Images: webImage("a"), System: "ocifile:" + system},
		{Version: "v2", Key: key, Images: webImage("a"), Platforms: platforms},
	} {
		b := bundletest.Build(t, spec)
		b.WriteArchive(t, filepath.Join(drive, "shop.tar"))
		found, err := s.importNewest(t.Context(), drive, systemDigest[len("sha256:"):], o, silent{})
		require.NoError(t, err)
		require.Equal(t, "site:"+b.Digest.String(), found.Source, "although the machine runs its OS image")
		require.Equal(t, spec.System != "", found.HasOS())
		for _, d := range b.Application.Blobs(b.Application.Platforms...) {
			_, err := s.Bundles.Copy(io.Discard, found.Application.Digest, d.Digest)
			require.NoError(t, err)
		}
	}
	_, whole := image.OpenBlobStore(s.Cache).HasImage(systemDigest)
	require.True(t, whole)
}

func TestImportNewest_ReportsBadBundleAndStoresNothing(t *testing.T) {
	s, path := Stager{Bundles: store.Store{Dir: t.TempDir()}}, filepath.Join(t.TempDir(), "shop.tar")
	bundletest.Build(t, bundletest.Spec{Images: webImage("a")}).WriteArchive(t, path)
	o := image.Options{Key: bundletest.NewKey(t).Public}
	_, err := s.importNewest(t.Context(), filepath.Dir(path), "", o, silent{})
	require.ErrorIs(t, err, image.ErrUnsigned)
	require.Empty(t, s.Bundles.Caches())

	const intoSecondHeader = 1100
	require.NoError(t, os.Truncate(path, intoSecondHeader))
	_, err = s.importNewest(t.Context(), filepath.Dir(path), "", o, silent{})
	require.ErrorIs(t, err, image.ErrTruncated, "the drive was unplugged too early")
}
