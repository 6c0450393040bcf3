package bootstage

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"io/fs"
	"os"
	"path"
	"path/filepath"
	"slices"
	"strings"
	"syscall"
	"time"

	"github.com/stretchr/testify/require"
	"github.com/twpayne/go-vfs/v5"

	"github.com/muster-edge/muster/api/condition"
	"github.com/muster-edge/muster/config"
	"github.com/muster-edge/muster/config/stagespec"
	"github.com/muster-edge/muster/config/steps"
	"github.com/muster-edge/muster/config/trial"
)

const (
	header         = "#cloud-config\n"
	unitDir        = "/etc/systemd/system"
	recoveryConfig = "/plain-oem/muster-recovery.yaml"
)

var (
	// accountFiles are reset on every boot.
	accountFiles = map[string]string{
		"/etc/passwd": "root:x:0:0::/root:/bin/sh\n", "/etc/group": "root:x:0:\nadmin:x:900:\n",
		"/etc/shadow": "root:*:1::::::\n",
	}
	imageFiles = map[string]string{
		"/etc/ssh/sshd_config": "Include sshd_config.d/*", "/etc/ssh/sshd_config.d/50-image.conf": "", "/opt/image.env": "A=\"a\"\n",
		"/etc/rancher/k3s/config.yaml": "from the image", "/root/.profile": "", "/home/.keep": "",
		"/var/lib/rancher/.keep": "", "/usr/local/.keep": "",
	}
)

// node simulates a machine with a Muster OS image in a directory. It behaves like the configuration controller.
// Everything but /etc and /run persists, as if install.bind_mounts listed /opt.
type node struct {
	vfs.FS
	t       require.TestingT
	root    string
	machine Machine
	planner *trial.Planner

	opsLeft   int    // file operations until the power fails; negative: it never does
	fullDir   string // files cannot be written here
	commands  []string
	boots     int
	k3sStarts int
	k3sDigest string
}

type powerCut struct{}

func newNode(t require.TestingT, root, text string) *node {
	n := &node{FS: vfs.NewPathFS(vfs.OSFS, root), t: t, root: root, opsLeft: -1}
	for name, content := range imageFiles {
		n.write(name, content)
	}
	n.write("/oem/"+trial.MachineFile, header+"p2p: {network_token: abc}")
	n.write("/oem/90_custom.yaml", header+text)
	n.boot()
	return n
}

func (n *node) write(name, content string) {
	require.NoError(n.t, os.MkdirAll(n.root+path.Dir(name), 0o755))
	require.NoError(n.t, os.WriteFile(n.root+name, []byte(content), 0o640))
}

func (n *node) read(name string) string {
	text, err := os.ReadFile(n.root + name)
	require.NoError(n.t, err)
	return string(text)
}

func (n *node) link(name, target string) error {
	name = n.root + path.Join(unitDir, name)
	_ = os.Remove(name) // it may not exist
	return errors.Join(os.MkdirAll(path.Dir(name), 0o755), os.Symlink(target, name))
}

func (n *node) countOp() {
	if n.opsLeft--; n.opsLeft == -1 {
		panic(powerCut{})
	}
}

// RawPath precedes every operation on a listed file.
func (n *node) RawPath(name string) (string, error) {
	n.countOp()
	return n.FS.RawPath(name)
}

func (n *node) Create(name string) (*os.File, error) {
	f, err := n.FS.Create(name)
	if err == nil && path.Dir(name) == n.fullDir { // a full disk still lets a file be truncated
		return nil, errors.Join(syscall.ENOSPC, f.Close())
	}
	return f, err
}

// Chown ends every write of a step. It does nothing, so that the tests need no privileges.
func (n *node) Chown(string, int, int) error {
	n.countOp()
	return nil
}

// Run implements [steps.Shell], with a systemctl that changes symlinks.
func (n *node) Run(_ context.Context, line string) (string, error) {
	n.commands = append(n.commands, line)
	defer n.countOp()
	if line == "false" {
		return "", errors.New("exit status 1")
	}
	unit := line[strings.LastIndex(line, " ")+1:] + ".service"
	switch wants := "multi-user.target.wants/" + unit; {
	case strings.HasPrefix(line, "systemctl enable"):
		return "", n.link(wants, "/usr/lib/systemd/system/"+unit)
	case strings.HasPrefix(line, "systemctl disable"):
		return "", os.RemoveAll(n.root + path.Join(unitDir, wants))
	case strings.HasPrefix(line, "systemctl mask"):
		return "", n.link(unit, "/dev/null")
	}
	return "", nil
}

// Load and the next three methods implement [trial.Node].
func (n *node) Load(ctx context.Context, overlay map[string][]byte) (*config.Config, error) {
	c, _, err := config.Load(ctx, config.Sources{Dirs: n.machine.Sources.Dirs, Overlay: overlay})
	return c, err
}
func (n *node) Preflight(context.Context, *config.Config, bool) error { return nil }

func (n *node) boot() {
	n.boots++
	require.NoError(n.t, os.RemoveAll(n.root+"/run"))
	require.NoError(n.t, os.RemoveAll(n.root+"/etc"))
	for name, content := range imageFiles {
		n.write("/run/initramfs/image"+name, content)
		if strings.HasPrefix(name, "/etc/") {
			n.write(name, content)
		}
	}
	require.NoError(n.t, n.link("multi-user.target.wants/image.service", "/usr/lib/systemd/system/image.service"))
	for name, content := range accountFiles {
		n.write(name, content)
	}
	store := trial.New(n.root+"/oem/muster", n.root+"/run", func() (time.Duration, error) { return time.Second, nil })
	n.machine = Machine{
		Sources: config.Sources{Dirs: []string{n.root + "/oem"}}, Store: store, RunDir: n.root + "/run",
		Runner: steps.Runner{FS: n, Shell: n}, RecoveryConfig: n.root + recoveryConfig,
	}
	for _, stage := range stagespec.PreNetworkStages {
		n.runStage(stage)
	}
	n.k3sDigest = "not running"
	n.startAgent()
	n.runStage("reconcile")
}

func (n *node) runStage(name string) {
	restart, err := n.machine.Run(context.Background(), name)
	require.NoError(n.t, err)
	require.Equal(n.t, NoRestart, restart)
}

func (n *node) startAgent() {
	require.NoError(n.t, n.machine.Store.RecordStart(trial.StartedByAgent))
	if n.machine.Store.RestartPending() {
		n.boot()
		return
	}
	rolledBack, err := n.machine.Sync(context.Background())
	if rolledBack { // the agent exits, and starts with the previous configuration
		return
	}
	require.NoError(n.t, err)
	current, err := n.Load(context.Background(), nil)
	require.NoError(n.t, err)
	n.planner = &trial.Planner{Node: n, Store: n.machine.Store, Current: current}
	if digest := current.Stages().K3sStartupDigest(); digest != n.k3sDigest {
		n.k3sDigest, n.k3sStarts = digest, n.k3sStarts+1
	}
}

// apply applies a configuration. If it needs a restart and is not healthy, the node rolls back.
func (n *node) apply(text string, healthy bool) {
	store := n.machine.Store
	plan, err := n.planner.Plan(context.Background(), trial.Document{Text: []byte(header + cmp.Or(text, "runcmd: []"))}, true)
	require.NoError(n.t, err)
	require.NoError(n.t, store.Prepare())
	opts := trial.Options{Reboot: plan.Restart == config.RestartMachine, Reconciles: plan.Reconciles, Deadline: time.Hour}
	require.NoError(n.t, store.Begin(plan.File, plan.Text, plan.Local, trial.Version{}, opts))
	switch plan.Restart {
	case config.RestartNone:
		if rolledBack, err := n.machine.Sync(context.Background()); !rolledBack {
			require.NoError(n.t, errors.Join(err, store.Commit()))
			n.planner.SetApplied(plan.Config)
		}
		return
	case config.RestartMachine:
		n.boot()
	default:
		n.startAgent()
		n.runStage("reconcile")
	}
	n.assess(healthy)
}

// assess ends a trial, if there is one.
func (n *node) assess(healthy bool) {
	if healthy {
		require.NoError(n.t, n.machine.Store.Commit())
		return
	}
	from, err := n.machine.Store.Rollback(condition.ConfigLostAllPeers.New())
	require.NoError(n.t, err)
	if from != nil && from.RunsStages() {
		n.boot()
	} else if from != nil {
		n.startAgent()
	}
}

// losesPower calls do, and reports whether the power failed after ops file operations.
func (n *node) losesPower(ops int, do func()) (failed bool) {
	n.opsLeft = ops
	defer func() {
		n.opsLeft = -1
		if r := recover(); r != nil {
			if _, failed = r.(powerCut); !failed {
				panic(r)
			}
		}
	}()
	do()
	return false
}

// state describes everything that a configuration manages. It leaves out what is meant to stay, which is home
// directories with the UIDs that own them, and empty .wants directories, which have no effect.
func (n *node) state() map[string]string {
	all := map[string]string{}
	require.NoError(n.t, filepath.WalkDir(n.root, func(file string, e fs.DirEntry, err error) error {
		name := strings.TrimPrefix(file, n.root)
		if err != nil {
			return err
		}
		info, err := e.Info()
		switch inHome := strings.HasPrefix(name, "/home") || strings.HasPrefix(name, "/root"); {
		case slices.Contains([]string{"/oem", "/run/muster", "/run/initramfs", "/usr/local/.state", "/usr/local/.muster"}, name):
			return fs.SkipDir
		case path.Dir(name) == "/run/muster-keys":
			for line := range strings.Lines(n.read(name)) {
				all[name+" "+line] = ""
			}
		case path.Dir(name) == "/run":
		case accountFiles[name] != "":
			for line := range strings.Lines(n.read(name)) {
				fields := strings.Split(line, ":")
				all[name+" "+fields[0]] = fields[1] + " " + sortedList(fields[len(fields)-1]) // password, and members
			}
		case e.Type() == fs.ModeSymlink:
			all[name], err = os.Readlink(file)
		case !e.IsDir() && e.Name() != ".pwd.lock":
			all[name] = fmt.Sprint(info.Mode(), " ", n.read(name))
		case e.IsDir() && !inHome && path.Ext(name) != ".wants":
			all[name] = "directory"
		}
		return err
	}))
	return all
}

func sortedList(text string) string {
	return strings.Join(slices.Sorted(strings.SplitSeq(strings.TrimSpace(text), ",")), ",")
}
