package rollout

import (
	"errors"
	"fmt"
	"io"
	"io/fs"
	"os"
	"slices"
	"strings"

	"github.com/spf13/cobra"

	"github.com/muster-edge/muster/api"
	"github.com/muster-edge/muster/cli/cmdutil"
	"github.com/muster-edge/muster/internal/imageref"
	"github.com/muster-edge/muster/roles/rollout"
)

// localStager prepares a command to stage images. It is nil on platforms that cannot run a node.
var localStager func(*cobra.Command) cmdutil.StageFunc

func newStartCommand() *cobra.Command {
	var now, wait bool
	c := cmdutil.AllowRemote(&cobra.Command{
		Use: "start [FILE|IMAGE|BUNDLE]", Args: cobra.MaximumNArgs(1),
		Short: "Start rolling out an OS image or a bundle",
		Long: `Make an OS image or a bundle the site's release, and start its rollout. This
overrides upgrade.release until you change that line in the site's file. The other
keys of upgrade set the rollout's window, pace and soak time.

` + cmdutil.ReferenceForms + `

FILE is short for ocifile:FILE. Paths are on the machine that runs this command.
From a laptop, an archive is uploaded; a directory must be packed first.

This master (with --site, any master) first stages the image and checks its
signature, contents and size. The other nodes then fetch it from that master. A
tag is resolved once, so every node gets the same digest.

A bundle's application is installed with Helm after all nodes have upgraded. If it
is not healthy within upgrade.health_deadline, the previous application is restored
and the rollout halts. No node reboots for a bundle without a new OS.

If upgrade.follow names a tag, give no image. The site then checks its tag now
instead of within an hour. The signature's start time and hold still apply.

The command refuses (exit code 4) on a worker, if upgrade.follow does not allow the
rollout, or if the image has an earlier minor version of K3s, or would skip a minor
version or a required release of etcd.`,
		Example: `  muster rollout start registry.example/os:v8 --wait
  muster rollout start registry.example/shop:v9 --now
  muster rollout start muster-os-amd64.tar`,
	})
	c.Flags().BoolVar(&now, "now", false, cmdutil.NowUsage)
	c.Flags().BoolVar(&wait, "wait", false, "follow the rollout until it finishes, like muster rollout status --watch")
	output := cmdutil.AddOutputFlag(c)
	var stage cmdutil.StageFunc
	if localStager != nil {
		stage = localStager(c)
	}
	c.RunE = func(c *cobra.Command, args []string) error {
		cmdutil.RequireMaster(c)
		req, err := startRequest(c, args, now, stage)
		if err != nil {
			return err
		}
		resp, err := cmdutil.Call(c, api.ChangeRollout, req)
		if err != nil {
			return err
		}
		for _, line := range slices.Concat(resp.Changes, resp.Interruptions.Describe()) {
			fmt.Fprintln(c.ErrOrStderr(), line)
		}
		switch {
		case wait:
			return watchRollout(c, *output)
		case output.IsStructured():
			return output.Encode(c.OutOrStdout(), resp)
		case req.Action == api.RolloutCheckTag: // the rollout may have started long ago
			return api.WriteRollout(c.OutOrStdout(), resp)
		}
		return cmdutil.Printf(c, "Started the rollout of %s. Run `muster rollout status --watch` to follow it.\n",
			cmdutil.ImageName(resp.Target.Version, resp.Target.Digest))
	}
	return c
}

// startRequest returns the request for the command's arguments. It stages or uploads their image.
func startRequest(c *cobra.Command, args []string, now bool, stage cmdutil.StageFunc) (api.RolloutRequest, error) {
	switch {
	case len(args) == 0 && now:
		return api.RolloutRequest{}, cmdutil.UsageError(errors.New("--now requires an image"))
	case len(args) == 0:
		return api.RolloutRequest{Action: api.RolloutCheckTag}, nil
	}
	// Check that this machine may start a rollout before fetching anything.
	current, err := cmdutil.Call(c, api.ChangeRollout, api.RolloutRequest{Action: api.RolloutStart})
	if err != nil {
		return api.RolloutRequest{}, err
	}
	var target rollout.Image
	if site, _ := cmdutil.Target(c); site != "" {
		target, err = remoteTarget(c, withFileScheme(args[0]))
	} else {
		target, err = stage(withFileScheme(args[0]), current.LimitRate)
	}
	return api.RolloutRequest{Action: api.RolloutStart, Target: &target, Now: now}, err
}

// withFileScheme returns ref as an ocifile: reference if it has no scheme, and names a file or looks like an archive.
func withFileScheme(ref string) string {
	_, _, hasScheme := imageref.Split(ref)
	if _, err := os.Stat(ref); !hasScheme && (err == nil || strings.HasSuffix(ref, ".tar")) {
		return imageref.Layout + ":" + ref
	}
	return ref
}

// remoteTarget returns the target with which a remote site starts the rollout of ref. It uploads a local archive.
func remoteTarget(c *cobra.Command, ref string) (rollout.Image, error) {
	scheme, path, _ := imageref.Split(ref)
	if scheme == imageref.Registry || scheme == imageref.Site {
		fmt.Fprintln(c.ErrOrStderr(), "A master is fetching and verifying the image. This may take a few minutes.")
		return rollout.Image{Source: ref}, nil
	}
	f, err := os.Open(path)
	if err != nil {
		return rollout.Image{}, cmdutil.UsageError(fmt.Errorf("read the image on this machine: %w", err))
	}
	defer f.Close()
	info, err := f.Stat()
	if err != nil || scheme != imageref.Layout || !info.Mode().IsRegular() {
		return rollout.Image{}, cmdutil.UsageError(fmt.Errorf("cannot upload %s, which is not an OCI archive. "+
			"Create one with `muster image pack`, or from an OCI layout with tar", path))
	}
	meter := cmdutil.StartMeter(c.Context(), c.ErrOrStderr())
	defer meter.Close()
	sent := &uploadProgress{meter: meter, file: info}
	target, err := cmdutil.Call(c, api.UploadImage, api.Upload{Reader: io.TeeReader(f, sent), Size: info.Size()})
	if err != nil {
		err = fmt.Errorf("upload %s: %w", path, err)
	}
	return target, cmdutil.WrapInterrupted(err, "no rollout was started")
}

// uploadProgress shows how much of a file has been written to it.
type uploadProgress struct {
	meter *cmdutil.Meter
	file  fs.FileInfo
	done  int64
}

func (u *uploadProgress) Write(p []byte) (int, error) {
	u.done += int64(len(p))
	u.meter.Report("upload "+u.file.Name(), u.done, u.file.Size())
	if u.done == u.file.Size() {
		u.meter.Report("verify the image on a master", 0, 0)
	}
	return len(p), nil
}
