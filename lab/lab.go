package lab

import (
	"cmp"
	"context"
	"crypto/rand"
	"errors"
	"fmt"
	"io"
	"io/fs"
	"net"
	"net/netip"
	"os"
	"path/filepath"
	"slices"
	"syscall"

	"go.yaml.in/yaml/v3"
	"golang.org/x/sync/errgroup"

	"github.com/muster-edge/muster/internal/durable"
)

// Lab is a handle to a lab, running or not. Its state is on disk, so any number of handles in any number of processes
// can refer to the same directory. Methods are safe for concurrent use.
type Lab struct {
	dir  string
	opts Options
}

// New validates the options and returns a lab for [Lab.Up] to start. It has no side effects.
func New(opts Options) (*Lab, error) {
	if err := opts.applyDefaults(); err != nil {
		return nil, err
	}
	return &Lab{dir: opts.Dir, opts: opts}, nil
}

// Open returns the running lab in dir, or in [DefaultDir] if dir is empty. It returns ErrNotUp if there is none.
func Open(dir string) (*Lab, error) {
	l, err := At(dir)
	if err != nil {
		return nil, err
	}
	if _, err := loadState(l.dir); err != nil {
		return nil, err
	}
	return l, nil
}

// At returns the lab in dir, running or not. It is meant for [Lab.Down], which also handles a partially built lab.
func At(dir string) (*Lab, error) {
	dir = cmp.Or(dir, DefaultDir())
	abs, err := filepath.Abs(dir)
	if err != nil {
		return nil, fmt.Errorf("lab directory %q: %w", dir, err)
	}
	return &Lab{dir: abs}, nil
}

// Dir returns the lab's state directory.
func (l *Lab) Dir() string { return l.dir }

// NodeDir returns the host directory with the node's persistent data: oem, usr-local, var-lib-rancher and so on. It
// and oem are mount points.
func (l *Lab) NodeDir(name string) string { return filepath.Join(l.dir, "nodes", name) }

// bootParallelism limits concurrent node boots. A boot is mostly mounting and copying, and labs run on small machines.
const bootParallelism = 4

// Up prepares the host's kernel, replaces any lab in the directory with a new one, and waits for Options.Until. After
// ErrTimeout or any other error, the lab is left running for inspection; Down removes it.
func (l *Lab) Up(ctx context.Context) error {
	unlock, err := lockDir(ctx, l.dir, true)
	if err != nil {
		return err
	}
	err = l.build(ctx)
	unlock()
	if err != nil {
		return fmt.Errorf("lab up: %w", err)
	}
	if l.opts.Until == "" {
		return nil
	}
	return l.WaitUntil(ctx, l.opts.Until, l.opts.Timeout, l.opts.Progress)
}

func (l *Lab) build(ctx context.Context) error {
	if err := l.checkDirOwnership(); err != nil {
		return err
	}
	if err := l.clear(ctx); err != nil {
		return err
	}
	kernel := hostKernel{root: "/", out: cmp.Or(l.opts.Progress, io.Discard)}
	kernel.prepare(ctx)
	if l.opts.K3s != "" {
		if err := kernel.checkK3s(l.dir, l.opts.Nodes); err != nil {
			return err
		}
	}
	s := &state{
		Bridge: cmp.Or(l.opts.Bridge, defaultBridge), Shared: l.opts.Bridge != "",
		Binary: l.opts.Binary, K3s: l.opts.K3s, Env: l.opts.Env, Binds: l.opts.Binds,
	}
	if err := s.save(l.dir); err != nil {
		return err
	}
	if err := checkLoopDevices(l.opts.Binary); err != nil {
		fmt.Fprintf(kernel.out, "warning: %v: %v\n", ErrNoDataDisks, err)
	} else {
		s.HasDataDisks = true
	}
	if l.opts.Config != nil {
		// Kept for nodes that are added later; 0600 because it holds the token.
		if err := durable.WriteFile(l.configPath(), l.opts.Config, 0o600); err != nil {
			return fmt.Errorf("save configuration: %w", err)
		}
	}
	if l.opts.Image != "" {
		if err := l.makeDisk(ctx, s); err != nil {
			return err
		}
	}
	if err := l.startSwitch(ctx, s); err != nil {
		return err
	}
	return l.addNodes(ctx, s, Machines{Count: l.opts.Nodes, Config: l.opts.Config}, l.opts.NodeConfig, l.opts.Sequential)
}

// Machines describes the nodes that [Lab.AddMachines] starts.
type Machines struct {
	Count int
	// Config is their cloud-config. Default: the lab's.
	Config []byte
	// LAN, if set, puts them behind a [NATRestricted] router. All nodes with the same LAN share it.
	LAN string
}

// Add starts count more nodes with the lab's original configuration, and returns their names.
func (l *Lab) Add(ctx context.Context, count int) ([]string, error) {
	return l.AddMachines(ctx, Machines{Count: count})
}

// AddMachines starts more nodes, and returns their names.
func (l *Lab) AddMachines(ctx context.Context, m Machines) ([]string, error) {
	var names []string
	err := l.update(ctx, func(s *state) error {
		if m.Count < 1 || m.Count > MaxNodes-len(s.Nodes) {
			return fmt.Errorf("%w: cannot add %d nodes to the existing %d; a lab "+
				"supports 1 to %d nodes", ErrUsage, m.Count, len(s.Nodes), MaxNodes)
		}
		var err error
		if m.Config == nil {
			if m.Config, err = os.ReadFile(l.configPath()); err != nil && !errors.Is(err, os.ErrNotExist) {
				return fmt.Errorf("read configuration: %w", err)
			}
		}
		before := len(s.Nodes)
		err = l.addNodes(ctx, s, m, nil, false)
		for _, n := range s.Nodes[before:] {
			names = append(names, n.Name)
		}
		return err
	})
	return names, err
}

func (l *Lab) addNodes(ctx context.Context, s *state, m Machines, perNode map[string][]byte, sequential bool) error {
	var added []*node
	for range m.Count {
		n := &node{Number: len(s.Nodes) + 1, HardwareID: newHardwareID(), LAN: m.LAN}
		n.Name = nodeName(n.Number)
		n.NAT, n.Env = l.opts.NAT[n.Name], l.opts.NodeEnv[n.Name]
		if n.LAN != "" {
			n.NAT = NATRestricted
		}
		if s.HasDataDisks {
			if err := l.dataDisk(n.Name).create(ctx); err != nil {
				return fmt.Errorf("create the file systems of %s: %w", n.Name, err)
			}
		}
		if err := makeNodeDir(l.NodeDir(n.Name)); err != nil {
			return err
		}
		if err := l.loadSaved(ctx, n); err != nil {
			return err
		}
		config, ok := perNode[n.Name]
		if !ok {
			config = m.Config
		}
		if config != nil {
			if err := durable.WriteFile(l.oemPath(n.Name), config, 0o600); err != nil {
				return fmt.Errorf("configure %s: %w", n.Name, err)
			}
		}
		if err := l.provisionDisk(ctx, s, n); err != nil {
			return err
		}
		s.Nodes = append(s.Nodes, n)
		added = append(added, n)
	}
	if !sequential {
		return l.powerOn(ctx, s, added)
	}
	for _, n := range added {
		if err := l.powerOn(ctx, s, []*node{n}); err != nil {
			return err
		}
		if err := l.waitForAgent(ctx, n); err != nil {
			return err
		}
	}
	return nil
}

// powerOn boots the nodes that are off, then starts all stopped agents as close to simultaneously as possible.
func (l *Lab) powerOn(ctx context.Context, s *state, nodes []*node) error {
	pending := map[*node]*pendingProcess{}
	defer func() {
		for _, proc := range pending {
			proc.closePipes()
		}
	}()
	if err := evacuateRootCgroup(ctx, cgroupRoot); err != nil {
		return err
	}
	mounts, err := os.Open("/proc/thread-self/ns/mnt")
	if err != nil {
		return err
	}
	defer mounts.Close()
	for _, n := range nodes {
		if n.Init.isAlive() {
			continue
		}
		if s.HasDataDisks {
			if err := l.dataDisk(n.Name).prepareBoot(ctx); err != nil {
				return err
			}
		}
		// Remove the cgroups of the previous boot, because they no longer accept processes.
		if err := removeCgroups(ctx, l.dir, n.Name); err != nil {
			return err
		}
		if err := l.startRouter(ctx, s, s.uplink(n)); err != nil {
			return err
		}
		const namespaces = syscall.CLONE_NEWNET | syscall.CLONE_NEWNS | syscall.CLONE_NEWPID | syscall.CLONE_NEWUTS
		proc, err := spawn(s.Binary, roleNode, l.dir, n.Name, namespaces, mounts)
		if err != nil {
			return err
		}
		pending[n], n.Init = proc, proc.process
	}
	if err := s.save(l.dir); err != nil {
		return err
	}
	boots, bootCtx := errgroup.WithContext(ctx)
	boots.SetLimit(bootParallelism)
	for n, proc := range pending {
		boots.Go(func() error {
			if err := proc.waitForCgroups(bootCtx, n.Name); err != nil {
				return err
			}
			if err := s.connect(n); err != nil {
				return err
			}
			if n.Delay > 0 {
				if err := l.applyDelay(bootCtx, s, n); err != nil {
					return err
				}
			}
			return proc.start(bootCtx, n.Name, l.task(s, n))
		})
	}
	if err := boots.Wait(); err != nil {
		return err
	}
	agents, agentCtx := errgroup.WithContext(ctx)
	for _, n := range nodes {
		agents.Go(func() error {
			resp, err := l.callInit(agentCtx, n, request{Op: opStart})
			n.AgentStarted = resp.Started
			return err
		})
	}
	err = agents.Wait()
	return errors.Join(err, s.save(l.dir))
}

func (l *Lab) task(s *state, n *node) *nodeTask {
	return &nodeTask{
		Dir: l.NodeDir(n.Name), Log: l.logPath(n.Name), Addr: n.addr(s.Subnet), Subnet: s.Subnet, NoDHCP: s.NoDHCP,
		LANAddr: s.lanAddr(n), Hostname: l.hostname(n.Name),
		HardwareID: n.HardwareID, Binary: s.Binary, K3s: s.K3s, Binds: s.Binds, Env: slices.Concat(s.Env, n.environ()),
	}
}

// hostname returns the static hostname from the node's configuration, or localhost if there is none.
func (l *Lab) hostname(name string) string {
	const none = "localhost"
	raw, err := os.ReadFile(l.oemPath(name))
	if err != nil {
		return none
	}
	var config struct {
		Hostname string `yaml:"hostname"`
	}
	// Leave parse errors and hostname templates to the agent.
	if err := yaml.Unmarshal(raw, &config); err != nil || !hostnameRE.MatchString(config.Hostname) {
		return none
	}
	return config.Hostname
}

// Down kills all processes of the lab and removes its files. It also works if the lab is partially built or absent, or
// if its commands were killed.
func (l *Lab) Down(ctx context.Context) error {
	if !exists(l.dir, "lab.json") && !exists(l.dir, "lock") {
		// This is not a lab directory, or it was deleted manually. Its processes may still be running.
		err := l.stop(ctx, nil)
		_ = os.Remove(l.dir) // succeeds only if empty, as after a command that was killed early
		return err
	}
	unlock, err := lockDir(ctx, l.dir, true)
	if err != nil {
		return fmt.Errorf("lab down: %w", err)
	}
	defer unlock()
	if err := l.clear(ctx); err != nil {
		return fmt.Errorf("lab down: %w", err)
	}
	if err := os.Remove(filepath.Join(l.dir, "lock")); err != nil {
		return fmt.Errorf("lab down: %w", err)
	}
	// The directory stays if it contains unrelated files.
	_ = os.Remove(l.dir)
	return nil
}

// checkDirOwnership rejects a directory that is used for something else, because Down removes files by name.
func (l *Lab) checkDirOwnership() error {
	if exists(l.dir, "lab.json") {
		return nil
	}
	entries, err := os.ReadDir(l.dir)
	if err != nil {
		return err
	}
	for _, entry := range entries {
		partial, _ := filepath.Match(durable.TempPattern("lab.json"), entry.Name()) // the pattern is constant
		if entry.Name() != "lock" && !partial {
			return fmt.Errorf("%w: %s contains files that do not belong to a lab (%s); choose an empty directory",
				ErrUsage, l.dir, entry.Name())
		}
	}
	return nil
}

func exists(dir, name string) bool {
	_, err := os.Lstat(filepath.Join(dir, name))
	return err == nil
}

// clear removes the whole lab except its lock file.
func (l *Lab) clear(ctx context.Context) error {
	// Unreadable state must not prevent cleanup. Processes are also found by their arguments.
	s, _ := loadState(l.dir)
	if err := l.stop(ctx, s); err != nil {
		return err
	}
	if err := l.detachStaleLoops(ctx); err != nil {
		return err
	}
	// Include temporary files left by a killed command. The state is the first file that a lab writes.
	hasState := exists(l.dir, "lab.json")
	remove := []string{durable.TempPattern("lab.json")}
	if hasState {
		remove = append(remove, "nodes", "log", durable.TempPattern("config.yaml"), "config.yaml", diskFile,
			durable.TempPattern("timeline.json"), "timeline.json", "lab.json")
	}
	for _, pattern := range remove {
		found, _ := fs.Glob(os.DirFS(l.dir), pattern) // the patterns are constant
		for _, name := range found {
			if err := os.RemoveAll(filepath.Join(l.dir, name)); err != nil {
				return err
			}
		}
	}
	return nil
}

// stop kills the lab's processes and unmounts its file systems. s may be nil.
func (l *Lab) stop(ctx context.Context, s *state) error {
	if err := l.eachDataDisk(dataDisk.thaw); err != nil {
		return err
	}
	return errors.Join(l.killProcesses(ctx, s), l.eachDataDisk(dataDisk.unmount))
}

func (l *Lab) killProcesses(ctx context.Context, s *state) error {
	all, err := labProcesses(l.dir)
	if err != nil {
		return err
	}
	if s != nil {
		for _, n := range s.Nodes {
			all = append(all, n.Init, n.Router, n.DelayProcess)
		}
		all = append(all, s.Switch)
		if !s.Shared {
			guests, err := processesInNetNS(s.Switch)
			if err != nil {
				return err
			}
			all = append(all, guests...)
		}
		if s.Shared && s.Switch.isAlive() {
			if err := s.leaveBridge(); err != nil {
				return err
			}
		}
	}
	g, gctx := errgroup.WithContext(ctx)
	for _, p := range all {
		g.Go(func() error { return p.kill(gctx) })
	}
	if err := g.Wait(); err != nil {
		return err
	}
	return removeCgroups(ctx, l.dir, "*")
}

// update calls fn with the state of a running lab while holding its lock. It saves the state even if fn fails.
func (l *Lab) update(ctx context.Context, fn func(*state) error) error {
	if _, err := loadState(l.dir); err != nil {
		return err
	}
	unlock, err := lockDir(ctx, l.dir, false)
	if err != nil {
		return err
	}
	defer unlock()
	s, err := loadState(l.dir)
	if err != nil {
		return err
	}
	return errors.Join(fn(s), s.save(l.dir))
}

// updateNodes is update for the named nodes, or for all nodes if names is empty.
func (l *Lab) updateNodes(ctx context.Context, names []string, fn func(*state, []*node) error) error {
	return l.update(ctx, func(s *state) error {
		nodes, err := s.selectNodes(names)
		if err != nil {
			return err
		}
		return fn(s, nodes)
	})
}

// updateNode is update for one node.
func (l *Lab) updateNode(ctx context.Context, name string, fn func(*state, *node) error) error {
	return l.updateNodes(ctx, []string{name}, func(s *state, nodes []*node) error { return fn(s, nodes[0]) })
}

// Nodes returns the names of all nodes, including those that are powered off.
func (l *Lab) Nodes() ([]string, error) {
	s, err := loadState(l.dir)
	if err != nil {
		return nil, err
	}
	names := make([]string, len(s.Nodes))
	for i, n := range s.Nodes {
		names[i] = n.Name
	}
	return names, nil
}

// NodeAddr returns a node's underlay address: that of eth0, or that of its router on the switch.
func (l *Lab) NodeAddr(name string) (netip.Addr, error) {
	s, n, err := l.findNode(name)
	if err != nil {
		return netip.Addr{}, err
	}
	return s.uplink(n).addr(s.Subnet), nil
}

// SwitchAddr returns the address of the lab's switch, which every node can reach.
func (l *Lab) SwitchAddr() (netip.Addr, error) {
	s, err := loadState(l.dir)
	if err != nil {
		return netip.Addr{}, err
	}
	return subnetAddr(s.Subnet, switchHost), nil
}

// SwitchNetNS returns the path of the switch's network namespace, for setns(2) or nsenter --net.
func (l *Lab) SwitchNetNS() (string, error) {
	s, err := loadState(l.dir)
	if err != nil {
		return "", err
	}
	return netNSPath(s.Switch), nil
}

// ListenSwitch opens a TCP listener in the switch's network namespace, which nodes reach at [Lab.SwitchAddr]. An
// address without a host (":8080", ":0") means SwitchAddr. The listener outlives the lab unless it is closed.
func (l *Lab) ListenSwitch(ctx context.Context, address string) (net.Listener, error) {
	s, err := loadState(l.dir)
	if err != nil {
		return nil, err
	}
	host, port, err := net.SplitHostPort(address)
	if err != nil {
		return nil, fmt.Errorf("%w: listen in the switch: %w", ErrUsage, err)
	}
	if host == "" {
		host = subnetAddr(s.Subnet, switchHost).String()
	}
	var listener net.Listener
	err = InNetNS(netNSPath(s.Switch), func() error {
		listener, err = (&net.ListenConfig{}).Listen(ctx, "tcp", net.JoinHostPort(host, port))
		return err
	})
	if err != nil {
		return nil, fmt.Errorf("listen in the switch: %w", err)
	}
	return listener, nil
}

func (l *Lab) findNode(name string) (*state, *node, error) {
	s, err := loadState(l.dir)
	if err != nil {
		return nil, nil, err
	}
	n, err := s.node(name)
	return s, n, err
}

func (l *Lab) configPath() string { return filepath.Join(l.dir, "config.yaml") }

func (l *Lab) oemPath(name string) string {
	return filepath.Join(l.NodeDir(name), "oem", "90_custom.yaml")
}

func (l *Lab) logPath(name string) string { return filepath.Join(l.dir, "log", name+".log") }

func netNSPath(p processID) string { return fmt.Sprintf("/proc/%d/ns/net", p.PID) }

// newHardwareID returns a random UUID (RFC 9562, version 4), like the one in a mainboard's DMI table.
func newHardwareID() string {
	var id [16]byte
	_, _ = rand.Read(id[:]) // never fails (crypto/rand)
	id[6] = id[6]&0x0f | 0x40
	id[8] = id[8]&0x3f | 0x80
	return fmt.Sprintf("%x-%x-%x-%x-%x", id[0:4], id[4:6], id[6:8], id[8:10], id[10:16])
}

// Configure replaces the configuration of a node. It takes effect on the node's next boot.
func (l *Lab) Configure(ctx context.Context, name string, config []byte) error {
	return l.updateNode(ctx, name, func(*state, *node) error {
		if err := durable.WriteFile(l.oemPath(name), config, 0o600); err != nil {
			return fmt.Errorf("configure %s: %w", name, err)
		}
		return nil
	})
}
