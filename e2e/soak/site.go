package soak

import (
	"bytes"
	"context"
	"errors"
	"fmt"
	"io"
	"net"
	"net/http"
	"os"
	"os/exec"
	"path/filepath"
	"slices"
	"strconv"
	"strings"
	"syscall"
	"time"

	"github.com/muster-edge/muster/lab"
)

// The lab's switch is the shop's LAN and its router. A second network behind that router stands for the Internet. The
// laptop has no route to the LAN, so it reaches the site only through the relay.
const (
	serverAddr   = "10.255.0.1" // the relay, the witness, the registry and the backup store
	laptopAddr   = "10.255.0.2"
	registryAddr = serverAddr + ":5000"
	storeAddr    = serverAddr + ":9000"
	witnessAddr  = serverAddr + ":4849" // a second witness, for a site of two machines
	siteName     = "shop"
	siteFile     = "fleet/sites/" + siteName + ".yaml"
)

// path returns the path of a file in the run's temporary directory.
func (s *soak) path(file string) string { return filepath.Join(s.dir, file) }

// openShop sets up a site in the way of docs/tutorials/fleet.md.
func (s *soak) openShop(ctx context.Context) error {
	ctx, cancel := context.WithTimeout(ctx, setupTimeout)
	defer cancel()
	steps := []step{
		s.prepareExample, s.startLab, s.connectLaptop, s.startRegistry, s.startBackupStore, s.loadCertificate,
		s.initFleet, s.startRelay, s.addSite, s.installSite, s.installApplication, s.checkPodSecurity,
	}
	if s.usesKubectl {
		steps = []step{
			s.buildTill, s.startLab, s.connectLaptop, s.startRegistry,
			s.initFleet, s.startRelay, s.addPlainSite, s.installSite, s.deployTill, s.checkPodSecurity,
		}
	}
	for _, next := range steps {
		if err := next(ctx); err != nil {
			return fmt.Errorf("set up the shop: %w", err)
		}
	}
	return nil
}

func (s *soak) startLab(ctx context.Context) (err error) {
	opts := lab.Options{Dir: s.path("lab"), Binary: s.muster, K3s: s.k3s, Helm: s.helm, Image: "ocifile:" + s.path(osFile)}
	opts.Binds = map[string]string{}
	if s.addons != "" {
		opts.Env = []string{"K3SLAB_ADDONS=" + s.addons}
		opts.Binds[s.addons] = s.addons
	}
	if s.usesKubectl {
		opts.Binds["/var/lib/rancher/k3s/agent/images/"+tillFile] = s.path(tillFile)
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
	return &http.Transport{DialContext: dial, DisableKeepAlives: true, TLSHandshakeTimeout: saleTimeout}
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

// startServer starts a daemon that can listen on serverAddr.
func (s *soak) startServer(cmd *exec.Cmd) error {
	namespace, err := s.SwitchNetNS()
	if err != nil {
		return err
	}
	return lab.InNetNS(namespace, func() error { return s.startDaemon(cmd) })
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
func (s *soak) laptop(ctx context.Context, args ...string) ([]byte, error) {
	return s.runOnLaptop(ctx, s.muster, args...)
}

func (s *soak) runOnLaptop(ctx context.Context, program string, args ...string) (out []byte, err error) {
	var stderr bytes.Buffer
	cmd := exec.CommandContext(ctx, program, args...)
	cmd.Env = []string{"PATH=" + os.Getenv("PATH"), "HOME=" + s.dir, "HELM_BIN=" + s.helm}
	cmd.Dir = s.dir
	cmd.Stderr = &stderr
	err = lab.InNetNS(s.laptopNetNS, func() error {
		out, err = cmd.Output()
		return err
	})
	if err != nil {
		return out, fmt.Errorf("%s: %w: %s", cmd, err, bytes.TrimSpace(stderr.Bytes()))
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

// initFleet gives the fleet a window that stays closed, because faults come in trading hours.
func (s *soak) initFleet(ctx context.Context) error {
	if err := s.write(".gitconfig", "[user]\nname = Admin\nemail = admin@example.com\n"); err != nil {
		return err
	}
	opens := time.Now().UTC().Add(20 * time.Hour)
	window := opens.Format("15:04-") + opens.Add(3*time.Hour).Format("15:04 UTC")
	_, err := s.laptop(ctx, "fleet", "init", "fleet", "--relay", serverAddr, "--window", window, "--encryption", "off",
		"--offline-keys", "safe")
	return err
}

func (s *soak) startRelay(ctx context.Context) error { return s.serveRelay(ctx, "r1") }

// serveRelay runs a relay of the fleet directory, which is also a witness.
func (s *soak) serveRelay(ctx context.Context, name string, flags ...string) error {
	installation, err := s.laptop(ctx, "relay", "export", name)
	if err != nil {
		return err
	}
	cmd := exec.Command(s.muster, append([]string{"relay", "--installation=-", "--state-dir", s.path("relay-" + name)}, flags...)...)
	cmd.Stdin = bytes.NewReader(installation)
	if err := s.startServer(cmd); err != nil {
		return err
	}
	return poll(ctx, commandTimeout, func(ctx context.Context) error {
		_, err := s.laptop(ctx, "relay", "sync")
		return err
	})
}

// siteConfig differs from the tutorial's only in shorter timers. The kubelet's default would keep pods off a node for
// five minutes after each full disk.
const siteConfig = `upgrade.allow-insecure-registries: true
upgrade.soak: 10s
k3s.args: [--kubelet-arg=eviction-pressure-transition-period=30s]
kubevip.eip: %s
`

const siteValues = `applications.values:
  db: {instances: %d}
  cloudnative-pg: {replicaCount: %d}
  till:
    host: ` + tillHost + `
    backup: {newUntil: "2999-01-01", schedule: "*/5 * * * *"}
`

// addSite publishes the first release, and describes the site.
func (s *soak) addSite(ctx context.Context) (err error) {
	if s.goodPair, err = s.nextPair(ctx, pairChange{command: "till", hasNewOS: true}); err != nil {
		return err
	}
	if err := s.describeSite(ctx, fmt.Sprintf(siteValues, s.masters(), min(s.size, 2))); err != nil {
		return err
	}
	return s.writeSecrets(ctx, s.goodPair)
}

// describeSite adds the site to the fleet, with more settings than those of siteConfig.
func (s *soak) describeSite(ctx context.Context, more string) error {
	if _, err := s.laptop(ctx, "fleet", "add", siteName, "ring=0", fmt.Sprint("boxes=", s.size)); err != nil {
		return err
	}
	config := fmt.Sprintf(siteConfig, s.virtualIP) + more
	if s.masters() == 2 {
		config += "p2p.replace_after: 60s\n" // for leaveLoneSurvivor
	}
	return s.write(siteFile, config)
}

// checkPodSecurity fails unless the site refuses a privileged pod.
func (s *soak) checkPodSecurity(ctx context.Context) error {
	_, err := s.kubectl(ctx, "run", "privileged", "--privileged", "--image=none", "--namespace", shopNamespace, "--dry-run=server")
	if err != nil && strings.Contains(err.Error(), "violates PodSecurity") {
		return nil
	}
	return errors.Join(errors.New("the site does not enforce Pod Security"), err)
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
