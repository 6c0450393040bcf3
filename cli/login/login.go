// Package login implements `muster login`, which gives a user's computer access to a site that is not part of a fleet.
// `muster deploy libvirt` uses it too.
//
// [Login.Pin] finds the machines and has the user confirm them. [Login.Connect] then waits for Kubernetes. In that
// order, `muster why` already works if Kubernetes never starts.
package login

import (
	"context"
	"errors"
	"fmt"
	"slices"
	"time"

	"github.com/spf13/cobra"

	"github.com/muster-edge/muster/api"
	"github.com/muster-edge/muster/api/condition"
	"github.com/muster-edge/muster/cli/cmdutil"
	"github.com/muster-edge/muster/client"
	"github.com/muster-edge/muster/internal/process"
	"github.com/muster-edge/muster/internal/progress"
	"github.com/muster-edge/muster/roles"
)

const (
	minPollInterval = 2 * time.Second
	maxPollInterval = 15 * time.Second
	// attemptTimeout ends the requests to a machine that has lost power.
	attemptTimeout = time.Minute
	// settleAttempts is how often the search is repeated while machines contradict a master, or have yet to join it.
	// Both are normal for a moment while a site forms.
	settleAttempts = 3
)

// Login is one login to a site.
type Login struct {
	Command *cobra.Command
	Config  client.Config
	// Site has the name, the key of the token that the machines must have, and the pins of any earlier login.
	Site api.Site
	// Addresses replace mDNS. Each is HOST:PORT.
	Addresses []string
	// IsUnlisted is set if the site's cloud-config does not list this computer's key.
	IsUnlisted bool
	// Replace accepts a site that no pinned master confirms.
	Replace bool
	// Confirm is nil if the caller has created the machines itself.
	Confirm *cmdutil.Confirmation
	// Machines, if set, is how many must be ready. The site must then also be healthy, and their images must have
	// passed their health checks.
	Machines int
	// Timeout limits each wait.
	Timeout time.Duration

	started time.Time
	pool    *client.ClientPool // nil while there is no connection
	masters []string           // IDs, as last reported through pool
}

// Pin waits for the site to form, shows its machines, and pins them once the user agrees. Otherwise it saves nothing and
// returns false, with an error unless this is a dry run.
func (l *Login) Pin(ctx context.Context) (bool, error) {
	l.started = time.Now()
	var contact client.Contact
	unsettled := 0
	err := l.poll(ctx, func(ctx context.Context) (err error) {
		if contact, err = l.Config.Discover(ctx, l.Site, l.Addresses); err != nil {
			return err
		}
		master, err := l.master(contact)
		joined := countJoined(contact, master)
		if errors.Is(err, api.ErrNoAgent) || (err == nil && joined < l.Machines) {
			return l.notFormedError(contact)
		}
		if unsettled++; unsettled <= settleAttempts && (err != nil || joined < len(contact.Claims)) {
			return l.notFormedError(contact)
		}
		return nil
	})
	if err != nil {
		return false, err
	}
	master, err := l.master(contact)
	if err != nil {
		var claimants []api.Node
		for _, claim := range contact.Claims {
			claimants = append(claimants, claim.Node)
		}
		return false, errors.Join(err, l.printMachines(claimants))
	}
	if err := l.printMachines(master.Members()); err != nil {
		return false, err
	}
	if l.Confirm != nil {
		fmt.Fprintln(l.Command.ErrOrStderr(), "These machines have joined the site, and have its secrets. "+
			"Check that all of them are yours.\nA serial number can be forged. The ID on a machine's screen cannot.")
		if proceed, err := l.Confirm.Ask(l.Command); !proceed {
			return false, err
		}
	}
	err = l.Config.Pin(ctx, contact)
	return err == nil, err
}

// master is like [client.Contact.Master], but also refuses one that would replace the pinned site.
func (l *Login) master(contact client.Contact) (client.Claim, error) {
	master, err := contact.Master()
	isExpected := l.Site.ID == "" || l.Replace || contact.IsPinned(master)
	if err != nil || isExpected {
		return master, err
	}
	return master, cmdutil.RefusedError(fmt.Errorf("%w: no master from your last login confirms these machines. If you "+
		"have reinstalled or recovered the site, or those masters are lost, run `muster login` with its file and "+
		"--replace. Otherwise somebody else has its token", client.ErrConflict))
}

// countJoined counts the responding machines to which master has given a role.
func countJoined(contact client.Contact, master client.Claim) (count int) {
	for _, n := range master.Members() {
		if n.Role != "" && slices.ContainsFunc(contact.Claims, func(c client.Claim) bool { return c.Node.ID == n.ID }) {
			count++
		}
	}
	return count
}

func (l *Login) notFormedError(contact client.Contact) error {
	switch {
	case len(contact.Claims) > 0:
		return fmt.Errorf("waiting for the site to form (machines found: %d)", len(contact.Claims))
	case contact.HasUnproved && l.IsUnlisted:
		key, err := l.Config.Key()
		if err != nil {
			return err
		}
		return fmt.Errorf("the site does not know this computer's key. Waiting for an admin to run "+
			"`muster user add %s --name %s --role admin`", key.ID(), cmdutil.LocalUserName())
	case contact.HasUnproved:
		return errors.New("a machine responds, but it is still starting, has another token, or does not know this " +
			"computer's key (see `muster login`)")
	case len(l.Addresses) == 0:
		return errors.New("searching this network for the machines (on another, use --address)")
	}
	return errors.New("waiting for a machine to respond")
}

func (l *Login) printMachines(nodes []api.Node) error {
	header := []string{"NODE", "LAN-IP", "SERIAL", "NEW", "ID"}
	return api.WriteTable(l.Command.OutOrStdout(), header, nodes, func(n api.Node) []string {
		address := ""
		if len(n.LANAddresses) > 0 {
			address = n.LANAddresses[0].String()
		}
		isPinned := slices.ContainsFunc(l.Site.Members, func(m api.SiteMember) bool { return m.ID == n.ID })
		return []string{n.Hostname, address, n.Serial, api.YesNo(!isPinned), n.ID}
	})
}

// Connect adds the site to the user's kubeconfig as soon as Kubernetes responds, and then waits for the other nodes
// that are online.
func (l *Login) Connect(ctx context.Context) error {
	defer l.disconnect()
	var kubeconfig string
	err := l.poll(ctx, func(ctx context.Context) error {
		policy, nodes, err := ask(ctx, l, api.GetPolicy)
		if err != nil || !policy.Kubernetes {
			return err
		}
		if !slices.ContainsFunc(nodes, func(n api.Node) bool { return n.Ready || lacksCNI(n) }) {
			return errKubernetesStarting
		}
		if kubeconfig, err = workingKubeconfig(ctx, l.Site.Name); err != nil {
			return fmt.Errorf("%w: %w", errKubernetesStarting, err)
		}
		return nil
	})
	if err == nil && kubeconfig != "" {
		if err := addContext(l.Command.OutOrStdout(), l.Site.Name, kubeconfig); err != nil {
			return err
		}
	}
	if err == nil {
		err = l.poll(ctx, l.checkReady)
	}
	if err != nil {
		return fmt.Errorf("%w. You are logged in, and `muster --site %s why` shows the cause", err, l.Site.Name)
	}
	return nil
}

// ask returns a master's response to e, and the site's members. It keeps its connection, because handshakes compete
// with K3s on a slow machine. If the masters have changed, it asks again on a new one, which records them.
func ask[T any](ctx context.Context, l *Login, e api.Endpoint[api.Empty, T]) (T, []api.Node, error) {
	isNew := l.pool == nil
	if isNew {
		l.pool = l.Config.ClientPool(l.Site.Name)
	}
	master := l.pool.Client("").Masters
	var nodes []api.Node
	response, err := api.Call(ctx, master, e, nil)
	if err == nil {
		nodes, err = api.Call(ctx, master, api.GetNodes, nil)
	}
	if err != nil {
		l.disconnect() // the machine may have rebooted
		return response, nil, err
	}
	members, _ := api.SplitPending(nodes)
	masters := masterIDs(members)
	if !isNew && !slices.Equal(masters, l.masters) {
		l.disconnect()
		return ask(ctx, l, e)
	}
	l.masters = masters
	return response, members, nil
}

func (l *Login) disconnect() {
	if l.pool != nil {
		l.pool.Close()
		l.pool = nil
	}
}

func masterIDs(nodes []api.Node) (ids []string) {
	for _, n := range nodes {
		if n.Role.IsMaster() {
			ids = append(ids, n.ID)
		}
	}
	slices.Sort(ids)
	return ids
}

func (l *Login) checkReady(ctx context.Context) error {
	summary, nodes, err := ask(ctx, l, api.GetSummary)
	if err != nil {
		return err
	}
	return l.assess(summary.Health, nodes)
}

// assess returns what the login is still waiting for, or nil.
func (l *Login) assess(health api.Health, nodes []api.Node) error {
	var unready, onTrial []string
	for _, n := range nodes {
		if !n.Ready && (n.Phase != api.PhaseUnreachable || l.Machines > 0) {
			unready = append(unready, n.Hostname)
		}
		if n.Verdict != api.VerdictGood {
			onTrial = append(onTrial, n.Hostname)
		}
	}
	switch {
	case l.Machines == 0 && slices.ContainsFunc(nodes, lacksCNI): // the user may be logging in to install it
		fmt.Fprintln(l.Command.OutOrStdout(), "Flannel is disabled. The nodes will be ready once they have a CNI plugin.")
	case len(unready) > 0:
		return fmt.Errorf("waiting for %s to be ready", roles.JoinNames(unready))
	case l.Machines > 0 && len(onTrial) > 0:
		return fmt.Errorf("waiting for the image to pass its health check on %s", roles.JoinNames(onTrial))
	case l.Machines > 0 && health.Verdict() != api.SiteHealthy:
		return errors.New("waiting for the site to be healthy")
	}
	return nil
}

func lacksCNI(n api.Node) bool { return n.Condition.Code == condition.CNIMissing }

// errKubernetesStarting wraps errors that are expected, and worth showing only after a timeout.
var errKubernetesStarting = errors.New("waiting for Kubernetes to start")

// poll repeats attempt until it succeeds, and prints its errors as progress. It slows down as the wait grows, even if
// the error changes: an overloaded node keeps changing between ready and not ready, and each attempt adds to its load.
func (l *Login) poll(ctx context.Context, attempt func(context.Context) error) error {
	start := time.Now()
	deadline := start.Add(l.Timeout)
	shown := ""
	for {
		attemptCtx, cancel := context.WithTimeout(ctx, attemptTimeout)
		err := attempt(attemptCtx)
		cancel()
		switch {
		case err == nil || ctx.Err() != nil:
			return ctx.Err()
		case errors.Is(err, client.ErrConflict):
			return err
		case !time.Now().Before(deadline):
			return cmdutil.TimeoutError(fmt.Errorf("timed out after %s: %w", l.Timeout, err))
		case errors.Is(err, errKubernetesStarting):
			err = errKubernetesStarting
		}
		if text := err.Error(); text != shown {
			shown = text
			fmt.Fprintf(l.Command.ErrOrStderr(), "%6s  %s\n", progress.FormatDuration(time.Since(l.started)), text)
		}
		interval := min(max(time.Since(start)/10, minPollInterval), maxPollInterval, time.Until(deadline))
		if err := process.Sleep(ctx, interval); err != nil {
			return err
		}
	}
}
