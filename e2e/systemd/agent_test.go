package systemd

import (
	"encoding/json"
	"os"
	"os/exec"
	"path/filepath"
	"strings"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/muster-edge/muster/api/condition"
)

// readyTimeout bounds the start of the first K3s server on a busy host.
const readyTimeout = 3 * time.Minute

// findBinaries returns the muster and K3s binaries: MUSTER_BIN and K3S_BIN if set, otherwise built from source.
func findBinaries(t *testing.T) (muster, k3s string) {
	t.Helper()
	muster, k3s = os.Getenv("MUSTER_BIN"), os.Getenv("K3S_BIN")
	if muster == "" {
		muster = filepath.Join(t.TempDir(), "muster")
		build := exec.Command("go", "build", "-trimpath", "-o", muster, "../../cmd/muster")
		build.Env = append(os.Environ(), "CGO_ENABLED=0")
		out, err := build.CombinedOutput()
		require.NoError(t, err, "%s", out)
	}
	if k3s == "" {
		build := exec.Command("../k3slab/build")
		build.Stderr = os.Stderr
		out, err := build.Output()
		require.NoError(t, err)
		k3s = strings.TrimSpace(string(out))
	}
	return muster, k3s
}

// status is the subset of `muster status -o json` that the tests read.
type status struct {
	Phase      string
	Role       string
	Address    string
	Conditions condition.Reports `json:"conditions"`
}

func (c *container) status() status {
	c.t.Helper()
	var s status
	out, err := c.try("muster", "status", "-o", "json")
	if err != nil {
		return s // the agent is starting
	}
	require.NoError(c.t, json.Unmarshal([]byte(out), &s), out)
	return s
}

func (c *container) waitReady() {
	c.t.Helper()
	c.eventually(readyTimeout, "the node to be ready", func() bool {
		s := c.status()
		return s.Phase == "running" && len(s.Conditions.Blocking()) == 0
	})
}

// networkConfigs are the network configurations of a Proxmox-style config drive, in both cloud-init formats.
var networkConfigs = []struct{ config, address string }{
	{`version: 2
ethernets:
  id0:
    match: {macaddress: "BC:24:11:00:00:01"}
    set-name: eth0
    addresses: [192.168.77.9/24]
    routes: [{to: default, via: 192.168.77.254}]
    nameservers: {search: [site.test], addresses: [192.168.77.254]}
`, "192.168.77.9/24"},
	{`version: 1
config:
    - type: physical
      name: eth0
      mac_address: 'bc:24:11:00:00:01'
      subnets:
      - type: static
        address: '192.168.77.1'
        netmask: '255.255.255.0'
        gateway: '192.168.77.254'
    - type: nameserver
      address:
      - '192.168.77.254'
      search:
      - 'site.test'
`, "192.168.77.1/24"},
}

// attachConfigDrive attaches a drive with a cloud-config and a static IP. As on a first boot, the machine already has a
// DHCP address, which must be replaced.
func (c *container) attachConfigDrive() {
	c.t.Helper()
	c.run("systemctl", "start", "systemd-networkd")
	c.eventually(waitTimeout, "an address by DHCP", func() bool {
		return strings.Contains(c.run("ip", "-4", "address", "show", "dev", "eth0"), "inet ")
	})
	for _, network := range networkConfigs {
		drive := filepath.Join(c.shared, "medium")
		require.NoError(c.t, os.WriteFile(filepath.Join(c.shared, "network-config"), []byte(network.config), 0o600))
		out, err := exec.Command("sh", "-euc", `cd "$0"
			mformat -C -i medium -f 1440 -v CIDATA ::
			mcopy -o -i medium user-data network-config ::`, c.shared).CombinedOutput()
		require.NoError(c.t, err, "%s: %s", drive, out)
		c.run("systemctl", "restart", "cos-setup-datasource.service")
		c.eventually(waitTimeout, "the address "+network.address, func() bool {
			addresses := c.run("ip", "-4", "-o", "address", "show", "dev", "eth0")
			return strings.Count(addresses, "inet ") == 1 && strings.Contains(addresses, "inet "+network.address) &&
				strings.Contains(c.run("ip", "route"), "default via 192.168.77.254 dev eth0 proto static")
		})
	}
}

// install installs the binaries and units of the OS image. The cloud-config comes from a config drive.
func (c *container) install(muster, k3s string) {
	c.t.Helper()
	copyFile(c.t, muster, filepath.Join(c.shared, "muster"))
	copyFile(c.t, k3s, filepath.Join(c.shared, "k3s-real"))
	for _, file := range []string{
		"systemd/muster.service", "systemd/cos-setup-datasource.service",
		"os/files/usr/lib/systemd/network/80-muster-ethernet.network",
	} {
		copyFile(c.t, "../../deploy/"+file, filepath.Join(c.shared, filepath.Base(file)))
	}
	token, err := exec.Command(muster, "token", "generate").Output()
	require.NoError(c.t, err)
	require.NoError(c.t, os.WriteFile(filepath.Join(c.shared, "user-data"), []byte(`#cloud-config
hostname: n1
p2p:
  network_token: `+strings.TrimSpace(string(token))+`
  minimum_nodes: 1
  disable_dht: true
k3s:
  enabled: true
  env: {K3SLAB_HOLLOW: "1"} # the container has no iptables
`), 0o600))
	c.run("sh", "-euc", `
		ip link add eth0 address bc:24:11:00:00:01 type veth peer name wall
		ip link set eth0 up; ip link set wall up
		mkdir -p /oem /etc/muster /dev/disk/by-label
		ln -s /shared/medium /dev/disk/by-label/cidata
		install -m 755 /shared/muster /usr/bin/muster
		install -m 755 /shared/k3s-real /usr/bin/k3s
		install -m 644 /shared/*.service /etc/systemd/system/
		install -m 644 /shared/*.network /etc/systemd/network/
		# A container has no hardware to bind an identity to.
		mkdir -p /etc/systemd/system/muster.service.d
		printf '[Service]\nEnvironment=MUSTER_HARDWARE_ID=muster-e2e\n' > /etc/systemd/system/muster.service.d/hardware.conf
		printf '[Match]\nName=wall\n[Network]\nAddress=192.168.77.254/24\nDHCPServer=yes\n' >/etc/systemd/network/10-wall.network
		systemctl daemon-reload`)
	c.attachConfigDrive()
}

// Without a real K3s, the fake K3s is used. It has K3s's command line and join protocol, and a real API server, etcd
// and kubelet.
func TestSystemd_MachineFormsSite(t *testing.T) {
	muster, k3s := findBinaries(t)
	t.Logf("K3s is %s", k3s)
	c := boot(t)
	t.Cleanup(func() {
		if t.Failed() {
			for _, unit := range []string{"cos-setup-datasource", "systemd-networkd", "muster", "k3s"} {
				log, _ := c.try("journalctl", "--no-pager", "-n", "60", "-u", unit)
				t.Logf("%s:\n%s", unit, log)
			}
			t.Logf("status: %+v", c.status())
		}
	})
	c.install(muster, k3s)
	c.run("systemctl", "enable", "--now", "muster.service")
	c.waitReady()
	require.Equal(t, "master", c.status().Role)
	require.Equal(t, "active", c.unitProperty("k3s", "ActiveState"))
	require.Contains(t, c.run("k3s", "kubectl", "get", "nodes", "--no-headers"), " Ready ")

	// Killing or stopping the agent must not restart K3s.
	pid := c.unitProperty("k3s", "MainPID")
	c.run("systemctl", "kill", "--signal=KILL", "muster")
	c.eventually(waitTimeout, "systemd to start the agent again", func() bool {
		return c.unitProperty("muster", "NRestarts") == "1"
	})
	c.waitReady()
	c.run("systemctl", "stop", "muster")
	require.Equal(t, "inactive", c.unitProperty("muster", "ActiveState"), "SIGTERM is a clean end")
	require.Equal(t, pid, c.unitProperty("k3s", "MainPID"))
	require.Equal(t, "active", c.unitProperty("k3s", "ActiveState"))
}
