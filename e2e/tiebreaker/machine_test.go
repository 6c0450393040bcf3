package tiebreaker

import (
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"log/slog"
	"net"
	"os"
	"os/exec"
	"path/filepath"
	"slices"
	"strconv"
	"strings"
	"syscall"
	"testing"
	"time"

	"github.com/libp2p/go-libp2p/core/peer"
	"github.com/stretchr/testify/require"

	"github.com/muster-edge/muster/p2p/identity"
	"github.com/muster-edge/muster/p2p/identity/identitytest"
	"github.com/muster-edge/muster/p2p/relay"
	"github.com/muster-edge/muster/p2p/relay/relaytest"
	"github.com/muster-edge/muster/p2p/token"
	"github.com/muster-edge/muster/p2p/witness"
)

// site is two machines and a witness on one bridge.
type site struct {
	testing.TB
	machines     [2]*machine
	binaries     struct{ self, etcd string }
	witness      witness.Spec
	credentials  [2]witness.Credential // of the machines
	tiebreakerID string                // etcd member ID
}

type machine struct {
	testing.TB
	site           *site
	name, ip, root string
	netns          *os.Process // holds the machine's network namespace
	etcd, proxy    *exec.Cmd
}

// witnessSecret is the site's secret for the witness.
const witnessSecret = "0123456789abcdef0123456789abcdef"

const bridgeIP = "10.9.0.9"

func newSite(tb testing.TB) *site {
	s := newSingleMachineSite(tb)
	a, b := s.machines[0], s.machines[1]
	b.startEtcd(a.ip)
	eventually(tb, time.Minute, "the second member", func() error { _, err := newClient(tb, b).put("first", ""); return err })
	s.addTiebreaker()
	for _, m := range s.machines {
		m.startProxy()
	}
	s.waitForRedundancy()
	return s
}

// newSingleMachineSite returns a site in which only the first machine runs etcd.
func newSingleMachineSite(tb testing.TB) *site {
	s := &site{TB: tb}
	var err error
	s.binaries.self, err = os.Executable()
	require.NoError(tb, err)
	s.binaries.etcd = filepath.Join(tb.TempDir(), "etcd")
	run(tb, "go", "build", "-C", "../k3slab", "-o", s.binaries.etcd, "./datastore/member")
	run(tb, "ip", "link", "set", "lo", "up")
	run(tb, "ip", "link", "add", "two", "type", "bridge")
	tb.Cleanup(func() { run(tb, "ip", "link", "del", "two") })
	run(tb, "ip", "link", "set", "two", "up")
	run(tb, "ip", "addr", "add", bridgeIP+"/24", "dev", "two")
	s.startWitness()
	for i := range s.machines {
		s.machines[i] = newMachine(s, string(rune('a'+i)), fmt.Sprint("10.9.0.", i+1))
	}
	a, b := s.machines[0], s.machines[1]
	a.startEtcd()
	eventually(tb, time.Minute, "the first write", func() error { _, err := newClient(tb, a).put("first", ""); return err })
	b.copyCAs(a)
	return s
}

// copyCAs copies another machine's CAs, as K3s does when it joins.
func (m *machine) copyCAs(other *machine) {
	m.Helper()
	require.NoError(m, os.MkdirAll(filepath.Join(m.root, tlsDir), 0o700))
	for _, file := range []string{"server-ca.crt", "server-ca.key", "peer-ca.crt", "peer-ca.key"} {
		text, err := os.ReadFile(filepath.Join(other.root, tlsDir, file))
		require.NoError(m, err)
		require.NoError(m, os.WriteFile(filepath.Join(m.root, tlsDir, file), text, 0o600))
	}
}

// changeMember promotes or removes the etcd member with the given ID, through this machine.
func (m *machine) changeMember(what, id string) {
	m.Helper()
	eventually(m.TB, time.Minute, what, func() error {
		out, err := m.command(m.site.binaries.self, what, m.root, id).CombinedOutput()
		if err != nil {
			err = fmt.Errorf("%w: %s", err, out)
		}
		return err
	})
}

// addTiebreaker adds the third member to etcd.
func (s *site) addTiebreaker() {
	a := s.machines[0]
	eventually(s.TB, time.Minute, "the third member", func() error {
		out, err := a.command(s.binaries.self, cmdAdd, a.root).Output()
		s.tiebreakerID = strings.TrimSpace(string(out))
		return err
	})
}

const tlsDir = "var/lib/rancher/k3s/server/tls/etcd"

// startWitness starts a new witness, and creates the vote state of the two machines.
func (s *site) startWitness() {
	own, err := token.Generate(token.Options{})
	require.NoError(s, err)
	listener, err := net.Listen("tcp", bridgeIP+":0")
	require.NoError(s, err)
	installation := relaytest.Installation(s, listener.Addr().String(), own.Encode())
	server, err := relay.Open(relay.Options{Installation: installation, Dir: s.TempDir(), Log: slog.New(slog.DiscardHandler)})
	require.NoError(s, err)
	ctx, cancel := context.WithCancel(context.Background())
	done := make(chan error)
	go func() { done <- server.Serve(ctx, listener) }()
	s.Cleanup(func() {
		cancel()
		require.NoError(s, errors.Join(<-done, server.Close()))
	})
	s.witness, err = installation.Spec()
	require.NoError(s, err)

	keys := []*identity.Identity{identitytest.FromSeed(s, 1), identitytest.FromSeed(s, 2)}
	masters := []peer.ID{keys[0].ID(), keys[1].ID()}
	client := witness.NewClient(s.witness, witness.Credential{})
	defer client.Close()
	for i, key := range keys {
		credential := witness.NewCredential(s.witness, key, []byte(witnessSecret), "", masters...)
		enrolment, err := client.WithCredential(credential).Enrol(ctx, own, masters)
		require.NoError(s, err)
		credential.Incarnation = enrolment.Incarnation
		s.credentials[i] = credential
	}
	require.NoError(s, client.WithCredential(s.credentials[0]).Create(ctx))
}

func newMachine(s *site, name, ip string) *machine {
	tb := s.TB
	m := &machine{TB: tb, site: s, name: name, ip: ip, root: tb.TempDir() + "/"}
	hold := exec.Command("sleep", "infinity")
	hold.SysProcAttr = &syscall.SysProcAttr{Cloneflags: syscall.CLONE_NEWNET, Pdeathsig: syscall.SIGKILL}
	require.NoError(tb, hold.Start())
	m.netns = hold.Process
	tb.Cleanup(func() {
		m.cutPower()
		_ = exec.Command("ip", "link", "del", "to-"+name).Run() // namespace deletion would remove it asynchronously
		_ = hold.Process.Kill()
		_ = hold.Wait()
	})
	pid := strconv.Itoa(m.netns.Pid)
	run(tb, "ip", "link", "add", "to-"+name, "type", "veth", "peer", "name", "eth0", "netns", pid)
	run(tb, "ip", "link", "set", "to-"+name, "master", "two", "up")
	m.run("ip", "link", "set", "lo", "up")
	m.run("ip", "addr", "add", ip+"/24", "dev", "eth0")
	m.run("ip", "link", "set", "eth0", "up")
	return m
}

func run(tb testing.TB, args ...string) {
	tb.Helper()
	out, err := exec.Command(args[0], args[1:]...).CombinedOutput()
	require.NoError(tb, err, "%s: %s", strings.Join(args, " "), out)
}

// command returns a command that runs in the machine's network namespace.
func (m *machine) command(args ...string) *exec.Cmd {
	cmd := exec.Command("nsenter", append([]string{"--net=/proc/" + strconv.Itoa(m.netns.Pid) + "/ns/net", "--"}, args...)...)
	cmd.SysProcAttr = &syscall.SysProcAttr{Pdeathsig: syscall.SIGKILL}
	return cmd
}

func (m *machine) run(args ...string) {
	m.Helper()
	out, err := m.command(args...).CombinedOutput()
	require.NoError(m, err, "%s: %s", strings.Join(args, " "), out)
}

// start starts a process on the machine, with its output in a log file.
func (m *machine) start(log string, args ...string) *exec.Cmd {
	cmd := m.command(args...)
	file, err := os.OpenFile(m.logPath(log), os.O_CREATE|os.O_APPEND|os.O_WRONLY, 0o600)
	require.NoError(m, err)
	defer file.Close()
	cmd.Stdout, cmd.Stderr = file, file
	require.NoError(m, cmd.Start())
	return cmd
}

func (m *machine) logPath(name string) string {
	dir := os.Getenv("TWO_LOGS")
	if dir == "" {
		dir = m.root
	}
	return filepath.Join(dir, m.name+"-"+name+".log")
}

func (m *machine) startEtcd(other ...string) {
	m.etcd = m.start("etcd", append([]string{m.site.binaries.etcd, m.root, m.name, m.ip}, other...)...)
}

// stopEtcd stops etcd gracefully, as K3s does. A leader first transfers leadership.
func (m *machine) stopEtcd() {
	start := time.Now()
	require.NoError(m, m.etcd.Process.Signal(syscall.SIGTERM))
	_ = m.etcd.Wait()
	m.etcd = nil
	m.Logf("etcd of %s ended within %s", m.name, time.Since(start))
}

func (m *machine) startProxy() {
	s := m.site
	credential, err := json.Marshal(s.credentials[slices.Index(s.machines[:], m)])
	require.NoError(m, err)
	m.proxy = m.start("speaker", s.binaries.self, cmdProxy, m.root, s.tiebreakerID, s.witness.String(), string(credential))
}

// cutPower kills the machine's processes. It takes the link down first, so that queued packets are not sent.
func (m *machine) cutPower() {
	_ = m.command("ip", "link", "set", "eth0", "down").Run()
	for _, cmd := range []*exec.Cmd{m.etcd, m.proxy} {
		if cmd != nil {
			_ = cmd.Process.Kill()
			_ = cmd.Wait()
		}
	}
	m.etcd, m.proxy = nil, nil
}

func (m *machine) powerOn() {
	m.run("ip", "link", "set", "eth0", "up")
	m.startEtcd()
	m.startProxy()
}

// signal sends sig to all processes of the machine. Any goroutine may call it.
func (m *machine) signal(sig syscall.Signal) {
	if err := errors.Join(m.etcd.Process.Signal(sig), m.proxy.Process.Signal(sig)); err != nil {
		m.Errorf("signal the processes of %s: %v", m.name, err)
	}
}

// setLink sets the link "up" or "down".
func (m *machine) setLink(state string) { m.run("ip", "link", "set", "eth0", state) }

// setIsolated turns "on" or "off" a partition between the two machines. Other hosts stay reachable.
func (m *machine) setIsolated(state string) {
	for _, m := range m.site.machines {
		run(m.TB, "ip", "link", "set", "to-"+m.name, "type", "bridge_slave", "isolated", state)
	}
}

func eventually(tb testing.TB, timeout time.Duration, what string, try func() error) {
	tb.Helper()
	var err error
	for end := time.Now().Add(timeout); time.Now().Before(end); time.Sleep(50 * time.Millisecond) {
		if err = try(); err == nil {
			return
		}
	}
	require.NoError(tb, err, what)
}
