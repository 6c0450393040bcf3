package two

import (
	"context"
	"errors"
	"fmt"
	"net"
	"os"
	"os/exec"
	"path/filepath"
	"strconv"
	"strings"
	"syscall"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/muster-edge/muster/p2p/witness"
)

// site is two machines and a witness on one bridge.
type site struct {
	testing.TB
	machines [2]*machine
	programs struct{ self, etcd string }
	witness  string // its place
	third    string // the third member's ID
}

type machine struct {
	testing.TB
	site           *site
	name, ip, root string
	space          *os.Process // holds the machine's network namespace
	etcd, speaker  *exec.Cmd
}

// ballot is the secret of the site's one.
const ballot = "0123456789abcdef0123456789abcdef"

const here = "10.9.0.9"

func newSite(tb testing.TB) *site {
	s := newSiteOfOne(tb)
	a, b := s.machines[0], s.machines[1]
	b.startEtcd(a.ip)
	within(tb, time.Minute, "the second member", func() error { _, err := newClient(tb, b).put("first", ""); return err })
	s.addThird()
	for _, m := range s.machines {
		m.startSpeaker()
	}
	s.together()
	return s
}

// newSiteOfOne has only the first machine's etcd run.
func newSiteOfOne(tb testing.TB) *site {
	s := &site{TB: tb}
	var err error
	s.programs.self, err = os.Executable()
	require.NoError(tb, err)
	s.programs.etcd = filepath.Join(tb.TempDir(), "etcd")
	run(tb, "go", "build", "-C", "../k3slab", "-o", s.programs.etcd, "./datastore/member")
	run(tb, "ip", "link", "set", "lo", "up")
	run(tb, "ip", "link", "add", "two", "type", "bridge")
	tb.Cleanup(func() { run(tb, "ip", "link", "del", "two") })
	run(tb, "ip", "link", "set", "two", "up")
	run(tb, "ip", "addr", "add", here+"/24", "dev", "two")
	s.openWitness()
	for i := range s.machines {
		s.machines[i] = newMachine(s, string(rune('a'+i)), fmt.Sprint("10.9.0.", i+1))
	}
	a, b := s.machines[0], s.machines[1]
	a.startEtcd()
	within(tb, time.Minute, "the first write", func() error { _, err := newClient(tb, a).put("first", ""); return err })
	b.trust(a)
	return s
}

// trust gives a machine the authorities of another one, as K3s does when it joins.
func (m *machine) trust(other *machine) {
	m.Helper()
	require.NoError(m, os.MkdirAll(filepath.Join(m.root, tlsFolder), 0o700))
	for _, file := range []string{"server-ca.crt", "server-ca.key", "peer-ca.crt", "peer-ca.key"} {
		text, err := os.ReadFile(filepath.Join(other.root, tlsFolder, file))
		require.NoError(m, err)
		require.NoError(m, os.WriteFile(filepath.Join(m.root, tlsFolder, file), text, 0o600))
	}
}

// change does something about a member of etcd, by its ID, on this machine.
func (m *machine) change(what, id string) {
	m.Helper()
	within(m.TB, time.Minute, what, func() error {
		out, err := m.command(m.site.programs.self, what, m.root, id).CombinedOutput()
		if err != nil {
			err = fmt.Errorf("%w: %s", err, out)
		}
		return err
	})
}

// addThird adds the third member to etcd.
func (s *site) addThird() {
	a := s.machines[0]
	within(s.TB, time.Minute, "the third member", func() error {
		out, err := a.command(s.programs.self, adds, a.root).Output()
		s.third = strings.TrimSpace(string(out))
		return err
	})
}

const tlsFolder = "var/lib/rancher/k3s/server/tls/etcd"

func (s *site) openWitness() {
	server, err := witness.NewServer(s.TempDir(), nil)
	require.NoError(s, err)
	listener, err := net.Listen("tcp", here+":0")
	require.NoError(s, err)
	ctx, cancel := context.WithCancel(context.Background())
	ended := make(chan struct{})
	go func() { defer close(ended); _ = server.Serve(ctx, listener) }()
	s.Cleanup(func() { cancel(); <-ended })
	place, err := server.Place(listener.Addr().String())
	require.NoError(s, err)
	s.witness = place.String()
	client := witness.NewClient(place, []byte(ballot))
	defer client.Close()
	require.NoError(s, client.Open(ctx))
}

func newMachine(s *site, name, ip string) *machine {
	tb := s.TB
	m := &machine{TB: tb, site: s, name: name, ip: ip, root: tb.TempDir() + "/"}
	hold := exec.Command("sleep", "infinity")
	hold.SysProcAttr = &syscall.SysProcAttr{Cloneflags: syscall.CLONE_NEWNET, Pdeathsig: syscall.SIGKILL}
	require.NoError(tb, hold.Start())
	m.space = hold.Process
	tb.Cleanup(func() {
		m.cutPower()
		_ = exec.Command("ip", "link", "del", "to-"+name).Run() // with the namespace it would go some time later
		_ = hold.Process.Kill()
		_ = hold.Wait()
	})
	pid := strconv.Itoa(m.space.Pid)
	run(tb, "ip", "link", "add", "to-"+name, "type", "veth", "peer", "name", "eth0", "netns", pid)
	run(tb, "ip", "link", "set", "to-"+name, "master", "two", "up")
	m.run("ip", "link", "set", "lo", "up")
	m.run("ip", "addr", "add", ip+"/24", "dev", "eth0")
	m.run("ip", "link", "set", "eth0", "up")
	return m
}

func run(tb testing.TB, words ...string) {
	tb.Helper()
	out, err := exec.Command(words[0], words[1:]...).CombinedOutput()
	require.NoError(tb, err, "%s: %s", strings.Join(words, " "), out)
}

// command returns one in the machine's network.
func (m *machine) command(words ...string) *exec.Cmd {
	cmd := exec.Command("nsenter", append([]string{"--net=/proc/" + strconv.Itoa(m.space.Pid) + "/ns/net", "--"}, words...)...)
	cmd.SysProcAttr = &syscall.SysProcAttr{Pdeathsig: syscall.SIGKILL}
	return cmd
}

func (m *machine) run(words ...string) {
	m.Helper()
	out, err := m.command(words...).CombinedOutput()
	require.NoError(m, err, "%s: %s", strings.Join(words, " "), out)
}

// start has a process of the machine run, which writes what it says to a file.
func (m *machine) start(log string, words ...string) *exec.Cmd {
	cmd := m.command(words...)
	file, err := os.OpenFile(m.log(log), os.O_CREATE|os.O_APPEND|os.O_WRONLY, 0o600)
	require.NoError(m, err)
	defer file.Close()
	cmd.Stdout, cmd.Stderr = file, file
	require.NoError(m, cmd.Start())
	return cmd
}

func (m *machine) log(of string) string {
	folder := os.Getenv("TWO_LOGS")
	if folder == "" {
		folder = m.root
	}
	return filepath.Join(folder, m.name+"-"+of+".log")
}

func (m *machine) startEtcd(other ...string) {
	m.etcd = m.start("etcd", append([]string{m.site.programs.etcd, m.root, m.name, m.ip}, other...)...)
}

// stopEtcd has it end as K3s does: one that leads hands that over first.
func (m *machine) stopEtcd() {
	begun := time.Now()
	require.NoError(m, m.etcd.Process.Signal(syscall.SIGTERM))
	_ = m.etcd.Wait()
	m.etcd = nil
	m.Logf("etcd of %s ended within %s", m.name, time.Since(begun))
}

func (m *machine) startSpeaker() {
	m.speaker = m.start("speaker", m.site.programs.self, speaks, m.root, m.site.third, m.site.witness, ballot)
}

// cutPower ends the machine at once. The link goes first: nothing is said any more that is still in its queues.
func (m *machine) cutPower() {
	_ = m.command("ip", "link", "set", "eth0", "down").Run()
	for _, cmd := range []*exec.Cmd{m.etcd, m.speaker} {
		if cmd != nil {
			_ = cmd.Process.Kill()
			_ = cmd.Wait()
		}
	}
	m.etcd, m.speaker = nil, nil
}

func (m *machine) powerOn() {
	m.run("ip", "link", "set", "eth0", "up")
	m.startEtcd()
	m.startSpeaker()
}

// signal sends one to all processes of the machine. Any goroutine may call it.
func (m *machine) signal(which syscall.Signal) {
	if err := errors.Join(m.etcd.Process.Signal(which), m.speaker.Process.Signal(which)); err != nil {
		m.Errorf("signal the processes of %s: %v", m.name, err)
	}
}

// cable is "up" or "down".
func (m *machine) cable(state string) { m.run("ip", "link", "set", "eth0", state) }

// apart keeps the machines from each other, and from nobody else, while it is "on".
func (m *machine) apart(state string) {
	for _, m := range m.site.machines {
		run(m.TB, "ip", "link", "set", "to-"+m.name, "type", "bridge_slave", "isolated", state)
	}
}

func within(tb testing.TB, patience time.Duration, what string, try func() error) {
	tb.Helper()
	var err error
	for end := time.Now().Add(patience); time.Now().Before(end); time.Sleep(50 * time.Millisecond) {
		if err = try(); err == nil {
			return
		}
	}
	require.NoError(tb, err, what)
}
