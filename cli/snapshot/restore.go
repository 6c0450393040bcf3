package snapshot

import (
	"bufio"
	"context"
	"errors"
	"fmt"
	"io"
	"net"
	"os"
	"path/filepath"
	"strings"
	"time"

	"github.com/spf13/cobra"
	"golang.org/x/crypto/ssh/agent"

	"github.com/muster-edge/muster/api"
	"github.com/muster-edge/muster/cli/cmdutil"
	"github.com/muster-edge/muster/cli/site"
	"github.com/muster-edge/muster/p2p/ledger/generations"
)

func newRestoreCommand() *cobra.Command {
	var req api.RestoreRequest
	c := &cobra.Command{
		Use: "restore SNAPSHOT", Args: cobra.MaximumNArgs(1),
		Short: "Restore the cluster from a snapshot",
		Long: `Restore the whole cluster from a snapshot. SNAPSHOT is one of these:
  - a name from ` + "`muster snapshot list`" + `
  - a file from ` + "`muster snapshot create --out`" + `, which may be from another site
  - the path, on a master, of a snapshot of this cluster that etcdctl or K3s took

One master starts from the snapshot, the other masters rejoin it, and K3s
restarts on the workers. The restore resumes after a power cut. Until the
restored cluster is serving, --cancel returns to the data of the other masters.
Nodes that were removed or revoked since the snapshot do not return.

If the site's only master is lost, restore on the worker that stores its backups.
That worker becomes the master, and the other nodes follow it after confirmation:
  - On an admin's laptop, select the worker with --site and --node. The admin's
    key decrypts the backup. Then run ` + "`muster login --replace`" + `, or in a fleet
    ` + "`muster fleet accept NAME`" + `.
  - As root on the worker, pass the output of ` + "`muster snapshot key`" + ` on
    standard input. A key of the cloud-config in your SSH agent confirms the
    restore. Without one, the command prints the other ways to confirm it.`,
		Example: `  muster snapshot restore 20261221-031500 --dry-run
  muster snapshot restore home.age --identity ~/.ssh/id_ed25519
  muster snapshot restore /media/etcd-snapshot-kiosk-1-1766286000
  muster --site berlin --node kiosk-2 snapshot restore 20261221-031500    # the only master is lost
  muster snapshot restore 20261221-031500 --yes < berlin.key              # the same, on kiosk-2`,
		ValidArgsFunction: func(c *cobra.Command, args []string, text string) ([]string, cobra.ShellCompDirective) {
			if strings.Contains(text, "/") {
				return nil, cobra.ShellCompDirectiveDefault
			}
			return completeSnapshots(c, args, text)
		},
	}
	output := cmdutil.AddOutputFlag(c)
	confirm := cmdutil.AddConfirmFlags(c)
	c.Flags().BoolVar(&req.Cancel, "cancel", false, "cancel the restore that is in progress")
	c.Flags().BoolVar(&req.LoseNewer, "lose-newer", false, "if the only master is lost, "+site.LoseNewerUsage)
	keyPath := c.Flags().String("identity", "",
		"SSH key or Muster key `FILE` that opens a snapshot file (default: this computer's key)")
	timeout := c.Flags().Duration("timeout", 15*time.Minute, cmdutil.TimeoutUsage)
	c.MarkFlagsMutuallyExclusive("cancel", "yes")
	c.MarkFlagsMutuallyExclusive("cancel", "dry-run")
	c.RunE = func(c *cobra.Command, args []string) error {
		if (len(args) == 1) == req.Cancel {
			return cmdutil.UsageError(errors.New("specify either a snapshot or --cancel; " +
				"`muster snapshot list` lists the snapshots"))
		}
		req.Snapshot = cmdutil.OptionalArg(args)
		site, _ := cmdutil.Target(c)
		if !req.Cancel {
			proceed, err := prepareRestore(c, &req, *keyPath, func(plan api.Restore) (bool, error) {
				return cmdutil.ConfirmPlan(c, confirm, *output, plan, api.WriteRestore)
			})
			if !proceed {
				return err
			}
		}
		req.Confirm = !req.Cancel
		r, err := cmdutil.Call(c, api.RestoreSnapshot, req)
		if err == nil && r.Locked {
			if req.Key, err = restoreKey(c); err == nil {
				r, err = cmdutil.Call(c, api.RestoreSnapshot, req)
			}
		}
		if err != nil {
			return err
		}
		if r.Statement != "" && site == "" {
			if err := confirmRestore(c, r.NodeID); err != nil { // the restore continues, and the result says what to do
				fmt.Fprintf(c.ErrOrStderr(), "The restore is not confirmed for the other nodes yet: %v\n", err)
			} else {
				r.Statement = ""
			}
		}
		if req.Confirm && *timeout > 0 {
			ctx, cancel := context.WithTimeout(c.Context(), *timeout)
			defer cancel()
			fmt.Fprintln(c.ErrOrStderr(), "Waiting for the restore. If it stalls, run `muster why`.")
			done, err := cmdutil.Client(c).WaitForRestore(ctx, r.Snapshot, func(waiting string) {
				fmt.Fprintln(c.ErrOrStderr(), waiting)
			})
			if err != nil {
				return err
			}
			r.Step = done.Step
		}
		return cmdutil.Print(c, *output, r, api.WriteRestore)
	}
	return c
}

// prepareRestore selects the node that restores, and has its plan confirmed. If it reports that the restore may
// proceed, req names a snapshot on that node.
func prepareRestore(
	c *cobra.Command, req *api.RestoreRequest, keyPath string, confirm func(api.Restore) (bool, error),
) (proceed bool, err error) {
	var file *localFile
	preview := *req
	switch site, _ := cmdutil.Target(c); {
	case isLocalFile(c, req.Snapshot):
		if file, err = openLocalFile(req.Snapshot, keyPath); err != nil {
			return false, err
		}
		defer file.Close()
		preview.File = &file.snapshot
		err = selectMaster(c)
	case keyPath != "":
		err = cmdutil.UsageError(fmt.Errorf(
			"--identity needs a file from `muster snapshot create --out`, and %s is none", req.Snapshot))
	case site == "" && strings.Contains(req.Snapshot, "/"): // the agent has a different working directory
		preview.Snapshot, err = filepath.Abs(req.Snapshot)
	default:
		err = selectHolder(c, req.Snapshot)
	}
	if err != nil {
		return false, err
	}
	plan, err := cmdutil.Call(c, api.RestoreSnapshot, preview)
	if err != nil {
		return false, err
	}
	if proceed, err := confirm(plan); !proceed {
		return false, err
	}
	if req.Snapshot = preview.Snapshot; file != nil {
		req.Snapshot, err = file.upload(c)
	}
	return err == nil, err
}

// restoreKey returns the snapshot key. A laptop decrypts it with the admin's key. On a node, it is read from standard
// input, up to an empty line.
func restoreKey(c *cobra.Command) (string, error) {
	if site, _ := cmdutil.Target(c); site != "" {
		return snapshotKey(c)
	}
	fmt.Fprintln(c.ErrOrStderr(),
		"This snapshot is encrypted. Enter the output of `muster snapshot key`, and then an empty line:")
	var lines []string
	in := bufio.NewScanner(io.LimitReader(cmdutil.Interruptible(c.Context(), c.InOrStdin()), 16<<10))
	for in.Scan() && strings.TrimSpace(in.Text()) != "" {
		lines = append(lines, in.Text())
	}
	if err := in.Err(); err != nil {
		return "", fmt.Errorf("read the snapshot key: %w", err)
	}
	if len(lines) == 0 {
		return "", cmdutil.UsageError(errors.New("the snapshot key is required on standard input"))
	}
	return strings.Join(lines, "\n"), nil
}

// confirmRestore makes the other nodes follow the worker that has replaced the lost master. node is its peer ID. It
// signs with the keys in the user's SSH agent.
func confirmRestore(c *cobra.Command, node string) error {
	agentCtx, closeAgent := context.WithCancel(c.Context())
	defer closeAgent()
	signers, err := sshAgentSigners(agentCtx)
	if err != nil {
		return err
	}
	ctx, cancel := context.WithTimeout(c.Context(), promotionTimeout)
	defer cancel()
	if err := cmdutil.Client(c).WaitUntilMaster(ctx); err != nil {
		return err
	}
	var failures error
	for _, sign := range signers {
		_, err := site.ConfirmSiteWide(c, node, sign)
		if err == nil {
			return nil
		}
		failures = errors.Join(failures, err)
	}
	return failures
}

// promotionTimeout is far longer than a recovered ledger needs to elect its only voter.
const promotionTimeout = 2 * time.Minute

// sshAgentSigners returns a signer for each key in the user's SSH agent, and at least one. They work until ctx is done.
func sshAgentSigners(ctx context.Context) ([]site.Signer, error) {
	socket := os.Getenv("SSH_AUTH_SOCK")
	if socket == "" {
		return nil, errors.New("there is no SSH agent to sign with")
	}
	conn, err := new(net.Dialer).DialContext(ctx, "unix", socket)
	if err != nil {
		return nil, fmt.Errorf("connect to the SSH agent: %w", err)
	}
	context.AfterFunc(ctx, func() { _ = conn.Close() }) // also interrupts a wait for a hardware key
	keys, err := agent.NewClient(conn).Signers()
	if err != nil {
		return nil, fmt.Errorf("list the keys of the SSH agent: %w", err)
	}
	if len(keys) == 0 {
		return nil, errors.New("the SSH agent has no keys")
	}
	var signers []site.Signer
	for _, key := range keys {
		signers = append(signers, func(s generations.Statement) ([]byte, error) { return s.SignWith(key) })
	}
	return signers, nil
}
