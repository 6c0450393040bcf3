package soak

import (
	"bytes"
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"io"
	"net"
	"net/http"
	"os"
	"os/exec"
	"path/filepath"
	"regexp"
	"slices"
	"strconv"
	"strings"
	"syscall"

	"github.com/muster-edge/muster/deploy/lab"
)

// The lab's switch is the shop's LAN and its router. A second network behind that router stands for the Internet. The
// laptop has no route to the LAN, so it reaches the site only through the relay.
const (
	serverAddr   = "10.255.0.1" // the relay, the witness and the registry
	laptopAddr   = "10.255.0.2"
	registryAddr = serverAddr + ":5000"
	siteName     = "shop"
)

// path returns the path of a file in the run's temporary directory.
func (s *soak) path(file string) string { return filepath.Join(s.dir, file) }

// openShop sets up a site in the way of docs/tutorials/fleet.md.
func (s *soak) openShop(ctx context.Context) error {
	ctx, cancel := context.WithTimeout(ctx, setupTimeout)
	defer cancel()
	for _, next := range []step{
		s.startLab, s.connectLaptop, s.startRegistry, s.buildImage, s.describeFleet, s.installSite, s.installApplication,
	} {
		if err := next(ctx); err != nil {
			return fmt.Errorf("set up the shop: %w", err)
		}
	}
	return nil
}

func (s *soak) startLab(ctx context.Context) (err error) {
	if err := lab.WriteImage(s.path("os"), "v1", nil); err != nil {
		return err
	}
	opts := lab.Options{Dir: s.path("lab"), Binary: s.muster, K3s: s.k3s, Helm: s.helm, Image: "dir:" + s.path("os")}
	if s.addons != "" {
		opts.Env = []string{"K3SLAB_ADDONS=" + s.addons}
		opts.Binds = map[string]string{s.addons: s.addons}
	}
	if s.Lab, err = lab.New(opts); err != nil {
		return err
	}
	s.teardown.push(s.Down)
	if err := s.Up(ctx); err != nil {
		return err
	}
	if err := s.CheckDataDisks(); err != nil {
		return err
	}
	s.logf("the lab is in %s", s.Dir())
	router, err := s.SwitchAddr()
	if err != nil {
		return err
	}
	s.virtualIP = router.Prev()
	lan, err := s.SwitchNetNS()
	s.lan = transportIn(lan)
	return err
}

// transportIn returns a transport that makes a new connection in a network namespace for each request.
func transportIn(namespace string) *http.Transport {
	dial := func(ctx context.Context, network, address string) (conn net.Conn, err error) {
		err = lab.InNetNS(namespace, func() error {
			conn, err = (&net.Dialer{Timeout: saleTimeout}).DialContext(ctx, network, address)
			return err
		})
		return conn, err
	}
	return &http.Transport{DialContext: dial, DisableKeepAlives: true}
}

// startDaemon starts a command that runs until the end of the soak.
func (s *soak) startDaemon(cmd *exec.Cmd) error {
	if err := cmd.Start(); err != nil {
		return err
	}
	s.teardown.push(func(context.Context) error {
		_ = cmd.Process.Kill() // it may have exited
		_ = cmd.Wait()         // reports the signal
		return nil
	})
	return nil
}

func (s *soak) connectLaptop(ctx context.Context) error {
	holder := exec.Command("sleep", "infinity")
	holder.SysProcAttr = &syscall.SysProcAttr{Cloneflags: syscall.CLONE_NEWNET}
	if err := s.startDaemon(holder); err != nil {
		return err
	}
	s.laptopNetNS = fmt.Sprintf("/proc/%d/ns/net", holder.Process.Pid)
	_, err := s.Exec(ctx, lab.Switch, "sh", "-ec", `
		ip link add internet up type veth peer name eth0 netns $1
		ip address add $2/24 dev internet
		nsenter --target $1 --net sh -ec "ip link set lo up; ip link set eth0 up; ip address add $3/24 dev eth0"`,
		"sh", strconv.Itoa(holder.Process.Pid), serverAddr, laptopAddr)
	return err
}

// laptop runs muster as the admin, and returns its standard output even if it fails.
func (s *soak) laptop(ctx context.Context, args ...string) (out []byte, err error) {
	var stderr bytes.Buffer
	cmd := exec.CommandContext(ctx, s.muster, args...)
	cmd.Env = []string{"PATH=" + os.Getenv("PATH"), "HOME=" + s.dir, "MUSTER_SITES=" + s.path("fleet"), "HELM_BIN=" + s.helm}
	cmd.Dir = s.dir
	cmd.Stderr = &stderr
	err = lab.InNetNS(s.laptopNetNS, func() error {
		out, err = cmd.Output()
		return err
	})
	if err != nil {
		return out, fmt.Errorf("muster %s: %w: %s", strings.Join(args, " "), err, bytes.TrimSpace(stderr.Bytes()))
	}
	return out, nil
}

// administer repeats a command on the site until it succeeds, as an admin would just after a master was lost.
func (s *soak) administer(ctx context.Context, args ...string) error {
	return poll(ctx, changeTimeout, func(ctx context.Context) error {
		_, err := s.laptop(ctx, append([]string{"--site", siteName}, args...)...)
		return err
	})
}

// relaySettings are the values of p2p.relays and p2p.witness.
type relaySettings struct{ Relay, Witness string }

func (s *soak) startRelay(ctx context.Context) (settings relaySettings, err error) {
	namespace, err := s.SwitchNetNS()
	if err != nil {
		return settings, err
	}
	if _, err := s.laptop(ctx, "relay", "add", "r1", serverAddr); err != nil {
		return settings, err
	}
	installation, err := s.laptop(ctx, "relay", "export", "r1")
	if err != nil {
		return settings, err
	}
	cmd := exec.Command(s.muster, "relay", "--installation=-", "--state-dir", s.path("relay"), "-o", "json")
	cmd.Stdin = bytes.NewReader(installation)
	out, err := cmd.StdoutPipe()
	if err != nil {
		return settings, err
	}
	if err := lab.InNetNS(namespace, func() error { return s.startDaemon(cmd) }); err != nil {
		return settings, err
	}
	err = json.NewDecoder(out).Decode(&settings)
	return settings, err
}

// baseConfig is the fleet's base.yaml. The kubelet's default would keep pods off a node for five minutes after each
// full disk.
const baseConfig = `#cloud-config
k3s.enabled: true
k3s.args: [--disable=traefik, --disable-helm-controller, --kubelet-arg=eviction-pressure-transition-period=30s]
upgrade.allow-insecure-registries: true
upgrade.soak: 10s
kubevip.eip: %s
p2p.minimum_nodes: %d
p2p.masters: %d
p2p.relays: [%s]
p2p.users: [{name: admin, role: admin, key: %s}]
`

func (s *soak) describeFleet(ctx context.Context) error {
	relay, err := s.startRelay(ctx)
	if err != nil {
		return fmt.Errorf("start the relay: %w", err)
	}
	if err := os.MkdirAll(s.path("fleet/sites"), 0o700); err != nil {
		return err
	}
	login, err := s.laptop(ctx, "login")
	if err != nil {
		return err
	}
	key := regexp.MustCompile(`12D3Koo\w+`).Find(login)
	config := fmt.Sprintf(baseConfig, s.virtualIP, s.size, s.masters(), relay.Relay, key)
	if s.masters() == 2 {
		config += "p2p.replace_after: 90s\n" // for leaveLoneSurvivor
		config += "p2p.witness: " + relay.Witness + "\n"
	}
	if err := errors.Join(s.write("fleet/base.yaml", config), s.write("fleet/sites.csv", "name\n"+siteName+"\n")); err != nil {
		return err
	}
	_, err = s.laptop(ctx, "fleet", "add")
	return err
}

func (s *soak) write(file, content string) error {
	return os.WriteFile(s.path(file), []byte(content), 0o600)
}

func (s *soak) installSite(ctx context.Context) error {
	config, err := s.laptop(ctx, "fleet", "cloud-config", siteName)
	if err != nil {
		return err
	}
	for range s.size {
		if err := s.installMachine(ctx, config); err != nil {
			return err
		}
	}
	if err := s.WaitUntil(ctx, lab.MilestoneReady, setupTimeout, io.Discard); err != nil {
		return err
	}
	s.logf("the site has formed")
	return poll(ctx, changeTimeout, func(ctx context.Context) error {
		_, err := s.laptop(ctx, "fleet", "accept", siteName, "--yes")
		return err
	})
}

// machines returns the lab's names of the site's machines.
func (s *soak) machines() []string { return slices.Clone(s.installed) }

func (s *soak) installMachine(ctx context.Context, config []byte) error {
	names, err := s.AddMachines(ctx, lab.Machines{Count: 1, Config: config})
	s.installed = append(s.installed, names...)
	return err
}
