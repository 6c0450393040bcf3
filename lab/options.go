package lab

import (
	"cmp"
	"fmt"
	"io"
	"maps"
	"os"
	"path/filepath"
	"regexp"
	"strconv"
	"strings"
	"time"

	"github.com/muster-edge/muster/upgrade/image"
)

// MaxNodes is the maximum number of nodes in a lab. Each lab has a /24 of the underlay, whose upper addresses are
// reserved for the switch.
const MaxNodes = 250

// helmPath is the path of the helm binary in a node.
const helmPath = "/usr/local/bin/helm"

// Options configures a lab. Options{Nodes: 3, Config: c} is enough.
type Options struct {
	// Dir holds all state of the lab; it is created, replaced by Up and removed by Down. Default: see [DefaultDir].
	Dir string
	// Nodes is how many nodes to start, n1 to nN. [Lab.Add] adds more.
	Nodes int
	// Config is the cloud-config of every node, written to /oem/90_custom.yaml. If nil, /oem is empty.
	Config []byte
	// NodeConfig overrides Config for the named nodes.
	NodeConfig map[string][]byte
	// NAT puts each named node behind its own router.
	NAT map[string]NAT
	// Bridge, if set, names the bridge. Running labs with the same name share it, like two sites on one LAN.
	Bridge string
	// Binary is the muster binary, PID 1 and agent of every node. Default: the running executable.
	Binary string
	// K3s is the k3s binary to install in the nodes' /usr/local/bin, along with kubectl. If empty, nodes have no K3s. A
	// lab is air-gapped, so K3s imports the k3s-airgap-images* archives from the binary's directory.
	K3s string
	// Helm is the helm binary to install in the nodes' /usr/local/bin. Only bundles with charts need it.
	Helm string
	// Image is the initial content of each node's slots, as a reference for `muster os upgrade`. Such a node
	// selects a slot on each boot. It uses only the image's metadata, and its muster and k3s binaries unless they are
	// stubs ([WriteImage]). If empty, nodes have no OS image.
	Image string
	// Saved is a directory written by [Lab.Save]. The nodes that it contains start with their saved data and hardware
	// IDs, as if they had been moved to this lab's LAN.
	Saved string
	// Env is added to the agent's environment, as KEY=VALUE.
	Env []string
	// NodeEnv is added to Env for the named nodes.
	NodeEnv map[string][]string
	// Binds maps paths in every node to host files or directories, which are bind-mounted read-only.
	Binds map[string]string
	// Sequential starts each node only after the previous agent responds. Otherwise all agents start at the same time.
	Sequential bool
	// Until is the milestone that Up waits for, for at most Timeout (default 5 minutes).
	Until   Milestone
	Timeout time.Duration
	// Progress receives warnings, and one line for each change to the host or a node. It may be nil.
	Progress io.Writer
}

// DefaultDir returns the default lab directory: $MUSTER_LAB_DIR, or .cache/lab in the working directory.
func DefaultDir() string { return cmp.Or(os.Getenv("MUSTER_LAB_DIR"), filepath.Join(".cache", "lab")) }

var bridgeNameRE = regexp.MustCompile(`^[a-z][a-z0-9-]{0,14}$`)

// applyDefaults fills in defaults and validates the options, before anything is written.
func (o *Options) applyDefaults() error {
	o.Dir = cmp.Or(o.Dir, DefaultDir())
	dir, err := filepath.Abs(o.Dir)
	if err != nil {
		return fmt.Errorf("lab directory %q: %w", o.Dir, err)
	}
	o.Dir = dir
	if o.Nodes < 0 || o.Nodes > MaxNodes {
		return fmt.Errorf("%w: %d nodes requested; a lab supports at most %d", ErrUsage, o.Nodes, MaxNodes)
	}
	if o.Bridge != "" && !bridgeNameRE.MatchString(o.Bridge) {
		return fmt.Errorf("%w: bridge name %q must be a lower-case letter followed by up to 14 letters, digits or '-'",
			ErrUsage, o.Bridge)
	}
	// checkNode rejects a setting for a node that does not exist.
	checkNode := func(what, name string) error {
		if n, ok := nodeNumber(name); !ok || n > o.Nodes {
			return fmt.Errorf("%w: %s unknown node %q; the nodes are n1 to n%d", ErrUsage, what, name, o.Nodes)
		}
		return nil
	}
	for name := range o.NodeConfig {
		if err := checkNode("configuration for", name); err != nil {
			return err
		}
	}
	for name := range o.NodeEnv {
		if err := checkNode("environment for", name); err != nil {
			return err
		}
	}
	for name, kind := range o.NAT {
		if err := checkNode("NAT for", name); err != nil {
			return err
		}
		if !kind.isValid() {
			return fmt.Errorf("%w: NAT of %s: %q must be full, restricted or symmetric", ErrUsage, name, kind)
		}
	}
	if o.Binary == "" {
		if o.Binary, err = os.Executable(); err != nil {
			return fmt.Errorf("find the running binary: %w", err)
		}
	}
	if o.Binary, err = resolveExecutable(o.Binary); err != nil {
		return fmt.Errorf("muster binary: %w", err)
	}
	if o.K3s != "" {
		if o.K3s, err = resolveExecutable(o.K3s); err != nil {
			return fmt.Errorf("k3s binary: %w", err)
		}
	}
	if o.Helm != "" {
		if o.Helm, err = resolveExecutable(o.Helm); err != nil {
			return fmt.Errorf("helm binary: %w", err)
		}
		binds := map[string]string{helmPath: o.Helm}
		maps.Copy(binds, o.Binds)
		o.Binds = binds
	}
	if o.Image != "" {
		if _, err := image.Parse(o.Image); err != nil {
			return fmt.Errorf("%w: %w", ErrUsage, err)
		}
	}
	for inside, outside := range o.Binds {
		if !filepath.IsAbs(inside) || !filepath.IsAbs(outside) {
			return fmt.Errorf("%w: bind %q to %q: both paths must be absolute", ErrUsage, outside, inside)
		}
	}
	if o.Until != "" && !o.Until.isValid() {
		return fmt.Errorf("%w: until %q must be %s, %s or %s", ErrUsage, o.Until, MilestoneSeen, MilestoneRoles, MilestoneReady)
	}
	o.Timeout = cmp.Or(o.Timeout, 5*time.Minute)
	if o.Timeout < 0 {
		return fmt.Errorf("%w: timeout %s must be positive", ErrUsage, o.Timeout)
	}
	return nil
}

// resolveExecutable returns path as an absolute path without symlinks, so that it can be bind-mounted into a node.
func resolveExecutable(path string) (string, error) {
	abs, err := filepath.Abs(path)
	if err != nil {
		return "", err
	}
	if abs, err = filepath.EvalSymlinks(abs); err != nil {
		return "", fmt.Errorf("%w: %w", ErrUsage, err)
	}
	info, err := os.Stat(abs)
	if err != nil {
		return "", fmt.Errorf("%w: %w", ErrUsage, err)
	}
	if !info.Mode().IsRegular() || info.Mode()&0o111 == 0 {
		return "", fmt.Errorf("%w: %s is not an executable file", ErrUsage, path)
	}
	return abs, nil
}

func nodeName(number int) string { return "n" + strconv.Itoa(number) }

// nodeNumber is the inverse of nodeName; ok is false for anything that nodeName does not produce.
func nodeNumber(name string) (number int, ok bool) {
	number, err := strconv.Atoi(strings.TrimPrefix(name, "n"))
	inRange := number >= 1 && number <= MaxNodes
	return number, err == nil && inRange && nodeName(number) == name
}

// hostnameRE matches an RFC 1123 hostname. It never matches a hostname template.
var hostnameRE = regexp.MustCompile(`^[A-Za-z0-9]([A-Za-z0-9.-]{0,61}[A-Za-z0-9])?$`)
