package os_test

import (
	"bytes"
	"encoding/json"
	"fmt"
	"os"
	"os/exec"
	"path/filepath"
	"strings"
	"testing"
	"text/tabwriter"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/muster-edge/muster/e2e/internal/vm"
)

// These tests cover each unattended path from image to site, with as many machines as two CPUs can emulate. Failure
// cases are in zerotouch_errors_test.go. Memory figures are totals per test.

// Needs 10 GiB of memory.
func TestZeroTouch_FivePXEMachinesFormSite(t *testing.T) {
	t.Parallel()
	acquireCapacity(t, 3)
	server := newNetbootServer(t, bareSystem, siteConfig(t, 5, false))
	server.serve(5)
	start := time.Now()
	var machines []*machine
	for i := range 5 {
		opts := server.machineOptions("cn", emptyDisk(t))
		opts.Name = fmt.Sprintf("%s-%d", testName(t), i+1)
		machines = append(machines, startMachine(t, opts))
	}
	server.wait()
	requireOneSite(t, machines)
	t.Logf("seconds after they were switched on at the same time, for each part of the way:\n%s", server.phaseTable(start))
}

// requireOneSite waits until all machines have a role and an address of their own in one site with one master.
func requireOneSite(t *testing.T, machines []*machine) (master *machine) {
	t.Helper()
	addresses := map[string]bool{}
	for _, m := range machines {
		m.eventually(time.Duration(len(machines))*readyTimeout, "the node to be ready", func() bool {
			s := m.status()
			return s.Phase == "running" && len(s.Conditions.Blocking()) == 0
		})
		s := m.status()
		require.Equal(t, machines[0].status().Site, s.Site)
		require.NotEmpty(t, s.Address)
		addresses[s.Address] = true
		if s.Role != "worker" {
			require.Contains(t, []string{"master", "master/clusterinit"}, s.Role)
			require.Nil(t, master, "one is enough")
			master = m
		}
	}
	require.Len(t, addresses, len(machines))
	require.NotNil(t, master)
	return master
}

// installPhases are the phases from PXE boot to joining, each with the server's log message that marks its end.
var installPhases = []struct{ name, end string }{
	{"firmware", "loading iPXE, kernel and initrd"},
	{"kernel", "loading the live system"},
	{"live system", "installing;"},
	{"disk", "image written;"},
	{"restart", "installed and booted"},
	{"site", "joined the site"},
}

// phaseTable formats each machine's phase durations from the server's log.
func (s *netbootServer) phaseTable(start time.Time) string {
	s.t.Helper()
	text, err := os.ReadFile(s.path("result.json"))
	require.NoError(s.t, err)
	var machines []struct {
		MACs     []string `json:"macs"`
		Hostname string   `json:"hostname"`
	}
	require.NoError(s.t, json.Unmarshal(text, &machines), "%s", text)
	var out bytes.Buffer
	table := tabwriter.NewWriter(&out, 0, 0, 3, ' ', tabwriter.AlignRight)
	for _, phase := range installPhases {
		fmt.Fprintf(table, "%s\t", phase.name)
	}
	fmt.Fprintln(table, "all\t")
	for _, m := range machines {
		before, all := start, time.Duration(0)
		for _, phase := range installPhases {
			at, found := s.loggedAt(phase.end, start, append(m.MACs, m.Hostname))
			if !found {
				fmt.Fprint(table, "-\t")
				continue
			}
			fmt.Fprintf(table, "%.0f\t", at.Sub(before).Seconds())
			before, all = at, at.Sub(start)
		}
		fmt.Fprintf(table, "%.0f\t\n", all.Seconds())
	}
	require.NoError(s.t, table.Flush())
	return out.String()
}

// loggedAt returns when the server first logged a message with prefix for a machine with one of the names.
func (s *netbootServer) loggedAt(prefix string, start time.Time, names []string) (at time.Time, found bool) {
	for line := range strings.Lines(s.output()) {
		fields := strings.SplitN(strings.TrimSpace(line), "  ", 3) // time, machine, message
		if len(fields) < 3 || !strings.HasPrefix(fields[2], prefix) {
			continue
		}
		clock, err := time.ParseInLocation(time.DateTime, start.Format(time.DateOnly)+" "+fields[0], time.Local)
		if clock.Before(start.Truncate(time.Second)) {
			clock = clock.AddDate(0, 0, 1) // after midnight
		}
		for _, name := range names {
			if err == nil && fields[1] == name {
				return clock, true
			}
		}
	}
	return at, false
}

// Needs 6 GiB of memory.
func TestZeroTouch_ThreeISOMachinesRunKubernetes(t *testing.T) {
	t.Parallel()
	acquireCapacity(t, 3)
	iso, network := fullSystem.installerISO(t, siteConfig(t, 3, true)), newNetwork(t)
	var machines []*machine
	for i := range 3 {
		disk := filepath.Join(t.TempDir(), "empty.qcow2")
		require.NoError(t, vm.NewDisk(t.Context(), disk, 12<<10)) // the slots take more than 6 GiB
		machines = append(machines, startMachine(t, vm.Options{
			Name: fmt.Sprintf("%s-%d", testName(t), i+1), Disk: disk, ExtraDisks: []string{newOverlay(t, iso)},
			Network: network, Firmware: vm.UEFI, CPUs: 2, MemoryMiB: 2048,
		}))
	}
	master := requireOneSite(t, machines)
	lines := func(command string) []string { return strings.Split(master.sh("k3s kubectl "+command), "\n") }
	nodes := lines("get nodes --no-headers")
	require.Len(t, nodes, 3)
	for _, node := range nodes {
		require.Contains(t, node, " Ready ")
	}
	manifest, err := os.ReadFile("../site/pods.yaml") // as in the lab
	require.NoError(t, err)
	master.sh("k3s kubectl apply -f - <<'E'\n" + string(manifest) + "E")
	master.eventually(readyTimeout, "a pod on each machine", func() bool {
		pods, err := master.try("k3s kubectl get pods --selector app=echo --no-headers")
		return err == nil && strings.Count(pods, "1/1") == 3
	})
	t.Log(strings.Join(append(nodes, lines("get pods -o wide")...), "\n"))
}

// Needs 3 GiB of memory.
func TestZeroTouch_TwoFlashedDisksFormSite(t *testing.T) {
	t.Parallel()
	acquireCapacity(t, 2)
	muster, err := musterBinary()
	require.NoError(t, err)
	dir, err := os.MkdirTemp(workDir, "flash-")
	require.NoError(t, err)
	t.Cleanup(func() { _ = os.RemoveAll(dir) })
	ready, site, network := filepath.Join(dir, "disk.raw"), filepath.Join(dir, "site.yaml"), newNetwork(t)
	runCommand(t, muster, "deploy", "disk", "ocifile:"+bareSystem.image(t).layout, "--cmdline", emulatedCmdline,
		"--out", ready)
	require.NoError(t, os.WriteFile(site, []byte(siteConfig(t, 2, false)), 0o600))
	var machines []*machine
	for i := range 2 {
		flashed := filepath.Join(dir, fmt.Sprintf("machine%d.raw", i+1))
		runCommand(t, muster, "deploy", "flash", "--out", flashed, "--config", site, ready)
		disk := newOverlay(t, flashed)
		runCommand(t, "qemu-img", "resize", "-q", disk, "10G") // real disks are larger than the image
		machines = append(machines, startMachine(t, vm.Options{
			Name: fmt.Sprintf("%s-%d", testName(t), i+1), Disk: disk, Network: network,
		}))
	}
	requireOneSite(t, machines)
}

// The config drive stays attached, as is usual with hypervisors. Needs 2 GiB of memory.
func TestZeroTouch_ConfigDriveAppliesOnce(t *testing.T) {
	parallel(t)
	dir := t.TempDir()
	pathTo := func(name string) string { return filepath.Join(dir, name) }
	// On each boot, every copy of this step appends a line.
	config := siteConfig(t, 1, false) + "  boot: [{commands: [echo once >>/usr/local/steps]}]\n"
	require.NoError(t, os.WriteFile(pathTo("user-data"), []byte(config), 0o600))
	runCommand(t, "mformat", "-C", "-i", pathTo("cidata.raw"), "-f", "1440", "-v", "CIDATA", "::")
	runCommand(t, "mcopy", "-i", pathTo("cidata.raw"), pathTo("user-data"), "::")
	m := startMachine(t, vm.Options{
		Disk: emptyDisk(t), ExtraDisks: []string{pathTo("cidata.raw")}, CD: bareSystem.installerISO(t, ""), MemoryMiB: 2048,
	})
	m.waitConsole(bootTimeout, "Installing Muster on")
	m.waitConsole(installTimeout, "Muster is installed on")
	m.waitBooted("active", bootTimeout)
	m.waitReady()
	require.Equal(t, "once", m.sh("cat /usr/local/steps"))
	require.Equal(t, "userdata.yaml", m.sh("ls /oem/95_userdata; ls /oem/*.yaml 2>/dev/null || true"))
}

// requireDiskUnchanged fails unless disk has the same content as base.
func requireDiskUnchanged(t *testing.T, base, disk string) {
	t.Helper()
	out, err := exec.Command("qemu-img", "compare", base, disk).CombinedOutput()
	require.NoError(t, err, "%s", out)
}
