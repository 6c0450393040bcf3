package os_test

import (
	"context"
	"errors"
	"fmt"
	"io"
	"net"
	"net/http"
	"net/netip"
	"path/filepath"
	"slices"
	"strings"
	"sync"
	"sync/atomic"
	"testing"
	"time"

	v1 "github.com/google/go-containerregistry/pkg/v1"
	"github.com/google/go-containerregistry/pkg/v1/empty"
	"github.com/google/go-containerregistry/pkg/v1/layout"
	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"
	"k8s.io/client-go/rest"
	"k8s.io/client-go/tools/clientcmd"

	"github.com/muster-edge/muster/api"
	"github.com/muster-edge/muster/bundle/bundletest"
	"github.com/muster-edge/muster/deploy/libvirt"
	"github.com/muster-edge/muster/e2e/internal/vm"
	"github.com/muster-edge/muster/internal/process"
	agent "github.com/muster-edge/muster/node"
)

// emulatedLeases keeps a site's only K3s server running while its API server does not respond. In emulation that lasts
// for minutes when the controllers start, and K3s exits when it loses a leader lease.
const emulatedLeases = `k3s.args:
  - --kube-controller-manager-arg=leader-elect=false
  - --kube-cloud-controller-manager-arg=leader-elect=false
  - --kube-scheduler-arg=leader-elect=false
k3s.env:
  CATTLE_ELECTION_LEASE_DURATION: 15m
  CATTLE_ELECTION_RENEW_DEADLINE: 10m
  CATTLE_ELECTION_RETRY_PERIOD: 1m
`

// Follows docs/guides/virtual-machines.md while clients write. It is not parallel, because it needs the whole host.
//
// Without KVM the site has no Kubernetes. Three emulated servers on two cores starve etcd, and K3s exits when it has not
// renewed its own lease for 30 s.
func TestLibvirt_ThreeMastersLoseNoWrite(t *testing.T) {
	s := newLibvirtSite(t, 3, bareSystem.hasKVM(t))
	defer s.dumpOnFailure()
	s.step("create a healthy site", s.create)
	s.step("start the clients", s.startClients)
	var leader string
	s.step("destroy the leader, and write", func() {
		leader = s.leader()
		s.virsh("destroy", leader)
		s.write()
	})
	s.step("return of the leader", func() {
		s.virsh("start", leader)
		s.requireIntact()
	})
	s.step("rolling upgrade", s.upgrade)
	s.step("power cut", s.cutPower)
	s.step("remove the site", s.remove)
}

// Covers the kubeconfig and writes through the virtual IP, also without KVM.
func TestLibvirt_OneMasterServesKubernetes(t *testing.T) {
	s := newLibvirtSite(t, 1, true)
	defer s.dumpOnFailure()
	s.step("lose the machine while it boots", s.loseBootingMachine)
	s.step("create a healthy site", s.create)
	s.step("start the clients", s.startClients)
	s.step("power cut", s.cutPower)
	s.step("remove the site", s.remove)
}

func TestLibvirt_CreatesARM64Site(t *testing.T) {
	t.Parallel()
	acquireCapacity(t, 2)
	image := "ocifile:" + armSystem.image(t).layout
	h := startLibvirtHost(t)
	defer h.dumpOnFailure()
	h.follow(h.deployCommand(image, "k3s.enabled: false\n", "--platform", "linux/arm64", "--nodes", "2", "--memory", "2048")...)
	h.removeSite()
}

// hasKVM reports whether the system's kernel boots with KVM.
func (s system) hasKVM(t *testing.T) bool {
	t.Helper()
	accelerator, err := vm.Probe(t.Context(), filepath.Join(s.image(t).root, "boot/vmlinuz"))
	require.NoError(t, err)
	return accelerator == vm.KVM
}

// libvirtVIP is the default virtual IP of `muster deploy libvirt`.
var libvirtVIP = netip.MustParseAddr("192.168.177.200")

// libvirtSite is a site of masters that accepts only signed images.
type libvirtSite struct {
	*libvirtHost
	machines      []libvirt.Machine
	hasKubernetes bool
	key           *bundletest.Key
	deploy        []string

	version     string
	nodes       []api.Node // as created, in the order of machines
	writers     []*writer
	stopClients func()
}

func newLibvirtSite(t *testing.T, masters int, hasKubernetes bool) *libvirtSite {
	t.Logf("masters: %d, Kubernetes: %t", masters, hasKubernetes)
	system := systemFor(hasKubernetes)
	image := pushImage(t, loadImage(t, system.image(t).layout), system.name+":v1", "v1")
	s := &libvirtSite{
		libvirtHost: startLibvirtHost(t), machines: libvirt.Site{Name: "libvirt"}.Machines(masters),
		hasKubernetes: hasKubernetes, key: bundletest.NewKey(t), version: image.version,
	}
	image.sign(t, s.key)
	config := fmt.Sprintf("cosign-key: %q\nupgrade: {allow-insecure-registries: true, soak: 5s}\n", s.key.Public)
	if masters == 1 {
		config += "p2p: {masters: 1, auto.ha.enable: true}\n" // etcd: SQLite acknowledges a write before it is synced
	}
	emulate := !system.hasKVM(t)
	if !hasKubernetes {
		config += fmt.Sprintf("k3s.enabled: false\nkubevip.eip: %s\n", libvirtVIP)
	} else if emulate {
		config += emulatedLeases
	}
	s.deploy = s.deployCommand(image.ref(), config, fmt.Sprint("--nodes=", masters), fmt.Sprint("--emulate=", emulate))
	return s
}

func (s *libvirtSite) step(name string, do func()) {
	start := time.Now()
	do()
	s.t.Logf("step %q took %s", name, time.Since(start).Round(time.Second))
}

// loseBootingMachine checks that the command ends when a machine stops, as after a crash of QEMU.
func (s *libvirtSite) loseBootingMachine() {
	name := s.machines[0].Name
	stop := s.repeat(2*time.Second, func() {
		if state, _ := s.try("virsh", "domstate", name); state == "running" { // it does not exist at first
			_, _ = s.try("virsh", "destroy", name) // the next round tries again
		}
	})
	defer stop()
	var output strings.Builder
	err := s.stream(readyTimeout, io.Discard, &output, s.deploy...)
	s.t.Log(output.String())
	require.Error(s.t, err)
	require.Contains(s.t, output.String(), name+" "+libvirt.ErrStopped.Error())
	require.FileExists(s.t, filepath.Join(s.logs, name+"-console.log"))
}

func (s *libvirtSite) create() {
	s.follow(s.deploy...)
	s.nodes = s.requireMasters()
}

// requireMasters checks that each machine is a master with the expected image, and returns the nodes by address.
func (s *libvirtSite) requireMasters() (nodes []api.Node) {
	s.getJSON(&nodes, "nodes")
	require.Len(s.t, nodes, len(s.machines))
	for _, n := range nodes {
		assert.True(s.t, n.Role.IsMaster(), n.Hostname)
		assert.Equal(s.t, s.version, n.ImageVersion, n.Hostname)
		assert.Equal(s.t, "active", n.Slot, n.Hostname)
		assert.Equal(s.t, api.VerdictGood, n.Verdict, n.Hostname)
	}
	if s.hasKubernetes {
		assert.Len(s.t, s.kubectl("get", "nodes", "-l", "node-role.kubernetes.io/control-plane", "-o", "name"), len(nodes))
	}
	slices.SortFunc(nodes, func(a, b api.Node) int { return a.LANAddresses[0].Compare(b.LANAddresses[0]) })
	return nodes
}

// kubectl uses the user's current context, and returns the words of the output.
func (s *libvirtSite) kubectl(args ...string) []string {
	// This kubectl defaults to the node's kubeconfig.
	command := []string{fullSystem.image(s.t).root + "/usr/bin/kubectl", "--kubeconfig", s.dir + "/.kube/config"}
	return strings.Fields(s.retry(append(command, args...)...))
}

// leader returns the name of the coordinator's machine.
func (s *libvirtSite) leader() string {
	var status api.Status
	s.getJSON(&status, "status")
	s.t.Logf("the leader is %s, and %s has the virtual IP", status.CoordinatorHostname, status.VIPHolder)
	i := slices.IndexFunc(s.nodes, func(n api.Node) bool { return n.ID == status.Coordinator })
	require.NotEqual(s.t, -1, i)
	return s.machines[i].Name
}

func (s *libvirtSite) upgrade() {
	image := systemFor(s.hasKubernetes).push(s.t, "v2-signed")
	_, err := s.try(s.onSite("rollout", "start", image.ref())...)
	assert.ErrorContains(s.t, err, "signature")
	image.sign(s.t, s.key)
	stop := s.powerCycleOnReboot()
	s.follow(s.onSite("rollout", "start", image.ref(), "--wait")...)
	stop()
	s.version = image.version
	s.requireIntact()
}

// powerCycleOnReboot gives each machine a new QEMU process at its next reboot, as package vm does. After a reset within
// one process, an emulated guest stalls for about a minute, which can trip its watchdog.
func (s *libvirtSite) powerCycleOnReboot() (stop func()) {
	for _, m := range s.machines {
		s.virsh("set-lifecycle-action", m.Name, "reboot", "destroy", "--live")
	}
	return s.repeat(2*time.Second, func() {
		stopped, _ := s.try("virsh", "list", "--inactive", "--name") // the next round tries again
		for name := range strings.FieldsSeq(stopped) {
			_, _ = s.try("virsh", "start", name)
		}
	})
}

// repeat runs each task in the background, with pauses, until stop is called or the test ends.
func (s *libvirtSite) repeat(pause time.Duration, tasks ...func()) (stop func()) {
	var running sync.WaitGroup
	ctx, cancel := context.WithCancel(s.t.Context())
	s.t.Cleanup(running.Wait)
	for _, task := range tasks {
		running.Go(func() {
			for process.Sleep(ctx, pause) == nil {
				task()
			}
		})
	}
	return func() {
		cancel()
		running.Wait()
	}
}

func (s *libvirtSite) cutPower() {
	s.write()
	for _, command := range []string{"suspend", "destroy"} { // so that no machine sees another fail
		for _, m := range s.machines {
			s.virsh(command, m.Name)
		}
	}
	s.requireIntact()
}

func (s *libvirtSite) remove() {
	s.stopClients()
	s.removeSite()
}

// requireIntact starts stopped machines, and checks that the same nodes become healthy with every acknowledged write.
func (s *libvirtSite) requireIntact() {
	s.follow(s.deploy...)
	for i, n := range s.requireMasters() {
		assert.Equal(s.t, s.nodes[i].ID, n.ID)
	}
	s.write()
	for _, w := range s.writers {
		names := w.acknowledged()
		assert.Subset(s.t, w.list(), names, w.store)
		s.t.Logf("%s: checked %d acknowledged writes", w.store, len(names))
	}
}

// write returns once the virtual IP has answered, and each store has acknowledged a new write.
func (s *libvirtSite) write() {
	s.eventually(func() error {
		ctx, cancel := context.WithTimeout(s.t.Context(), 5*time.Second)
		defer cancel()
		conn, err := s.net.Dial(ctx, netip.AddrPortFrom(libvirtVIP, agent.DefaultPort))
		if err != nil {
			return err
		}
		return conn.Close()
	})
	for _, w := range s.writers {
		s.eventually(w.write)
	}
}

// startClients writes to the site until it is removed.
func (s *libvirtSite) startClients() {
	s.writers = []*writer{{store: ledgerStore{s}}}
	if s.hasKubernetes {
		s.writers = append(s.writers, &writer{store: newKubernetesStore(s)})
	}
	var clients []func()
	for _, w := range s.writers {
		clients = append(clients, func() { _ = w.write() }) // it may fail during a fault
	}
	s.stopClients = s.repeat(10*time.Second, clients...)
	s.write()
}

// sign pushes a cosign signature of the image.
func (p pushedImage) sign(t testing.TB, key *bundletest.Key) {
	t.Helper()
	scratch, err := layout.Write(t.TempDir(), empty.Index)
	require.NoError(t, err)
	repository, _, _ := strings.Cut(p.repository, ":")
	signature := key.Sign(t, string(scratch), v1.Hash{Algorithm: "sha256", Hex: p.id})
	pushImage(t, signature, repository+":sha256-"+p.id+".sig", "")
}

// store is a replicated set of names.
type store interface {
	fmt.Stringer
	put(name string) error
	list() []string
}

// ledgerStore keeps names as DNS records.
type ledgerStore struct{ site *libvirtSite }

func (ledgerStore) String() string { return "ledger" }

func (l ledgerStore) put(name string) error {
	_, err := l.site.try(l.site.onSite("site", "dns", "set", name, "192.0.2.1")...)
	return err
}

func (l ledgerStore) list() []string {
	var status api.Status // a follower's copy may lag
	l.site.getJSON(&status, "status")
	return strings.Fields(l.site.retry(l.site.onSite("--node", status.Coordinator, "site", "dns", "list")...))
}

// kubernetesStore keeps names as ConfigMaps, which it creates through the virtual IP.
type kubernetesStore struct {
	site   *libvirtSite
	server string
	client *http.Client
}

func newKubernetesStore(s *libvirtSite) kubernetesStore {
	text := s.retry(s.onSite("--node", s.nodes[0].Hostname, "ssh", "muster", "kubeconfig")...)
	config, err := clientcmd.RESTConfigFromKubeConfig([]byte(text))
	require.NoError(s.t, err)
	require.Contains(s.t, config.Host, libvirtVIP.String())
	tlsConfig, err := rest.TLSConfigFor(config)
	require.NoError(s.t, err)
	// With HTTP/1.1, a timeout also closes the connection to a machine that has lost power.
	return kubernetesStore{s, config.Host, &http.Client{Timeout: 10 * time.Second, Transport: &http.Transport{
		TLSClientConfig: tlsConfig,
		DialContext: func(ctx context.Context, _, address string) (net.Conn, error) {
			return s.net.Dial(ctx, netip.MustParseAddrPort(address))
		},
	}}}
}

func (kubernetesStore) String() string { return "Kubernetes" }

func (k kubernetesStore) put(name string) error {
	response, err := k.client.Post(k.server+"/api/v1/namespaces/default/configmaps", "application/json",
		strings.NewReader(fmt.Sprintf(`{"metadata": {"name": %q}}`, name)))
	if err != nil {
		return err
	}
	defer response.Body.Close()
	_, _ = io.Copy(io.Discard, response.Body) // keeps the connection
	if response.StatusCode != http.StatusCreated {
		return errors.New(response.Status)
	}
	return nil
}

func (k kubernetesStore) list() []string {
	return k.site.kubectl("get", "configmaps", "-o", "jsonpath={.items[*].metadata.name}")
}

// writer records the writes that a store has acknowledged.
type writer struct {
	store
	attempts atomic.Int64

	mu    sync.Mutex
	names []string
}

// write never repeats a name, so that a later write cannot hide the loss of an earlier one.
func (w *writer) write() error {
	name := fmt.Sprintf("write-%d.example", w.attempts.Add(1))
	if err := w.put(name); err != nil {
		return err
	}
	w.mu.Lock()
	defer w.mu.Unlock()
	w.names = append(w.names, name)
	return nil
}

func (w *writer) acknowledged() []string {
	w.mu.Lock()
	defer w.mu.Unlock()
	return slices.Clone(w.names)
}
