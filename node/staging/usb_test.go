package staging

import (
	"os"
	"os/exec"
	"path/filepath"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/muster-edge/muster/upgrade/image"
	"github.com/muster-edge/muster/upgrade/image/imagetest"
)

func TestImportNewest_PicksNewestUsableImage(t *testing.T) {
	dir := t.TempDir()
	put := func(name string, age time.Duration, write func(path string)) {
		path := filepath.Join(dir, name)
		write(path)
		keyRef := time.Now().Add(-age)
		require.NoError(t, os.Chtimes(path, keyRef, keyRef))
	}
	digests := map[string]string{}
	pack := func(version string) func(string) {
		return func(path string) {
			var err error
			digests[version], err = image.Pack(t.Context(), image.PackOptions{Root: imagetest.Tree(t, version), Out: t.TempDir(), Tar: path})
			require.NoError(t, err)
		}
	}
	put("box-v8.tar", time.Hour, pack("v8"))
	put("box-v9.tar", time.Minute, pack("v9"))
	put("photos.tar", 0, func(path string) { require.NoError(t, os.WriteFile(path, make([]byte, 1024), 0o600)) })
	o := image.Options{Cache: t.TempDir()}
	found, err := Stager{}.importNewest(t.Context(), dir, "", o, nil)
	require.NoError(t, err)
	require.Equal(t, "v9", found.Version)
	require.Equal(t, digests["v9"], found.Digest)
	require.Equal(t, "site:"+digests["v9"], found.Source)
	_, whole := image.OpenBlobStore(o.Cache).HasImage(found.Digest)
	require.True(t, whole, "the USB drive can be removed")

	found, err = Stager{}.importNewest(t.Context(), dir, digests["v9"][len("sha256:"):], o, nil)
	require.NoError(t, err)
	require.Empty(t, found, "this machine runs it")

	o.Key, err = os.ReadFile("../../upgrade/image/testdata/cosign/ec.pub")
	require.NoError(t, err)
	_, err = Stager{}.importNewest(t.Context(), dir, "", o, nil)
	require.ErrorIs(t, err, image.ErrUnsigned)

	// Newer unusable archives do not hide the image, and are not unpacked.
	o.Key = nil
	put("other.tar", time.Second, func(path string) {
		_, err := image.Pack(t.Context(), image.PackOptions{Root: imagetest.Tree(t, "v9"), Out: t.TempDir(), Tar: path, Platform: "linux/s390x"})
		require.NoError(t, err)
	})
	put("packed.tar", 0, func(path string) {
		require.NoError(t, exec.CommandContext(t.Context(), "sh", "-c", `gzip <"$0" >"$1"`, filepath.Join(dir, "box-v8.tar"), path).Run())
	})
	found, err = Stager{}.importNewest(t.Context(), dir, "", o, nil)
	require.NoError(t, err)
	require.Equal(t, "v9", found.Version)
	require.Equal(t, digests["v9"], found.Digest)
}
