package provision

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"io"
	"net/netip"
	"slices"
	"strings"
	"text/tabwriter"
	"time"

	"github.com/muster-edge/muster/api"
	"github.com/muster-edge/muster/cli/cmdutil"
	"github.com/muster-edge/muster/cli/remote"
	"github.com/muster-edge/muster/deploy/libvirt"
	"github.com/muster-edge/muster/internal/durable"
	"github.com/muster-edge/muster/internal/process"
	"github.com/muster-edge/muster/node"
)

const (
	libvirtPollInterval = 5 * time.Second
	// libvirtRequestTimeout ends the requests to a master that has lost power.
	libvirtRequestTimeout = time.Minute
	// kvmBootTimeout is how long a boot with KVM may take. With some nested virtualisation, it hangs.
	kvmBootTimeout = 3 * time.Minute
)

// The stages before a master reports the site's checks.
const (
	stageBoot = "wait for the machines to boot"
	stageForm = "wait for the site to form"
)

// libvirtWait follows running machines until their site is ready for use.
type libvirtWait struct {
	site          libvirt.Site
	machines      []libvirt.Machine
	files         *libvirtFiles
	hasKubernetes bool

	hasBooted, isPinned bool
	status              api.Status
	nodes               []api.Node
}

// untilHealthy returns once the site is healthy, all machines are pinned and the kubeconfig is written.
func (w *libvirtWait) untilHealthy(ctx context.Context, meter *cmdutil.Meter, timeout time.Duration) error {
	pool := w.files.client.ClientPool(libvirtSite)
	defer pool.Close()
	start := time.Now()
	var shown string
	for {
		stage, err := w.poll(ctx, pool)
		switch {
		case err == nil:
			return nil
		case ctx.Err() != nil:
			return ctx.Err()
		case !w.hasBooted && !w.site.Emulated && time.Since(start) > kvmBootTimeout:
			return cmdutil.TimeoutError(fmt.Errorf("%w. If this host is itself a VM, its KVM may be broken: run %s, "+
				"and try again with --emulate", err, libvirtDown))
		case time.Since(start) > timeout:
			return cmdutil.TimeoutError(fmt.Errorf("the site is not healthy after %s: %w. Run the same command to "+
				"keep waiting, or %s to clean up", timeout, err, libvirtDown))
		}
		if stage != shown { // each report adds a line to a log
			shown = stage
			meter.Report(stage, 0, 0)
		}
		if err := process.Sleep(ctx, libvirtPollInterval); err != nil {
			return err
		}
	}
}

// poll advances as far as it can. Unless all is done, it returns the stage that it has reached, and the obstacle.
func (w *libvirtWait) poll(ctx context.Context, pool *remote.ClientPool) (stage string, err error) {
	if !w.hasBooted {
		if w.hasBooted, err = w.site.HasBooted(ctx); !w.hasBooted {
			return stageBoot, cmp.Or(err, errors.New("no machine has obtained an address; see "+w.machines[0].ConsoleLog()))
		}
	}
	if !w.isPinned {
		if err := w.pin(ctx); err != nil {
			return stageForm, fmt.Errorf("%w; see %s", err, w.machines[0].ConsoleLog())
		}
		w.isPinned = true
	}
	ctx, cancel := context.WithTimeout(ctx, libvirtRequestTimeout)
	defer cancel()
	master := pool.Client("").Masters
	if w.status, err = api.Call(ctx, master, api.GetStatus, nil); err == nil {
		w.nodes, err = api.Call(ctx, master, api.GetNodes, nil)
	}
	if err != nil {
		w.isPinned = false // the roles may have changed
		return "wait for a master", err
	}
	if missing := w.missing(); missing != "" {
		return "wait for " + missing, fmt.Errorf("it waits for %s; see `muster --site %s why`", missing, libvirtSite)
	}
	return "set up access", w.saveAccess(ctx, pool)
}

// missing names the machines that are not ready, or else the checks that do not pass. It is empty if there are none.
func (w *libvirtWait) missing() string {
	var names []string
	for _, m := range w.machines {
		if !w.nodeOn(m).Ready {
			names = append(names, m.Name)
		}
	}
	if len(names) > 0 || w.status.Health.Verdict() == api.SiteHealthy {
		return strings.Join(names, ", ")
	}
	for _, check := range w.status.Health.Checks {
		if !check.State.IsOK() {
			names = append(names, string(check.Name))
		}
	}
	return "checks: " + strings.Join(names, ", ")
}

// nodeOn returns the member that runs on a machine, or zero.
func (w *libvirtWait) nodeOn(m libvirt.Machine) api.Node {
	members, _ := api.SplitPending(w.nodes)
	if i := slices.IndexFunc(members, func(n api.Node) bool { return slices.Contains(n.LANAddresses, m.Address) }); i >= 0 {
		return members[i]
	}
	return api.Node{}
}

func (w *libvirtWait) pin(ctx context.Context) error {
	var addresses []netip.AddrPort
	for _, m := range w.machines {
		addresses = append(addresses, netip.AddrPortFrom(m.Address, node.DefaultPort))
	}
	return w.files.client.PinAt(ctx, libvirtSite, addresses)
}

// saveAccess pins the final members and roles, and writes the kubeconfig.
func (w *libvirtWait) saveAccess(ctx context.Context, pool *remote.ClientPool) error {
	if err := w.pin(ctx); err != nil {
		return err
	}
	for _, m := range w.machines { // the master may not have noticed yet that one has just restarted
		if _, err := api.Call(ctx, pool.Client(w.nodeOn(m).ID), api.GetMe, nil); err != nil {
			return err
		}
	}
	if !w.hasKubernetes {
		return nil
	}
	text, err := cmdutil.SiteKubeconfig(ctx, libvirtSite)
	if err != nil {
		return err
	}
	return durable.WriteFile(w.files.path(libvirtKubeconfig), []byte(text), 0o600)
}

func (w *libvirtWait) printResult(out io.Writer) error {
	table := tabwriter.NewWriter(out, 0, 0, 2, ' ', 0)
	fmt.Fprintln(table, "MACHINE\tADDRESS\tNODE\tROLE")
	for _, m := range w.machines {
		n := w.nodeOn(m)
		fmt.Fprintf(table, "%s\t%s\t%s\t%s\n", m.Name, m.Address, n.Hostname, n.Role.Label())
	}
	fmt.Fprintf(table, "\nThe site is healthy. Its configuration is in %s.\n", w.files.path(libvirtConfigFile))
	fmt.Fprintf(table, "  muster --site %s status\n", libvirtSite)
	if w.hasKubernetes {
		fmt.Fprintf(table, "  kubectl --kubeconfig %s get nodes\n", w.files.path(libvirtKubeconfig))
	}
	return table.Flush()
}
