package bootstage

import (
	"context"
	"os"
	"testing"

	"github.com/stretchr/testify/require"

	"github.com/muster-edge/muster/k3s/upstream"
)

const manifests = upstream.ManifestsDir + "/"

// bootImage runs the first stages of a boot from an image with these manifests, by name.
func (n *node) bootImage(files map[string]string) error {
	require.NoError(n.t, os.RemoveAll(n.root+"/run"))
	for name, content := range files {
		n.write("/run/initramfs/image"+manifests+name, content)
	}
	n.runStage("rootfs")
	_, err := n.machine.Run(context.Background(), "initramfs")
	return err
}

func TestBoot_CopiesManifestsOfImageAndTouchesNoOthers(t *testing.T) {
	n := newNode(t, t.TempDir(), "runcmd: []")
	n.write(manifests+"own.yaml", "own")
	require.NoError(t, n.bootImage(map[string]string{"app.yaml": "v2", "extra/new.yaml": "v2"}))
	require.Equal(t, "v2", n.read(manifests+"app.yaml"))

	require.NoError(t, n.bootImage(map[string]string{"app.yaml": "v1"}))
	require.Equal(t, "v1", n.read(manifests+"app.yaml"), "an older file replaces a newer one")
	require.Equal(t, "v2", n.read(manifests+"extra/new.yaml"))
	require.Equal(t, "own", n.read(manifests+"own.yaml"))

	n.write(manifests+"app.yaml", "edited by a command")
	require.NoError(t, n.machine.Runner.CopyImageManifests())
	require.Equal(t, "edited by a command", n.read(manifests+"app.yaml"), "the agent's start does not copy it again")
}

func TestBoot_PrefersManifestOfConfigurationToThatOfImage(t *testing.T) {
	n := newNode(t, t.TempDir(), "write_files: [{path: "+manifests+"app.yaml, content: site}]")
	require.NoError(t, n.bootImage(map[string]string{"app.yaml": "v2"}))
	require.Equal(t, "site", n.read(manifests+"app.yaml"))

	n.write("/oem/90_custom.yaml", header+"runcmd: []")
	n.startAgent()
	require.Equal(t, "v2", n.read(manifests+"app.yaml"))
}

func TestBoot_ReportsAndRetriesManifestThatCannotBeCopied(t *testing.T) {
	n := newNode(t, t.TempDir(), "runcmd: []")
	n.write(manifests+"app.yaml/in-the-way", "")
	require.ErrorContains(t, n.bootImage(map[string]string{"app.yaml": "v2"}), "app.yaml")
	require.Error(t, n.machine.Runner.CopyImageManifests())

	require.NoError(t, os.RemoveAll(n.root+manifests+"app.yaml"))
	require.NoError(t, n.machine.Runner.CopyImageManifests())
	require.Equal(t, "v2", n.read(manifests+"app.yaml"))
}
