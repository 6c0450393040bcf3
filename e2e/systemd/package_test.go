package systemd

import (
	"fmt"
	"os"
	"os/exec"
	"path/filepath"
	"regexp"
	"slices"
	"strconv"
	"strings"
	"testing"
	"time"

	"github.com/google/nftables"
	"github.com/stretchr/testify/require"
)

// buildPackages builds two versions of the deb or rpm package.
func buildPackages(t *testing.T, muster, format string) (older, newer string) {
	t.Helper()
	out, err := exec.Command("make", "-C", "../..", "build/tools/nfpm").CombinedOutput()
	require.NoError(t, err, "%s", out)
	build := func(version string) string {
		dir := t.TempDir()
		out, err := exec.Command("../../deploy/package/build", muster, "amd64", version, dir, format).CombinedOutput()
		require.NoError(t, err, "%s", out)
		return filepath.Join(dir, "muster-linux-amd64."+format)
	}
	return build("v1.0.0"), build("v1.0.1")
}

// connectLAN connects machines without Muster to a common LAN.
func connectLAN(t *testing.T, machines ...*container) {
	t.Helper()
	ip := func(args ...string) {
		t.Helper()
		out, err := exec.Command("ip", args...).CombinedOutput()
		require.NoError(t, err, "ip %q: %s", args, out)
	}
	name := machines[0].name
	ip("netns", "add", name)
	t.Cleanup(func() { ip("netns", "delete", name) })
	ip("-n", name, "link", "add", "lan", "type", "bridge")
	ip("-n", name, "link", "set", "lan", "up")
	for i, c := range machines {
		port := "port" + strconv.Itoa(i)
		ip("-n", name, "link", "add", port, "type", "veth", "peer", "name", "eth0", "netns", strconv.Itoa(c.leader))
		ip("-n", name, "link", "set", port, "master", "lan", "up")
		c.run("sh", "-euc", `
			ip link set lo up; ip link set eth0 up
			ip address add 192.168.77.`+strconv.Itoa(i+1)+`/24 dev eth0
			ip route add default via 192.168.77.254
			hostname "$0"; echo "$0" >/etc/hostname; echo nameserver 192.168.77.254 >/etc/resolv.conf
			# A container has no hardware to bind an identity to.
			mkdir -p /etc/systemd/system/muster.service.d
			printf '[Service]\nEnvironment=MUSTER_HARDWARE_ID=%s\n' "$0" >/etc/systemd/system/muster.service.d/hardware.conf
			systemctl daemon-reload`, "shelf"+strconv.Itoa(i+1))
	}
}

// inventory lists the system state that a package could leave behind, one item per line.
func (c *container) inventory() []string {
	c.t.Helper()
	text := c.run("sh", "-euc", `
		# What dpkg, rpm and systemd themselves write down is theirs.
		# /.kube and /opt/containerd belong to the fake K3s.
		find / /run -xdev \( -path /shared -o -path /proc -o -path /sys -o -path /dev -o -path /tmp -o -path /var/lib/dpkg -o -path /var/lib/rpm -o -path /root/.rpmdb \
			-o -path /.kube -o -path /opt/containerd -o -path /var/lib/docker -o -path /run/docker \
			-o -path /var/log -o -path /var/cache -o -path /run/systemd -o -path /run/log -o -path /run/udev \
			-o -path /var/lib/systemd -o -path /run/user \) -prune -o -printf 'file %p %M %u %l\n'
		ls /var/log | sed '/^dpkg.log/d; s/^/log /'
		ls /run/systemd/system /run/systemd/resolved.conf.d 2>/dev/null | sed 's/^/runtime /'
		for file in $(find /etc -type f); do echo "content $(sha256sum "$file")"; done
		ip -o link | sed -E 's/^[0-9]+: ([^:]*):.* link.([a-z]*) .*/link \1 \2/'
		ip -o address | sed -E 's/^[0-9]+: +([^ ]*) +([^ ]*) +([^ ]*).*/address \1 \2 \3/' | grep -v ' fe80'
		ip route show table all | grep -vE 'fe80|ff00::' | sed 's/^/route /'
		ip rule | sed 's/^/rule /'
		for save in iptables-save ip6tables-save; do
			if command -v $save >/dev/null; then $save | sed -E "/^[#*:]|^COMMIT/d; s/^/$save /"; fi
		done
		cut -d' ' -f5 /proc/self/mountinfo | sed 's/^/mount /'
		systemctl list-units --all --plain --no-legend --type=service,timer,mount,slice | sed -E 's/^([^ ]+) .*/unit \1/'
		systemctl list-unit-files --no-legend | sed -E 's/^([^ ]+ +[^ ]+) .*/unitfile \1/'
		find /sys/fs/cgroup -maxdepth 2 -name 'kube*' | sed 's/^/cgroup /'
		hostname | sed 's/^/hostname /'
		cd /proc/sys
		for setting in net/ipv4/ip_forward net/ipv4/conf/all/* net/ipv6/conf/all/forwarding net/bridge/* vm/overcommit_memory vm/panic_on_oom \
			kernel/panic kernel/panic_on_oops; do
			if [ -f $setting ]; then echo "setting $setting $(cat $setting)"; fi
		done
		cat /proc/[0-9]*/comm 2>/dev/null | grep -vE '^(cat|sort|sh|grep|sed)$' | sort -u | sed 's/^/process /' || :`)
	lines := strings.Split(strings.TrimSpace(text), "\n")
	require.NoError(c.t, c.inNetwork(func() error { // iptables-save does not show this family
		tables, err := new(nftables.Conn).ListTablesOfFamily(nftables.TableFamilyINet)
		for _, table := range tables {
			lines = append(lines, "nftables "+table.Name)
		}
		return err
	}))
	slices.Sort(lines)
	return slices.Compact(lines)
}

// diffInventory returns the lines that appear in only one inventory.
func diffInventory(before, after []string) []string {
	var all []string
	for _, line := range before {
		if _, found := slices.BinarySearch(after, line); !found {
			all = append(all, "- "+line)
		}
	}
	for _, line := range after {
		if _, found := slices.BinarySearch(before, line); !found {
			all = append(all, "+ "+line)
		}
	}
	return all
}

// bootHosts starts machines without Muster from the rootfs that `prepare` builds. The default is Debian 12 with
// iptables, which K3s bundles but the fake K3s does not. Each /shared holds K3s, two versions of the package and a
// token.
func bootHosts(t *testing.T, count int, system ...string) (machines []*container) {
	t.Helper()
	if len(system) == 0 {
		system = []string{"bookworm", "iptables"}
	}
	muster, k3s := findBinaries(t)
	older, newer := buildPackages(t, muster, "deb")
	token, err := exec.Command(muster, "token", "generate").Output()
	require.NoError(t, err)
	for range count {
		machines = append(machines, bootForContainers(t, system...))
	}
	connectLAN(t, machines...)
	t.Cleanup(func() {
		for _, c := range machines {
			if t.Failed() {
				log, _ := c.try("journalctl", "--no-pager", "-n", "40", "-u", "muster")
				t.Logf("%s: %+v\n%s", c.name, c.status(), log)
			}
		}
	})
	for _, c := range machines {
		copyFile(t, k3s, filepath.Join(c.shared, "k3s-real"))
		copyFile(t, older, filepath.Join(c.shared, "muster.deb"))
		copyFile(t, newer, filepath.Join(c.shared, "newer.deb"))
		require.NoError(t, os.WriteFile(filepath.Join(c.shared, "token"), token, 0o600))
		copyFile(t, "../fixtures/demo.pods.yaml", filepath.Join(c.shared, "pods.yaml"))
	}
	return machines
}

// installPackage installs the package and returns the previous inventory.
func (c *container) installPackage() (before []string) {
	c.t.Helper()
	before = c.inventory()
	c.run("dpkg", "--install", "/shared/muster.deb")
	return before
}

// purge purges the package and asserts that the inventory is unchanged.
func (c *container) purge(before []string) {
	c.t.Helper()
	c.t.Log(c.run("dpkg", "--purge", "muster"))
	diff := diffInventory(before, c.inventory())
	require.Empty(c.t, diff, "%d lines before; these differ:\n%s", len(before), strings.Join(diff, "\n"))
}

// restoreSysctls restores the sysctls, as a reboot would.
func (c *container) restoreSysctls(before []string) {
	c.t.Helper()
	for _, line := range before {
		if f := strings.Fields(line); len(f) == 3 && f[0] == "setting" {
			c.run("sh", "-euc", `[ "$(cat /proc/sys/$1)" = "$2" ] || echo "$2" >/proc/sys/$1`, "sh", f[1], f[2])
		}
	}
}

// runPods runs a pod on every node and sends requests from each pod to their Service.
func (c *container) runPods() {
	c.t.Helper()
	out := ""
	c.eventually(readyTimeout, "pods that answer", func() bool {
		var err error
		out, err = c.try("sh", "-euc", `
			export KUBECONFIG=/etc/rancher/k3s/k3s.yaml HOME=/tmp
			kubectl() { /shared/k3s-real kubectl "$@"; }
			kubectl apply -f /shared/pods.yaml
			kubectl rollout status daemonset/hello --timeout 30s
			for pod in $(kubectl get pods -l app=hello -o name); do
				for _ in 1 2 3 4; do kubectl exec "$pod" -- /pod get http://hello/; done
			done`)
		return err == nil
	})
	c.t.Log(out)
}

func TestLongPackage_PurgeRestoresHost(t *testing.T) {
	for name, system := range map[string][]string{
		"Debian 12": {"bookworm", "iptables"}, "Debian 13": {"trixie", "iptables"},
	} {
		t.Run(name, func(t *testing.T) {
			c := bootHosts(t, 1, system...)[0]
			before := c.installPackage()
			out, err := c.try("muster", "deploy", "join", "muster1-wrong")
			require.Error(t, err)
			require.NotContains(t, out, "wrong", "a token is never repeated")
			c.run("sh", "-euc", `printf '#cloud-config\np2p: {minimum_nodes: 1, dns: true, network_token: %s}\n' \
				"$(cat /shared/token)" >/shared/site.yaml
				echo 'k3s: {pod_security: baseline}' >>/shared/site.yaml`)
			t.Log(c.run("muster", "deploy", "join", "--config", "/shared/site.yaml", "--k3s", "/shared/k3s-real"))
			c.waitReady()
			require.Contains(t, c.run("cat", "/etc/resolv.conf"), "nameserver 10.187.0.1\n")
			require.Contains(t, c.run("muster", "deploy", "join"), "has already joined the site")
			c.runPods()
			require.Contains(t, c.run("sh", "-c", "HOME=/tmp PATH=/usr/local/sbin:$PATH k3s kubectl get nodes"), "Ready")

			// After remove without purge, reinstalling restores the same node.
			id := c.run("muster", "status", "-o", "json")[:80]
			t.Log(c.run("dpkg", "--remove", "muster"))
			require.Equal(t, "nameserver 192.168.77.254\n", c.run("cat", "/etc/resolv.conf"))
			c.run("dpkg", "--install", "/shared/muster.deb")
			c.waitReady()
			c.runPods()
			require.Equal(t, id, c.run("muster", "status", "-o", "json")[:80])

			// A reset creates a new node, and a new site because it was the only member.
			t.Log(c.run("muster", "os", "reset", "--yes"))
			c.waitReady()
			require.NotEqual(t, id, c.run("muster", "status", "-o", "json")[:80])
			c.purge(before)
		})
	}
}

// rpm passes different arguments to scripts than dpkg, and has no purge. On Debian its database is empty, hence
// --nodeps.
func TestLongPackage_RPMInstallsUpgradesAndErases(t *testing.T) {
	c := bootHosts(t, 1, "bookworm", "iptables", "rpm")[0]
	muster, _ := findBinaries(t)
	older, newer := buildPackages(t, muster, "rpm")
	copyFile(t, older, filepath.Join(c.shared, "muster.rpm"))
	copyFile(t, newer, filepath.Join(c.shared, "newer.rpm"))
	before := c.inventory()
	c.run("rpm", "--install", "--nodeps", "/shared/muster.rpm")
	c.run("sh", "-euc", `printf '#cloud-config\np2p: {minimum_nodes: 1, dns: true, network_token: %s}\n' \
		"$(cat /shared/token)" >/shared/site.yaml`)
	t.Log(c.run("muster", "deploy", "join", "--config", "/shared/site.yaml", "--k3s", "/shared/k3s-real"))
	c.waitReady()
	c.runPods()

	pid := c.unitProperty("k3s", "MainPID")
	c.run("rpm", "--upgrade", "--nodeps", "/shared/newer.rpm")
	c.waitReady()
	require.Equal(t, pid, c.unitProperty("k3s", "MainPID"), "K3s goes on while the agent is renewed")
	require.Contains(t, c.run("rpm", "--query", "muster"), "1.0.1")

	t.Log(c.run("rpm", "--erase", "muster"))
	c.run("sh", "-euc", `rm -rf /etc/muster /usr/local/.muster /etc/systemd/system/multi-user.target.wants/muster.service \
		/etc/rancher /var/lib/rancher /var/lib/kubelet /var/lib/cni /var/log/pods /var/log/containers /usr/libexec/kubernetes \
		/etc/ssh/sshd_config.d/00-muster-keys.conf /run/muster-keys
		systemctl daemon-reload`)
	diff := diffInventory(before, c.inventory())
	require.Empty(t, diff, strings.Join(diff, "\n"))
}

// The other VPN occupies WireGuard's default port, and Docker drops all forwarded traffic but its own.
func TestLongPackage_CoexistsWithDockerAndOtherVPN(t *testing.T) {
	machines := bootHosts(t, 2, "bookworm", "iptables", "docker.io", "wireguard-tools", "wireguard-go", "curl", "ca-certificates")
	first, second := machines[0], machines[1]
	out, err := exec.Command("go", "build", "-C", "../k3slab", "-o", filepath.Join(first.shared, "pod"), "./pod").CombinedOutput()
	require.NoError(t, err, "%s", out)
	first.run("sh", "-euc", `
		tar -C /shared -c pod | docker import - web:1
		docker run -d --name web --env NODE_NAME=docker -p 8080:8080 web:1 /pod serve`)
	for i, c := range machines {
		c.run("sh", "-euc", "umask 077; wg genkey >/etc/wireguard/key; wg pubkey </etc/wireguard/key >/shared/public; echo $0", strconv.Itoa(i))
	}
	for i, c := range machines {
		public, err := os.ReadFile(filepath.Join(machines[1-i].shared, "public"))
		require.NoError(t, err)
		c.run("sh", "-euc", `umask 077; printf '[Interface]\nPrivateKey = %s\nAddress = 10.9.0.%s/24\nListenPort = 51820\n[Peer]\nPublicKey = %s\nEndpoint = 192.168.77.%s:51820\nAllowedIPs = 10.9.0.%s/32\n' \
			"$(cat /etc/wireguard/key)" "$0" "$1" "$2" "$2" >/etc/wireguard/wg0.conf
			systemctl enable --now wg-quick@wg0`, strconv.Itoa(i+1), strings.TrimSpace(string(public)), strconv.Itoa(2-i))
	}
	requireReachable := func() {
		t.Helper()
		for _, address := range []string{"192.168.77.1", "10.9.0.1"} {
			require.Equal(t, "docker", strings.TrimSpace(second.run("curl", "-sS", "-m", "10", "http://"+address+":8080/")))
		}
	}
	requireReachable()
	var before [][]string
	for _, c := range machines {
		before = append(before, c.installPackage())
		out := c.run("sh", "-euc", "muster deploy join - --k3s /shared/k3s-real </shared/token")
		require.Contains(t, out, "the mesh uses UDP port 51821")
		require.Contains(t, out, "Docker will keep running")
	}
	for _, c := range machines {
		c.waitReady()
	}
	for _, c := range machines {
		if c.status().Role == "master" {
			c.runPods()
		}
	}
	requireReachable()
	for i, c := range machines {
		c.purge(before[i])
	}
	requireReachable()
}

// Three machines form a site by token and pairing code, upgrade the agent without restarting K3s, and leave.
func TestLongPackage_ExistingHostsFormAndLeaveSite(t *testing.T) {
	machines := bootHosts(t, 3)
	first, second, third := machines[0], machines[1], machines[2]
	var before [][]string
	for _, c := range machines {
		before = append(before, c.installPackage())
	}
	for _, c := range machines[:2] {
		t.Log(c.run("sh", "-euc", "muster deploy join - --k3s /shared/k3s-real </shared/token"))
	}
	first.waitReady()
	second.waitReady()

	// The third machine displays a pairing code.
	joined := make(chan error, 1)
	go func() {
		_, err := third.try("sh", "-euc", "muster deploy join --k3s /shared/k3s-real >/shared/screen 2>&1")
		joined <- err
	}()
	var words string
	third.eventually(waitTimeout, "six words", func() bool {
		screen, _ := os.ReadFile(filepath.Join(third.shared, "screen"))
		_, after, found := strings.Cut(string(screen), "muster deploy pair ")
		words, _, _ = strings.Cut(after, "\n")
		return found
	})
	first.run("sh", "-euc", "muster deploy pair --yes "+words)
	require.NoError(t, <-joined)
	third.waitReady()

	nodes := first.run("muster", "nodes")
	t.Log(nodes)
	for i, c := range machines {
		require.Contains(t, nodes, fmt.Sprintf("shelf%d ", i+1), "a machine keeps its name")
		pid := c.unitProperty(c.k3sUnit(), "MainPID")
		c.run("dpkg", "--install", "/shared/newer.deb")
		c.waitReady()
		require.Equal(t, pid, c.unitProperty(c.k3sUnit(), "MainPID"), "K3s goes on while the agent is renewed")
	}
	testedOwnK3s := false
	for i, c := range machines {
		if c.status().Role == "worker" {
			t.Log(c.run("muster", "node", "leave", "--yes"))
			if i == 2 { // a failed join must not return the node to the site it left
				out, err := c.try("sh", "-euc", "muster token generate | muster deploy join - --k3s /nowhere")
				t.Log(out)
				require.Error(t, err)
				_, err = c.try("systemctl", "is-enabled", "muster")
				require.Error(t, err)
			}
			if !testedOwnK3s { // the owner switches to their own K3s
				c.run("sh", "-euc", `printf '[Service]\nExecStart=/bin/sleep 7d\n' >/etc/systemd/system/k3s.service
					systemctl daemon-reload; systemctl start k3s`)
				c.run("dpkg", "--remove", "muster")
				require.Equal(t, "active", c.unitProperty("k3s", "ActiveState"))
				require.Empty(t, c.unitProperty("k3s", "DropInPaths"))
				testedOwnK3s = true
				c.run("sh", "-euc", "systemctl stop k3s; rm /etc/systemd/system/k3s.service; systemctl daemon-reload")
				c.restoreSysctls(before[i]) // kept for the owner's K3s until a reboot
			}
			c.purge(before[i])
		}
	}
}

func (c *container) k3sUnit() string {
	if c.status().Role == "worker" {
		return "k3s-agent"
	}
	return "k3s"
}

func TestLongPackage_RunsRelayWithoutRoot(t *testing.T) {
	c := bootHosts(t, 1, "bookworm", "iptables")[0]
	before := c.installPackage()
	onLaptop := func(script string) { c.run("env", "XDG_CONFIG_HOME=/run/laptop", "sh", "-ec", script) }
	onLaptop("muster relay add r1 127.0.0.1; muster relay export r1 | muster relay install")
	require.NotEqual(t, "0\n", c.run("stat", "--format=%u", "/proc/"+c.unitProperty("muster-relay", "MainPID")))
	require.Equal(t, "600\n", c.run("stat", "--format=%a", "/etc/muster-relay.json"))
	onLaptop("! muster relay export typo | muster relay install")
	onLaptop("muster token generate | muster relay allow shop")

	onLaptop("muster relay export r1 | muster relay install; muster relay sync")
	var settings []string
	c.eventually(time.Minute, "both starts print the setting", func() bool {
		settings = regexp.MustCompile(`relay1-\S+@127.0.0.1:443`).FindAllString(c.run("journalctl", "-u", "muster-relay"), -1)
		return len(settings) == 2
	})
	require.Equal(t, settings[0], settings[1], "the key survives a new installation")

	c.run("rm", "-r", "/run/laptop")
	c.purge(before)
}
