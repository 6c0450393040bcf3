package os_test

import (
	"encoding/json"
	"fmt"
	"os"
	"path/filepath"
	"strings"
	"testing"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/muster-edge/muster/api"
	"github.com/muster-edge/muster/p2p/token"
)

// The site "shop" boots a customer's disk image, and "office" an OS image on other hardware.
func TestLibvirt_TwoSitesShareHost(t *testing.T) {
	t.Parallel()
	acquireCapacity(t, 2)
	image := "ocifile:" + bareSystem.image(t).layout
	emulate := fmt.Sprint("--emulate=", !bareSystem.hasKVM(t))
	h := startLibvirtHost(t)
	deploy := func(name, source string, flags ...string) []string {
		return append([]string{
			h.binary, "deploy", "libvirt", source, "--name", name, "--nodes", "1", "--memory", "1536", emulate,
			"--logs", filepath.Join(h.logs, name),
		}, flags...)
	}
	writeConfig := func(name, text string) string {
		file := filepath.Join(h.dir, name)
		require.NoError(t, os.WriteFile(file, []byte("#cloud-config\nk3s.enabled: false\n"+text), 0o600))
		return file
	}
	run := func(site, script string) string {
		out, err := h.try(h.binary, "--site", site, "--node", requireOnlyNode(h, site).Hostname, "ssh", script)
		assert.NoError(t, err)
		return out
	}

	customer, err := token.Generate(token.Options{Name: "customer"})
	require.NoError(t, err)
	customerConfig := writeConfig("customer.yaml", "p2p.network_token: "+customer.Encode()+
		"\nkubevip.eip: 192.168.1.11\nnotify.heartbeat: https://customer.example/ping\n")
	disk := filepath.Join(h.dir, "customer.raw")
	h.follow(h.binary, "deploy", "disk", image, "--config", customerConfig, "--out", disk)
	shop := deploy("shop", disk)
	h.follow(shop...)
	node := requireOnlyNode(h, "shop")
	assert.Equal(t, "192.168.1.12", node.LANAddresses[0].String(), "the virtual IP has the first address")
	assert.FileExists(t, filepath.Join(h.logs, "shop/shop-1-console.log"))
	assert.FileExists(t, filepath.Join(h.logs, "shop/support.zip"))

	_, err = h.try(deploy("office", disk)...)
	require.ErrorContains(t, err, "192.168.1.0/24", "the subnet is in use")
	h.follow(deploy("office", image, "--config", writeConfig("office.yaml", ""), "--uefi", "--tpm", "--disk", "1G")...)
	assert.Equal(t, "192.168.177.11", requireOnlyNode(h, "office").LANAddresses[0].String())
	run("office", "ls -d /sys/firmware/efi /dev/tpmrm0 /dev/vdb")
	installed := run("shop", "cat /oem/90_custom.yaml")
	assert.Contains(t, installed, "libvirt-host")
	assert.NotContains(t, installed, customer.Encode())
	assert.NotContains(t, installed, "customer.example")

	h.follow(h.binary, "deploy", "libvirt", "--name", "office", "--down", "--yes")
	assert.Equal(t, "shop-1", h.virsh("list", "--all", "--name"))
	assert.Equal(t, "shop-1", h.virsh("list", "--name"))
	assert.Equal(t, []string{"muster-shop"}, strings.Fields(h.virsh("net-list", "--all", "--name")))
	assert.Equal(t, []string{"muster-shop"}, strings.Fields(h.virsh("pool-list", "--all", "--name")))
	h.follow(shop...)
	assert.Equal(t, node.ID, requireOnlyNode(h, "shop").ID)
	h.follow(h.binary, "deploy", "libvirt", "--name", "shop", "--down", "--yes")
	assert.Empty(t, h.virsh("list", "--all", "--name"))
}

// requireOnlyNode returns the only node of a site, whose image must have passed its health check.
func requireOnlyNode(h *libvirtHost, site string) api.Node {
	h.t.Helper()
	var nodes []api.Node
	require.NoError(h.t, json.Unmarshal([]byte(h.retry(h.binary, "--site", site, "nodes", "-o", "json")), &nodes))
	require.Len(h.t, nodes, 1)
	assert.Equal(h.t, api.VerdictGood, nodes[0].Verdict)
	return nodes[0]
}
