package site

import (
	"fmt"
	"os"
	"strings"
	"testing"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/muster-edge/muster/api"
	"github.com/muster-edge/muster/internal/systemtest"
	"github.com/muster-edge/muster/lab"
)

const firstYearPage = "tutorials/first-year"

// overVPN runs a command on another subnet, for which the switch is the router. It passes only port 4847 and no multicast,
// and has Tailscale's MTU. The PID namespace ends kubectl's forwarder with the command.
const overVPN = `#!/bin/bash -e
ip link add vpn mtu 1280 type veth peer name tunnel mtu 1280
trap 'ip link delete vpn 2>/dev/null || true' EXIT # it may be gone with the namespace
ip address add 192.168.77.1/24 dev vpn
ip link set vpn up
sysctl -qw net.ipv4.ip_forward=1
iptables -F FORWARD
for protocol in tcp udp; do iptables -A FORWARD -i vpn -p $protocol --dport 4847 -j ACCEPT; done
iptables -A FORWARD -i vpn -j DROP
exec 3</proc/self/ns/net
unshare --net --pid --fork --mount-proc bash -ec 'nsenter --net=/dev/fd/3 ip link set tunnel netns 1
	ip address add 192.168.77.2/24 dev tunnel; ip link set lo up; ip link set tunnel up
	ip route add default via 192.168.77.1
	eval "$0"' "$1"
`

func TestReleaseFirstYear_RunsAsWritten(t *testing.T) {
	systemtest.Needs(t, "age-keygen and ssh")
	l := newOwnerLaptop(t, startSite(t, 0, cloudConfig{}, withImage(buildImage(t, "v0.1.0", nil))))
	p := startPhone(l.testSite)
	require.NoError(t, os.WriteFile(l.home+"/bin/over-vpn", []byte(overVPN), 0o700))

	// The quick start. The site has a webhook from the start, so that the phone would also hear of the upgrade.
	l.requireShell(api.ExitOK, fmt.Sprintf(`ln -s %s bin/sops
		git config --global user.name Anna; git config --global user.email anna@example.com
		muster image pack --root %s --version v0.2.0 --out muster-os-amd64.tar
		muster config init --name home --masters 3 --vip %s --out site.yaml; echo 'upgrade.soak: 5s' >>site.yaml`,
		findTool(t, sopsPackage), strings.TrimPrefix(buildImage(t, "v0.2.0", nil), "dir:"), labVIP))
	file := l.readFile(l.home + "/site.yaml")
	webhookOnly, _, _ := strings.Cut(p.notify, "  heartbeat:")
	flash := func(count int, config string) {
		_, err := l.AddMachines(t.Context(), lab.Machines{Count: count, Config: []byte(config)})
		require.NoError(t, err)
	}
	flash(3, file+webhookOnly)
	l.requireShell(api.ExitOK, "muster login site.yaml --yes")
	l.settings = file + p.notify // what the reader types into `sops edit`

	machines := map[string]string{}
	for machine, a := range l.assignments() {
		machines[a.Hostname] = machine
	}
	address, err := l.NodeAddr(machines["muster-1"])
	require.NoError(t, err)
	l.differences = []string{"192.168.1.52", address.String()}
	const volumeFile = "storage/pvc-1_default_notes/todo"
	l.run(machines["muster-1"], "install", "-D", "/etc/hostname", "/var/lib/rancher/k3s/"+volumeFile)

	alert := unreachableAlert("muster-3")
	var heading string
	for _, step := range readPage(t, firstYearPage) {
		if step.heading != heading && step.heading == "Replace a dead machine" {
			hold(t, alertWindow) // until then, the change of the configuration would excuse an outage
			p.requireMessages()
			require.NoError(t, l.Kill(t.Context(), machines["muster-3"]))
			p.requireMessages(alert)
		}
		heading = step.heading
		switch {
		case step.path != "":
			continue
		case strings.Contains(step.command, "deploy flash"): // TestQuickStart_OneFlashedMachine runs it
			decrypt, _, _ := strings.Cut(step.command, "|")
			l.requireShell(api.ExitOK, decrypt+">flashed")
			flash(1, l.readFile(l.home+"/flashed"))
			l.waitOutput(formTimeout, "muster-4", machines["muster-1"], "muster", "nodes")
			continue
		case heading == "Reach the site from outside":
			step.command = "over-vpn '" + step.command + "'\n"
		}
		out, err := l.follow(step)
		require.NoError(t, err, step.command)
		assert.Empty(t, step.missingWords(out), "the page shows other output for %s", step.command)
		assert.Empty(t, fleetWords.FindAllString(out, -1), step.command)
	}

	isUpgradedMaster := func(r lab.NodeStatus) bool { return r.Ready && r.Role.IsMaster() && r.ImageVersion == "v0.2.0" }
	l.waitRows(readyTimeout, "three masters run v0.2.0", isUpgradedMaster, l.others(machines["muster-3"])...)
	p.requireMessages(alert, recoveryAlert)
	assert.NotContains(t, l.requireShell(api.ExitOK, "git log --patch"), "muster1-")
	assert.Contains(t, l.requireShell(api.ExitOK, "tar -tf muster-1.tar"), volumeFile)
	assert.Contains(t, l.readFile(l.home+"/secrets.yaml"), "kind: Secret")
}
