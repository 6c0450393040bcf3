package os_test

import (
	"context"
	"fmt"
	"io"
	"os"
	"regexp"
	"strings"
	"testing"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/muster-edge/muster/e2e/internal/vm"
)

// Runs the quick start's commands up to `kubectl get nodes`, with a disk image that is built like a release's. It is not
// parallel, because an emulated K3s needs the whole host.
func TestQuickStart_OneFlashedMachine(t *testing.T) {
	muster, err := musterBinary()
	require.NoError(t, err)
	home, err := os.MkdirTemp(workDir, "home-")
	require.NoError(t, err)
	t.Cleanup(func() { _ = os.RemoveAll(home) })
	image := fullSystem.image(t)
	network := newNetwork(t)
	shell := func(script string) string {
		t.Log("$", script)
		ctx, cancel := context.WithTimeout(t.Context(), readyTimeout)
		defer cancel()
		// The PID namespace ends kubectl's forwarder, so that each command has to start its own.
		c := network.Command(ctx, "unshare", "--pid", "--fork", "--kill-child", "--mount-proc", "sh", "-ec", script)
		var out strings.Builder
		c.Dir = home
		c.Env = []string{"HOME=" + home, "PATH=" + home + "/bin:" + os.Getenv("PATH")}
		c.Env = append(c.Env, "KUBECONFIG="+home+"/.kube/config") // K3s's kubectl has another default
		c.Stdout = io.MultiWriter(&out, t.Output())
		c.Stderr = c.Stdout
		require.NoError(t, c.Run())
		assert.NotRegexp(t, `(?i)\b(fleet|ring|window|bundle)s?\b`, out.String())
		return out.String()
	}
	page, err := os.ReadFile(repoRoot + "/docs/tutorials/quick-start.md")
	require.NoError(t, err)
	vip := vm.Host.Next().String() // below the range of DHCP
	differences := strings.NewReplacer("--masters 3", "--masters 1", "192.168.1.200", vip, "--to /dev/sdX", "--out flashed.raw")
	command := func(prefix string) string {
		match := regexp.MustCompile(`(?m)^\$ (?:sudo )?(` + prefix + `.*)`).FindSubmatch(page)
		require.NotNil(t, match, "the page lacks %q", prefix)
		return differences.Replace(string(match[1]))
	}

	shell(fmt.Sprintf(`mkdir bin .ssh; ln -s %s %s/usr/bin/kubectl bin/; ssh-keygen -q -t ed25519 -N '' -f .ssh/id_ed25519
		muster deploy disk ocifile:%s --cmdline %q --out muster-os-amd64.raw; zstd -q -1 --rm muster-os-amd64.raw`,
		muster, image.root, image.layout, emulatedCmdline))
	shell(command("muster config init"))
	if !fullSystem.hasKVM(t) {
		shell("echo '" + emulatedLeases + "' >>site.yaml")
	}
	shell(command("muster deploy flash"))
	disk := newOverlay(t, home+"/flashed.raw")
	runCommand(t, "qemu-img", "resize", "-q", disk, "32G")
	startMachine(t, vm.Options{
		Disk: disk, Network: network, CPUs: 2, MemoryMiB: 2048, Args: []string{"-smbios", "type=1,serial=J8K2M93"},
	})
	assert.Contains(t, shell(command("muster login")+" --yes"), "J8K2M93")
	assert.Contains(t, shell(command("kubectl get nodes")), " Ready ")
	shell("kubectl create configmap written-by-admin")
	shell(`ssh -i .ssh/id_ed25519 -o BatchMode=yes -o StrictHostKeyChecking=no -o UserKnownHostsFile=/dev/null \
		ops@$(muster nodes -o json | jq -r '.[0].lan_addresses[0]') sudo -n true`)
}
